//! Merging and comparing configuration documents.

use serde_json::{Map, Value};
use std::collections::BTreeSet;

/// A mapping of keys to values, such as the dynamic configuration.
pub type Section = Map<String, Value>;

/// Merges `changes` into `section` as Patroni does: null removes a key, mappings are merged recursively, and any other
/// value is replaced. A new key is inserted unchanged, including any nulls below it.
pub fn patch(section: &mut Section, changes: Section) {
    for (name, value) in changes {
        match (section.get_mut(&name), value) {
            (_, Value::Null) => drop(section.shift_remove(&name)),
            (Some(Value::Object(nested)), Value::Object(changes)) => patch(nested, changes),
            (_, value) => drop(section.insert(name, value)),
        }
    }
}

/// The keys that differ between two configurations. Values are omitted, because some are secret. A list counts as
/// one value.
pub fn changed(before: &Value, after: &Value) -> Vec<String> {
    let mut keys = Vec::new();
    compare("", before, after, &mut keys);
    keys
}

fn compare(path: &str, before: &Value, after: &Value, keys: &mut Vec<String>) {
    if before == after {
        return;
    }
    let sections = [before, after].map(Value::as_object);
    let known = keys.len();
    let names: BTreeSet<&String> = sections.iter().flatten().flat_map(|section| section.keys()).collect();
    for name in names {
        let path = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
        compare(&path, &before[name.as_str()], &after[name.as_str()], keys);
    }
    // No nested value differs: this is a scalar, or only keys with null values were added or removed.
    if keys.len() == known {
        keys.push(path.to_owned());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::yaml::read;
    use serde_json::json;

    #[test]
    fn patches_like_patroni() {
        let section = |value: Value| serde_json::from_value::<Section>(value).expect("a section");
        let mut current =
            section(json!({"ttl": 30, "postgresql": {"parameters": {"a": 1, "b": 2}}, "slots": null}));
        let changes = json!({"ttl": 20, "postgresql": {"parameters": {"a": null, "c": "on"}}, "pause": null,
            "slots": {"x": null}, "tags": {"y": null}});
        patch(&mut current, section(changes));
        let expected = json!({"ttl": 20, "postgresql": {"parameters": {"b": 2, "c": "on"}}, "slots": {"x": null},
            "tags": {"y": null}});
        assert_eq!(Value::Object(current), expected);
    }

    #[test]
    fn lists_changed_keys() {
        let changed = |after: &str| {
            let document = |text: &str| read::<Value>(text).expect("a document");
            changed(&document("{a: 1, b: {c: [1], d: x}, e: {f: 1}}"), &document(after))
        };
        assert_eq!(changed("{a: 1, b: {d: x, c: [1]}, e: {f: 1}}"), Vec::<String>::new());
        assert_eq!(changed("{a: 2, b: {c: [2], d: x}, g: {h: 1}}"), ["a", "b.c", "e.f", "g.h"]);
        assert_eq!(
            changed("{a: 1, b: {c: [1], d: x}, e: {f: 1}, s: {x: null}}"),
            ["s"],
            "a key without a value counts"
        );
    }
}
