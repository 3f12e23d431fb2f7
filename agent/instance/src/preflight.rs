//! Checks that `validate`, `adopt` and the agent make before they change anything.

use crate::adapter;
use crate::datadir::state_file;
use anyhow::{Context, bail, ensure};
use primacy_member::settings::unsupported::{self, Prevents};
use primacy_member::settings::{Settings, refuse};
use primacy_postgres::{Instant, Version};
use primacy_store::records::directory::Directory;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Returns the directory and the version of PostgreSQL's programs, if that version is supported.
pub async fn check_version(settings: &Settings) -> anyhow::Result<(PathBuf, Version)> {
    let bin_dir = adapter::bin_dir(settings)?;
    let version = Version::of_binaries(&bin_dir, Instant::now() + Duration::from_secs(30)).await;
    let version = version.with_context(|| format!("postgresql.bin_dir: {}", bin_dir.display()))?;
    Ok((bin_dir, version))
}

/// Like [`check_version`], and also refuses a data directory of another version.
pub async fn check_data_version(settings: &Settings) -> anyhow::Result<PathBuf> {
    let (bin_dir, programs) = check_version(settings).await?;
    if let Ok(text) = std::fs::read_to_string(settings.postgres.data_dir.join("PG_VERSION")) {
        let data = Version::parse(&text).context("postgresql.data_dir")?;
        ensure!(
            data == programs,
            "postgresql.bin_dir: the programs are PostgreSQL {programs}, but the data directory is PostgreSQL {data}; \
             set it to the programs of version {data}"
        );
    }
    Ok(bin_dir)
}

/// Fails if an unsupported key prevents joining a cluster or, if `bootstraps` is set, creating one. A new cluster also refuses
/// the passwords of the example file.
pub fn check_keys(settings: &Settings, bootstraps: bool) -> anyhow::Result<()> {
    refuse(settings.unsupported.iter().filter(|key| bootstraps || key.prevents == Prevents::Joining))?;
    if bootstraps { refuse(published_passwords(settings)) } else { Ok(()) }
}

/// Describes each password that was copied from the example file or the manual.
fn published_passwords(settings: &Settings) -> Vec<String> {
    const PUBLISHED: [&str; 4] = ["change me", "change me too", "change me as well", "and change me"];
    let postgres = &settings.postgres;
    let rest_password = settings.rest.login().map(|(_, password)| password);
    let passwords = [
        ("postgresql.authentication.superuser", postgres.superuser.password.as_deref()),
        ("postgresql.authentication.replication", postgres.replication.password.as_deref()),
        ("postgresql.authentication.rewind", postgres.rewind.password.as_deref()),
        ("restapi.authentication", rest_password.as_deref()),
    ];
    let published = passwords.into_iter().filter(|(_, it)| it.is_some_and(|it| PUBLISHED.contains(&it)));
    let describe = |(key, _)| {
        format!(
            "{key}.password: this is the example's password; set your own, such as the output of `openssl rand -hex 24`"
        )
    };
    published.map(describe).collect()
}

/// Whether the data directory has been initialized.
pub fn has_data(settings: &Settings) -> bool {
    settings.postgres.data_dir.join("PG_VERSION").exists()
}

/// Checks the parameters, and the options with which a data directory is created.
pub async fn check_options(settings: &Settings) -> anyhow::Result<()> {
    let options = &settings.bootstrap;
    for (key, options) in
        [("bootstrap.initdb", &options.initdb), ("postgresql.basebackup", &options.basebackup)]
    {
        if options
            .iter()
            .filter_map(|option| option.strip_prefix("waldir="))
            .any(|dir| Path::new(dir).is_relative())
        {
            bail!("{key}: waldir must be an absolute path");
        }
    }
    adapter::try_parameters(settings).await
}

/// The checks at the start of an agent. If the data directory already belongs to the cluster, unsupported
/// keys are only logged, because they affect only how a data directory is created.
pub async fn check_start(settings: &Settings, cluster_exists: bool) -> anyhow::Result<()> {
    if settings.postgres.data_dir.join(state_file::FILE_NAME).exists() {
        let keys = settings.unsupported.iter().filter(|key| key.prevents == Prevents::Joining);
        keys.for_each(|key| tracing::error!("{key}"));
        return Ok(());
    }
    let bootstraps = !cluster_exists && !has_data(settings);
    check_keys(settings, bootstraps)?;
    if bootstraps { check_options(settings).await } else { Ok(()) }
}

/// The last check before `initdb`. The store may have changed, or been unreachable, since the agent started.
pub(crate) fn check_initdb(settings: &Settings, directory: &Directory) -> anyhow::Result<()> {
    let stored = directory.get().dynamic.clone();
    let stored = unsupported::in_dynamic(&stored.map_or(Value::Null, |stored| Value::Object(stored.section)));
    refuse(stored.iter())?;
    check_keys(settings, true)
}

#[cfg(test)]
mod tests {
    use super::{Settings, check_data_version};
    use std::fs;

    #[tokio::test]
    async fn data_of_an_unsupported_or_another_version_is_refused() {
        let dir = std::env::temp_dir().join(format!("primacy-preflight-{}", std::process::id()));
        fs::create_dir_all(&dir).expect("a directory");
        let yaml = format!(
            "{{scope: s, name: n, restapi: {{listen: localhost}}, etcd3: {{host: localhost}}, \
             postgresql: {{listen: localhost, data_dir: {dir:?}, bin_dir: /usr/lib/postgresql/15/bin}}}}"
        );
        let settings = Settings::parse(&yaml).expect("valid");
        for (version, message) in [("13", "from 14 to 19"), ("16", "programs of version 16")] {
            fs::write(dir.join("PG_VERSION"), version).expect("a file");
            let why = format!("{:#}", check_data_version(&settings).await.expect_err(version));
            assert!(why.contains(message), "{why}");
        }
        fs::remove_dir_all(dir).expect("removed");
    }
}
