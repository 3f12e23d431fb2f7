//! The table of known configuration keys.
//!
//! An unknown key causes a warning that suggests the closest known key. Patroni keys that Primacy does not implement
//! are accepted and listed in one warning.

use super::declaration::Kind::{self, Ignored, Section};
use super::declaration::{Field, path_of};
use super::keys::File;
use super::unknown::{self, KeyWarning};
use serde_json::Value;
use std::any::Any;
use std::sync::LazyLock;

pub use super::declaration::{Key, Reload};
pub use super::keys::{RECOVERY, STANDBY_CLUSTER};

/// All keys, in the order of their declaration.
pub fn all() -> impl Iterator<Item = &'static Key> {
    static TABLE: LazyLock<Vec<Key>> = LazyLock::new(|| File::keys(&Key::default()));
    TABLE.iter()
}

/// How a change at `path` takes effect: as for the innermost key that contains it.
pub fn reload_of(path: &str) -> Reload {
    let (section, name) = path.rsplit_once('.').unwrap_or(("", path));
    match all().find(|key| key.section == section && key.name == name) {
        Some(key) => key.reload,
        None if section.is_empty() => Reload::default(),
        None => reload_of(section),
    }
}

/// The field of `file` for the key or section at `path`.
pub fn field<'a>(file: &'a mut File, path: &str) -> Option<&'a mut dyn Any> {
    Some(path.split('.').try_fold(file as &mut dyn Field, Field::field)?)
}

/// Checks every key of `document`.
pub(super) fn check(document: &Value) -> Findings {
    let mut findings = Findings::default();
    walk("", document, &mut findings);
    findings
}

/// The result of [`check`].
#[derive(Default)]
pub(super) struct Findings {
    /// Known keys without effect.
    pub ignored: Vec<String>,
    /// Values of the wrong type.
    pub errors: Vec<String>,
    /// Unknown keys.
    pub unknown: Vec<KeyWarning>,
}

fn walk(section: &str, value: &Value, findings: &mut Findings) {
    let map = match value {
        Value::Object(map) => map,
        Value::Null => return,
        Value::Bool(_) | Value::Number(_) | Value::String(_) | Value::Array(_) => {
            let name = if section.is_empty() { "the file" } else { section };
            return findings.errors.push(format!("{name}: expected a mapping of keys to values"));
        }
    };
    for (key, below) in map {
        let path = path_of(section, key);
        if section == "tags" {
            findings.unknown.extend(unknown::tag(key));
        }
        match kind_of(section, key) {
            Some(Section) => walk(&path, below, findings),
            Some(Kind::Used(shape)) => findings.errors.extend(shape.check(&path, below)),
            Some(Ignored) => findings.ignored.push(path),
            None if is_method(section, key, value) => {}
            None => {
                let known: Vec<_> = keys_of(section).map(|(_, known)| known).collect();
                findings.unknown.push(unknown::key(section, key, below, &known, &sections_with(key)));
            }
        }
    }
}

/// Whether `key` configures a custom bootstrap or replica creation method. Such a section can have any name.
fn is_method(section: &str, key: &str, keys: &Value) -> bool {
    let names =
        |value: &Value| value == key || value.as_array().is_some_and(|all| all.iter().any(|one| one == key));
    let is_named =
        ["method", "create_replica_methods", "create_replica_method"].iter().any(|list| names(&keys[list]));
    ["bootstrap", "postgresql", "bootstrap.dcs.postgresql"].contains(&section)
        && (is_named || keys[key]["command"].is_string())
}

fn keys_of(section: &str) -> impl Iterator<Item = (Kind, &'static str)> {
    all().filter(move |key| key.section == section).map(|key| (key.kind, key.name))
}

fn kind_of(section: &str, key: &str) -> Option<Kind> {
    let exact = keys_of(section).find(|(_, known)| *known == key);
    exact.or_else(|| keys_of(section).find(|(_, known)| *known == "*")).map(|(kind, _)| kind)
}

/// The sections in which `key` has an effect.
fn sections_with(key: &str) -> Vec<&'static str> {
    all()
        .filter(|known| known.kind != Ignored && known.name == key)
        .map(|known| if known.section.is_empty() { "the top level" } else { &known.section })
        .collect()
}
