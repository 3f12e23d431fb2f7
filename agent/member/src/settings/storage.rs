//! The keys of the `primacy` section that place the agent's files and govern a re-clone on a full volume.

use super::errors::Errors;
use super::keys;
use super::postgres::Postgres;
use primacy_core::policy::reclone_space::Consent;
use std::path::PathBuf;

/// Adds these keys to the settings of the instance, and checks its paths.
pub(super) fn config(section: &keys::Primacy, mut postgres: Postgres, errors: &mut Errors) -> Postgres {
    let mut directory = |key: &str, text: &Option<String>| {
        let path: PathBuf =
            PathBuf::from(text.as_ref().filter(|text| !text.is_empty())?).components().collect();
        if path.is_relative() {
            errors.push(format!("{key}: must be an absolute path"));
        } else if path.starts_with(&postgres.data_dir) && postgres.data_dir.is_absolute() {
            errors.push(format!("{key}: must be outside postgresql.data_dir, which a re-clone replaces"));
        }
        Some(path)
    };
    let run_dir = directory("primacy.run_dir", &section.run_dir);
    let aside_dir = directory("primacy.aside.dir", &section.aside.dir);
    for (key, path) in
        [("postgresql.data_dir", Some(&postgres.data_dir)), ("primacy.run_dir", run_dir.as_ref())]
    {
        // PostgreSQL's lock files have one path on each line.
        if path.is_some_and(|path| path.to_string_lossy().contains(char::is_control)) {
            errors
                .push(format!("{key}: the path must not contain a line break or another control character"));
        }
    }
    postgres.run_dir = run_dir;
    postgres.disk_reserve = reserve(section.disk_reserve_mb(), errors);
    postgres.aside_dir = aside_dir;
    postgres.delete_for_space = match section.aside.delete_for_space() {
        "never" => Consent::Never,
        "redundant" => Consent::Redundant,
        "always" => Consent::Always,
        other => {
            errors.push(format!(
                "primacy.aside.delete_for_space: expected never, redundant or always, found {other:?}"
            ));
            Consent::Never
        }
    };
    postgres
}

/// The value of `primacy.disk_reserve_mb` in bytes. An eighth of it must hold a WAL segment.
fn reserve(megabytes: u64, errors: &mut Errors) -> u64 {
    if matches!(megabytes, 0 | 128..=1_048_576) {
        return megabytes << 20;
    }
    errors
        .push(format!("primacy.disk_reserve_mb: expected 0, or 128 to 1048576 megabytes; found {megabytes}"));
    0
}

#[cfg(test)]
mod tests {
    use super::Consent;
    use crate::settings::Settings;
    use std::path::Path;

    #[test]
    fn reads_and_checks_the_keys() {
        let parse = |primacy: &str| {
            Settings::parse(&format!(
                "{{scope: s, name: n, restapi: {{listen: localhost}}, etcd3: {{host: localhost}}, \
                 postgresql: {{listen: localhost, data_dir: /srv/pg}}, primacy: {{{primacy}}}}}"
            ))
        };
        assert_eq!(parse("").expect("valid").postgres.delete_for_space, Consent::Never);
        let set = parse("run_dir: /srv/pg2/, aside: {dir: /b, delete_for_space: redundant}")
            .expect("valid")
            .postgres;
        assert_eq!(
            (set.run_dir().as_os_str(), set.delete_for_space),
            ("/srv/pg2".as_ref(), Consent::Redundant)
        );
        assert_eq!(set.aside_dir.as_deref(), Some(Path::new("/b")));
        for (keys, message) in [
            ("disk_reserve_mb: 5", "primacy.disk_reserve_mb: expected 0, or 128"),
            ("run_dir: run", "primacy.run_dir: must be an absolute"),
            ("run_dir: \"/a\\nb\"", "primacy.run_dir: the path must not contain a line break"),
            ("aside: {dir: /srv/pg/old}", "primacy.aside.dir: must be outside"),
            ("aside: {delete_for_space: sometimes}", "primacy.aside.delete_for_space: expected never"),
        ] {
            let error = parse(keys).expect_err(keys).to_string();
            assert!(error.starts_with(message), "{error}");
        }
    }
}
