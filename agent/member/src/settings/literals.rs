//! Checks that names and passwords reach PostgreSQL as they were written.

use super::errors::Errors;
use super::postgres::Postgres;

/// Refuses names that would end a line of `pg_hba.conf` or `postgresql.conf`.
pub(super) fn check_names(postgres: &Postgres, errors: &mut Errors) {
    let conf = postgres.own_conf().map(|path| path.to_string_lossy().into_owned());
    let names = [
        ("authentication.superuser.username", &postgres.superuser.username),
        ("authentication.replication.username", &postgres.replication.username),
        ("authentication.rewind.username", &postgres.rewind.username),
        ("database", &postgres.database),
    ];
    for (key, name) in names.into_iter().chain(conf.as_ref().map(|path| ("custom_conf", path))) {
        if name.is_empty() || name.contains(char::is_control) {
            errors.push(format!(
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
