//! The passwords that `primacy rotate` has generated. They are kept in `primacy.tls.dir` and override the configured ones,
//! because the agent cannot write its configuration file.

use super::keys;
use primacy_os::format;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

/// The contents of [`Passwords::FILE`]. It has no `Debug`, so that it cannot be logged by accident.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Passwords {
    /// The password of `restapi.authentication`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rest: Option<String>,
    /// A second password that the REST API accepts during a rotation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rest_alternative: Option<String>,
    /// The passwords of `postgresql.authentication`, by the name of the role.
    pub roles: BTreeMap<String, String>,
}

impl Passwords {
    /// The name of the file.
    pub const FILE: &str = "passwords.json";

    /// Reads the file in `dir`, which need not exist.
    ///
    /// # Errors
    /// Names the file, and quotes none of it.
    pub fn load(dir: &Path) -> std::io::Result<Passwords> {
        let path = dir.join(Passwords::FILE);
        let invalid = |error: serde_json::Error| {
            std::io::Error::other(format!(
                "line {} is invalid; copy the file from another member",
                error.line()
            ))
        };
        match std::fs::read(&path).and_then(|json| format::decode(&json).map_err(invalid)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Passwords::default()),
            read => read
                .map_err(|error| std::io::Error::new(error.kind(), format!("{}: {error}", path.display()))),
        }
    }
}

/// Replaces the passwords in `file`, and adds the overridden keys to `ignored`. Returns the alternative REST password.
pub(super) fn apply(
    file: &mut keys::File,
    is_command: bool,
    ignored: &mut Vec<String>,
) -> Result<Option<String>, String> {
    let Some(dir) = file.primacy.tls.as_ref().and_then(|tls| tls.dir.clone()) else { return Ok(None) };
    let rotated = match Passwords::load(Path::new(&dir)) {
        // Other users can still run the commands that need no password.
        Err(error) if is_command && error.kind() == ErrorKind::PermissionDenied => return Ok(None),
        loaded => loaded.map_err(|error| error.to_string())?,
    };
    let mut replace = |section: &str, password: &mut Option<String>, new: Option<&String>| {
        if new.is_some_and(|new| password.replace(new.clone()).is_some_and(|old| old != *new)) {
            ignored.push(format!("{section}.password (overridden by {dir}/{})", Passwords::FILE));
        }
    };
    let server = &mut file.restapi.authentication;
    let client = &mut file.ctl.authentication;
    let rest = rotated.rest.as_ref().filter(|_| server.username.is_some());
    replace("restapi.authentication", &mut server.password, rest);
    replace("ctl.authentication", &mut client.password, rest.filter(|_| client.username == server.username));
    let keys::Authentication { superuser, replication, rewind } = &mut file.postgresql.authentication;
    for (key, role, default) in [
        ("superuser", superuser, Some("postgres")),
        ("replication", replication, None),
        ("rewind", rewind, None),
    ] {
        let new = role.username.as_deref().or(default).and_then(|name| rotated.roles.get(name));
        replace(&format!("postgresql.authentication.{key}"), &mut role.password, new);
    }
    Ok(rotated.rest_alternative)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Settings;

    #[test]
    fn rotated_passwords_override_the_file_and_a_damaged_copy_is_an_error() {
        let dir = tempfile::tempdir().expect("a directory");
        let yaml = format!(
            "{{scope: x, name: a, etcd3: {{host: a}}, primacy: {{tls: {{dir: {:?}}}}}, ctl: {{authentication: {{username: u, password: old}}}}, \
             restapi: {{listen: localhost, authentication: {{username: u, password: old}}}}, postgresql: {{listen: localhost, \
             data_dir: /d, authentication: {{superuser: {{password: old}}, replication: {{username: r, password: old}}}}}}}}",
            dir.path()
        );
        let read = |json: &str| {
            std::fs::write(dir.path().join(Passwords::FILE), json).expect("written");
            Settings::parse(&yaml)
        };
        let Settings { rest, postgres, ignored, .. } =
            read(r#"{"rest": "p", "rest_alternative": "p:w", "roles": {"postgres": "new", "other": "x"}}"#)
                .expect("valid");
        let headers =
            [rest.authentication, rest.client_authorization, rest.alternative].map(Option::unwrap_or_default);
        assert_eq!(headers, ["Basic dTpw", "Basic dTpw", "Basic dTpwOnc="]);
        assert_eq!(postgres.logins().map(|login| login.password.as_deref()), ["new", "old", "new"].map(Some));
        assert_eq!(ignored.len(), 3, "{ignored:?}");
        let error = read(r#"{"roles": "hunter2"}"#).expect_err("damaged").to_string();
        assert!(error.contains("passwords.json") && !error.contains("hunter2"), "{error}");
    }

    #[test]
    fn reads_the_released_file() {
        use crate::fixtures::{release_fixture, round_trip};
        let passwords: Passwords = round_trip(&release_fixture(&format!("tls/{}", Passwords::FILE)));
        assert!(passwords.rest_alternative.is_some());
    }
}
