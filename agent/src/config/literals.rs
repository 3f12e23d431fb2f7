//! Checks that names and passwords reach PostgreSQL as they were written.

use super::{Invalid, Postgres, Wrong};
use serde::Deserialize;

/// Refuses a password that YAML reads as a comment, an anchor or a tag, which would leave the role without one.
pub(super) fn check_yaml(yaml: &str) -> Result<(), Invalid> {
    /// A line on its own.
    #[derive(Deserialize)]
    struct Line {
        password: Option<String>,
    }
    for (index, line) in yaml.lines().enumerate().filter(|(_, line)| !line.trim_start().starts_with('#')) {
        for (at, key) in line.match_indices("password: ") {
            let (before, value) = (&line[..at], line[at + key.len()..].trim());
            let value =
                if before.contains('{') { value.split([',', '}']).next().unwrap_or_default() } else { value };
            let suspect =
                value.starts_with(['!', '&', '#']) && !value.starts_with("# ") && !before.contains(" #");
            let read = || serde_saphyr::from_str::<Line>(&format!("{key}{value}"));
            if suspect && !read().is_ok_and(|line| line.password.is_some_and(|text| !text.is_empty())) {
                let line = index + 1;
                return Err(Invalid::one(format!(
                    "line {line}: a password that begins with !, & or # must be in quotes"
                )));
            }
        }
    }
    Ok(())
}

/// Refuses a parameter that would be more, or something else, than one assignment in `postgresql.conf`.
pub(super) fn check_parameter(name: &str, value: &str, wrong: &mut Wrong) {
    let is_letter = |c: char| c.is_alphabetic() || c == '_';
    let is_word =
        |word: &str| word.starts_with(is_letter) && word.chars().all(|c| is_letter(c) || c.is_ascii_digit());
    if !name.split('.').all(is_word) {
        wrong.push(format!(
            "postgresql.parameters: {name:?} is not a parameter name; use letters, digits, _ and ."
        ));
    } else if value.contains('\0') {
        wrong.push(format!("postgresql.parameters.{name}: remove the NUL character from the value"));
    }
}

/// Refuses names that would end a line of `pg_hba.conf` or `postgresql.conf`.
pub(super) fn check_names(postgres: &Postgres, wrong: &mut Wrong) {
    let conf = postgres.own_conf().map(|path| path.to_string_lossy().into_owned());
    let names = [
        ("authentication.superuser.username", &postgres.superuser.username),
        ("authentication.replication.username", &postgres.replication.username),
        ("authentication.rewind.username", &postgres.rewind.username),
        ("database", &postgres.database),
    ];
    for (key, name) in names.into_iter().chain(conf.as_ref().map(|path| ("custom_conf", path))) {
        if name.is_empty() || name.contains(char::is_control) {
            wrong.push(format!(
                "postgresql.{key}: expected a name without control characters, found {name:?}"
            ));
        }
    }
}

/// Describes passwords with which members cannot log in: neither `initdb` nor a password file takes a line break.
pub(super) fn unusable_passwords(postgres: &Postgres) -> impl Iterator<Item = String> {
    ["superuser", "replication", "rewind"].into_iter().zip(postgres.logins()).filter_map(|(role, login)| {
        let broken = login.password.as_ref()?.contains(['\n', '\r', '\0']);
        broken.then(|| {
            format!("postgresql.authentication.{role}.password: remove the line break or NUL character")
        })
    })
}
