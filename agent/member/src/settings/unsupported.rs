//! Keys of Patroni that decide which data a node has and that are not implemented. Ignoring one could create an empty
//! writable primary in place of the intended data.

use super::known;
use super::methods::TARGETS;
use super::unknown::KeyWarning;
use serde_json::Value;
use std::fmt;

/// The operations that an unsupported key prevents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Prevents {
    /// Creating a new cluster.
    Bootstrap,
    /// Creating a new cluster, and also joining one by cloning or adopting a data directory.
    Joining,
}

/// An unsupported key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unsupported {
    /// The path of the key, or the name of the variable.
    pub key: String,
    /// The operations that are refused while the key is set.
    pub prevents: Prevents,
    reason: String,
}

impl fmt::Display for Unsupported {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.key, self.reason)
    }
}

fn found(key: impl Into<String>, prevents: Prevents, reason: impl Into<String>) -> Unsupported {
    Unsupported { key: key.into(), prevents, reason: reason.into() }
}

pub(super) fn prevents_joining(key: &str, reason: String) -> Unsupported {
    found(key, Prevents::Joining, reason)
}

/// Whether a value has content. Templates often leave a key, or all keys of a section, empty.
pub(super) fn is_set(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => false,
        Value::String(text) => !text.is_empty(),
        Value::Array(values) => values.iter().any(is_set),
        Value::Object(values) => values.values().any(is_set),
        Value::Bool(true) | Value::Number(_) => true,
    }
}

fn entries(section: &Value) -> impl Iterator<Item = (&String, &Value)> {
    section.as_object().into_iter().flatten().filter(|(_, value)| is_set(value))
}

fn section(key: &str, name: &str) -> Option<Unsupported> {
    let declared = known::all().find(|known| known.section.is_empty() && known.name == name)?;
    Some(found(key, Prevents::Joining, declared.unsupported.as_ref()?))
}

/// The unknown keys that were probably meant to create the cluster from existing data.
pub(super) fn misspelled(unknown: &[KeyWarning]) -> Vec<Unsupported> {
    let reason = "correct or remove this key; ignoring it would create an empty cluster instead of a restored or standby one";
    unknown
        .iter()
        .filter(|it| it.selects_data)
        .map(|it| found(&it.key, Prevents::Bootstrap, reason))
        .collect()
}

/// The unsupported keys in a whole configuration.
pub(super) fn in_document(document: &Value) -> Vec<Unsupported> {
    let mut all: Vec<_> = entries(document).filter_map(|(name, _)| section(name, name)).collect();
    let method = &document["bootstrap"]["method"];
    let has_command = method.as_str().is_some_and(|name| document["bootstrap"][name]["command"].is_string());
    if is_set(method) && method != "initdb" && !has_command {
        let reason =
            "bootstrap has no section of this name with a command; add it, or remove this key to run initdb";
        all.push(found("bootstrap.method", Prevents::Bootstrap, reason));
    }
    all.extend(in_postgresql("postgresql", &document["postgresql"]));
    all.extend(in_dynamic(&document["bootstrap"]["dcs"]));
    all
}

/// The unsupported keys in a dynamic configuration.
pub fn in_dynamic(dcs: &Value) -> Vec<Unsupported> {
    in_postgresql("bootstrap.dcs.postgresql", &dcs["postgresql"])
}

fn in_postgresql(path: &str, postgresql: &Value) -> Vec<Unsupported> {
    const REASON: &str = "recovery from another source or to a target is not supported; recover the data yourself and run \
                          primacy adopt, or remove this key";
    let mut all = Vec::new();
    let selects_data = |name: &str| name == "primary_conninfo" || TARGETS.contains(&name);
    let names = known::all().filter(|key| key.section == path).map(|key| key.name);
    for section in names.filter(|name| *name == "recovery_conf" || name.starts_with("parameters")) {
        let keys = entries(&postgresql[section]).filter(|(key, _)| selects_data(&key.to_ascii_lowercase()));
        all.extend(
            keys.map(|(key, _)| found(format!("{path}.{section}.{key}"), Prevents::Bootstrap, REASON)),
        );
    }
    all
}

/// Checks a `PATRONI_` or `PRIMACY_` variable that has no effect.
pub(super) fn in_variable(variable: &str) -> Option<Unsupported> {
    let lowercase = variable.to_ascii_lowercase();
    let (name, key) = lowercase.split_once('_')?.1.split_once('_')?;
    // Variables with `SERVICE` or `PORT` in their name are not settings: Kubernetes sets them for each
    // service, for example for one named `patroni-raft`.
    if key.split('_').any(|word| ["service", "port"].contains(&word)) {
        return None;
    }
    if (name, key) == ("bootstrap", "method") || format!("_{name}_{key}").contains("_standby_cluster") {
        return Some(found(
            variable,
            Prevents::Bootstrap,
            "not supported; unset it only if you want a new, empty cluster",
        ));
    }
    section(variable, name)
}
