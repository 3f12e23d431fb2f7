//! Keys that the agent does not know, and the test for a likely misspelling.
//!
//! Deployment tools keep their own keys in Patroni's files, so an unknown key never stops the agent.

use super::declaration::path_of;
use serde_json::Value;
use std::fmt;

/// A key or a parameter that is ignored with a warning.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyWarning {
    /// The path of the key.
    pub key: String,
    /// The problem and, if there is one, the remedy.
    pub message: String,
    /// The key is probably a mistake, which `validate` and a change of the dynamic configuration refuse.
    pub is_mistake: bool,
    /// The key was probably meant to create the cluster from existing data.
    pub selects_data: bool,
}

impl fmt::Display for KeyWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.key, self.message)
    }
}

impl KeyWarning {
    /// A warning that fails `validate`.
    pub fn mistake(key: impl Into<String>, message: impl Into<String>) -> KeyWarning {
        KeyWarning { key: key.into(), message: message.into(), is_mistake: true, selects_data: false }
    }

    /// A warning that fails only `validate --strict`.
    pub fn harmless(key: impl Into<String>, message: impl Into<String>) -> KeyWarning {
        KeyWarning { is_mistake: false, ..KeyWarning::mistake(key, message) }
    }
}

/// Describes the unknown `key` of `section`. `known` are the keys of that section, and `elsewhere` the sections that have
/// this key.
pub(super) fn key(section: &str, key: &str, value: &Value, known: &[&str], elsewhere: &[&str]) -> KeyWarning {
    let path = |key: &str| path_of(section, key);
    // In `{password:x}` and `{password: x,y}`, YAML reads a part of the password as a key. It must not be shown.
    if let Some((name, _)) = key.split_once([':', '=', ' ']) {
        return KeyWarning::mistake(path(name), "expected a colon and a space after the key");
    }
    if value.is_null() && known.contains(&"password") {
        return KeyWarning::mistake(
            section,
            "unknown key without a value; quote a password that contains a comma",
        );
    }
    // A key that is valid elsewhere is spelled correctly, however similar it is to one of this section.
    let meant = similar(key, known.iter().copied()).filter(|_| elsewhere.is_empty());
    let warning = match meant {
        Some(meant) => KeyWarning::mistake(path(key), format!("unknown key; did you mean {meant:?}?")),
        None if (1..=3).contains(&elsewhere.len()) => {
            KeyWarning::harmless(path(key), format!("unknown key; move it to {}", elsewhere.join(" or ")))
        }
        None => KeyWarning::harmless(path(key), "unknown key"),
    };
    let selects_data = selects_data(section, meant.unwrap_or(key), value);
    KeyWarning { selects_data, is_mistake: warning.is_mistake || selects_data, ..warning }
}

/// Describes a tag that is a likely misspelling of a built-in one. Any other name is a valid custom tag.
pub(super) fn tag(name: &str) -> Option<KeyWarning> {
    const BUILT_IN: [&str; 8] = [
        "clonefrom",
        "failover_priority",
        "nofailover",
        "noloadbalance",
        "nostream",
        "nosync",
        "replicatefrom",
        "sync_priority",
    ];
    // Users define such tags on purpose, two edits away from `nofailover` or `noloadbalance`.
    let is_opposite = |meant: &str| meant.strip_prefix("no") == Some(name);
    let meant = similar(name, BUILT_IN).filter(|meant| *meant != name && !is_opposite(meant))?;
    Some(KeyWarning::mistake(format!("tags.{name}"), format!("not a built-in tag; did you mean {meant:?}?")))
}

/// Whether the key, spelled and placed correctly, would have the cluster restored or replicated instead of created empty.
pub(super) fn selects_data(section: &str, key: &str, value: &Value) -> bool {
    let below = || value.as_object().into_iter().flatten();
    match key {
        "standby_cluster" => below().any(|(_, value)| !value.is_null() && value != ""),
        "method" => {
            ["", "bootstrap", "bootstrap.dcs"].contains(&section)
                && value.as_str().is_some_and(|method| !["", "initdb"].contains(&method))
        }
        "bootstrap" | "dcs" => below().any(|(key, value)| selects_data("bootstrap", key, value)),
        _ => false,
    }
}

/// The name of which `name` is a likely misspelling: they differ in case, in `-` for `_`, and by one edit, or by two if
/// both are long.
pub fn similar<'a>(name: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    const LONG: usize = 8;
    let name = name.to_ascii_lowercase().replace('-', "_");
    let close = |known: &'a str| {
        let distance = strsim::damerau_levenshtein(&name, &known.to_ascii_lowercase());
        let limit = if name.len().min(known.len()) >= LONG { 2 } else { 1 };
        (distance <= limit).then_some((distance, known))
    };
    known.into_iter().filter_map(close).min().map(|(_, known)| known)
}
