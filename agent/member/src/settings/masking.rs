//! Hides the values of the dynamic configuration that can contain a secret.

use super::member::Settings;
use super::section::Section;
use serde_json::Value;

/// Replaces a hidden value.
pub const MASK: &str = "(hidden by restapi.mask_config)";

/// The top-level keys that hold only names, times and modes, or that `GET /patroni` shows anyway.
const PUBLIC_KEYS: &[&str] = &["synchronous_mode", "member_slots_ttl", "pause_reason", "pause_until"];

/// The same for an entry of `slots` or `ignore_slots`.
const PUBLIC_SLOT_KEYS: &[&str] = &["name", "type", "database", "plugin", "cluster_type"];

/// The same for `primacy.backup`.
const PUBLIC_BACKUP_KEYS: &[&str] = &[
    "stanza",
    "s3_region",
    "start",
    "full_every",
    "incremental_every",
    "verify_every",
    "check_every",
    "retention",
];

/// Parts of names and options that announce a secret.
const SECRET_WORDS: &[&str] = &["passw", "passphrase", "secret", "token", "key=", "_key ", "-pass="];

/// Replaces each text that is not known to be harmless.
pub fn mask(section: &mut Section) {
    each_text(section, &mut |path, text| {
        if !is_public(path, text) {
            MASK.clone_into(text);
        }
    });
}

/// A warning if any client can read something that looks like a secret.
pub fn exposure(settings: &Settings) -> Option<String> {
    let rest = &settings.rest;
    if settings.witness
        || (rest.mask_config && !rest.is_open())
        || rest.clients == primacy_tls::ClientAuth::MustProve
    {
        return None;
    }
    let mut keys = Vec::new();
    each_text(&mut settings.dynamic.clone(), &mut |path, text| {
        if !is_public(path, text) && looks_secret(&format!("{} {text}", path.join(" "))) {
            keys.push(path.join("."));
        }
    });
    keys.dedup();
    (!keys.is_empty())
        .then(|| format!("GET /config shows what looks like a secret to any client, in {}", keys.join(", ")))
}

/// The remedy for an [`exposure`].
pub const REMEDY: &str = "remove `restapi.mask_config: false`, and any allowlist that admits every address, on all members (/usr/share/primacy/docs/operations/security.md)";

/// An error for each key that exists only to hold a secret. Earlier releases have stored such keys, so only a change is refused.
pub(super) fn secret_keys(section: &Section) -> Vec<String> {
    const PROBLEM: &str = "the dynamic configuration is not private";
    let primacy = section.get("primacy").unwrap_or(&Value::Null);
    let mut errors = Vec::new();
    if !primacy["backup_secrets"].is_null() {
        errors.push(format!(
            "primacy.backup_secrets: {PROBLEM}; pass the secrets to `primacy backup setup`, or put this section into each member's file"
        ));
    }
    let options = primacy["backup"]["options"].as_object().into_iter().flat_map(|options| options.keys());
    for name in options.filter(|name| name.ends_with("-passphrase")) {
        let variable = name.to_ascii_uppercase().replace('-', "_");
        errors.push(format!(
            "primacy.backup.options.{name}: {PROBLEM}; set PGBACKREST_{variable} in each agent's environment"
        ));
    }
    errors
}

fn is_public(path: &[&str], text: &str) -> bool {
    match path {
        [key] => PUBLIC_KEYS.contains(key),
        ["slots", _, key] | ["ignore_slots", key] => PUBLIC_SLOT_KEYS.contains(key),
        ["primacy", "stale_route_timeout"] => true,
        // A URL can contain a password.
        ["primacy", "backup", "repository" | "s3_endpoint"] => !text.contains(['@', '?']),
        ["primacy", "backup", key] => PUBLIC_BACKUP_KEYS.contains(key),
        ["standby_cluster", "host" | "port" | "primary_slot_name" | "create_replica_methods"] => true,
        // Only the options of an authentication method can be secret.
        ["postgresql", key] if key.starts_with("pg_hba") => !text.contains(['=', '#']),
        // The parameters of extensions and applications have a dot, and may mean anything.
        ["postgresql", key, name] if key.starts_with("parameters") => {
            !["command", "conninfo", "."].iter().any(|part| name.to_ascii_lowercase().contains(part))
        }
        _ => false,
    }
}

fn looks_secret(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    let mut authorities =
        text.split("://").skip(1).filter_map(|rest| rest.split(['/', ' ']).next()?.split_once('@'));
    SECRET_WORDS.iter().any(|word| text.contains(word)) || authorities.any(|(login, _)| login.contains(':'))
}

type Visitor<'a> = &'a mut dyn FnMut(&[&str], &mut String);

fn each_text(section: &mut Section, visit: Visitor<'_>) {
    fn walk(path: &[&str], value: &mut Value, visit: Visitor<'_>) {
        match value {
            Value::String(text) => visit(path, text),
            Value::Array(items) => items.iter_mut().for_each(|item| walk(path, item, visit)),
            Value::Object(keys) => {
                keys.iter_mut().for_each(|(key, value)| walk(&[path, &[key.as_str()]].concat(), value, visit))
            }
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }
    section.iter_mut().for_each(|(key, value)| walk(&[key], value, visit));
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_known_kinds_of_text_stay_visible() {
        let with = |text: &str| -> Section {
            let parameters = json!({"work_mem": "4MB", "Archive_Command": text, "app.jwt": text});
            let postgresql = json!({"parameters_primary": parameters, "pg_hba": ["host all all all password", text], "wal_g": {"env": [text]}});
            let all = json!({"ttl": 5, "synchronous_mode": "quorum", "postgresql": postgresql, "own": text, "standby_cluster": {"host": "a", "restore_command": text}});
            serde_json::from_value(all).expect("an object")
        };
        let mut section = with("a=b");
        mask(&mut section);
        assert_eq!(section, with(MASK));
    }

    #[test]
    fn an_unlisted_key_is_hidden_in_every_section() {
        let with = |text: &str| -> Section {
            let backup = json!({"repository": "/mnt/b", "retention": "14d", "options": {"cmd-ssh": text}, "own": text});
            let primacy = json!({"backup": backup, "backup_secrets": {"s3_secret": text}, "own": text});
            let slot = json!({"type": "logical", "database": "shop", "own": text});
            let all = json!({"primacy": primacy, "slots": {"a": slot}, "ignore_slots": [slot], "pause_reason": {"own": text}});
            serde_json::from_value(all).expect("an object")
        };
        let mut section = with("x");
        mask(&mut section);
        assert_eq!(section, with(MASK));
    }

    #[test]
    fn a_change_must_not_add_a_secret_key_but_may_keep_one() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("primacy.yml");
        let file = "{scope: x, name: a, restapi: {listen: '127.0.0.1:8008'}, etcd3: {host: '127.0.0.1'}, \
                    postgresql: {listen: '127.0.0.1:5432', data_dir: /data}}";
        std::fs::write(&path, file).expect("a file");
        let source = crate::settings::Source::of(Some(&path));
        let option =
            json!({"backup": {"repository": "/b", "options": {"repo1-sftp-private-key-passphrase": "x"}}});
        for primacy in [option, json!({"backup_secrets": {"s3_secret": "x"}})] {
            let with_secret = Section::from_iter([("primacy".to_owned(), primacy)]);
            let error = source.validate_dynamic(&Section::new(), &with_secret).expect_err("a secret");
            assert!(error.contains("is not private"), "{error}");
            source.validate_dynamic(&with_secret, &with_secret).expect("it is stored already");
        }
    }

    #[test]
    fn warning_needs_a_sign_of_a_secret() {
        for text in ["ldap ldapbindpasswd=x", "KEY=x push %p", "curl -T %p https://u:p@host/"] {
            assert!(looks_secret(text), "{text}");
        }
        assert!(!looks_secret("rsync %p rsync://backup@host:873/%f"));
    }
}
