//! How the keys of a cluster are stored as entries of a ConfigMap. See `docs/internals/formats.md`.

use super::api::pointer;
use crate::backend::{LeaseId, Write};
use crate::backends::document::{Listing, Node};
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;

/// Precedes the name of a key's entry in that of the entry with its revision and lease.
const META: &str = "_meta.";

/// Precedes a lease's ID in the name of the entry with its expiry and its TTL.
const LEASE: &str = "_lease.";

/// The entry that tells a cluster that `primacy remove` has deleted from one that was deleted by mistake.
const REMOVED: &str = "_removed";

/// The annotations that keep Argo CD from deleting an object that has a release's labels but is not in its manifests.
pub(super) const KEEP: [(&str, &str); 2] = [
    ("argocd.argoproj.io/sync-options", "Prune=false,Delete=false"),
    ("argocd.argoproj.io/compare-options", "IgnoreExtraneous"),
];

/// The number of epochs whose notes about elections and losses are kept. Every write transfers the whole object.
const NOTED_EPOCHS: usize = 64;

/// One version of the ConfigMap.
#[derive(Clone, Debug, Default)]
pub(super) struct Entries {
    /// The `resourceVersion`; 0 if the object does not exist.
    pub version: i64,
    data: Map<String, Value>,
    has_annotations: bool,
}

/// The name of the entry for a key, which is relative to the cluster's prefix.
fn entry_name(key: &str) -> String {
    let escape = |byte: u8| match byte {
        b'/' => ".".to_owned(),
        b'-' | b'0'..=b'9' | b'a'..=b'z' | b'A'..=b'Z' => char::from(byte).to_string(),
        _ => format!("_{byte:02X}"),
    };
    key.bytes().map(escape).collect()
}

/// The inverse of [`entry_name`].
fn key_of(name: &str) -> Option<String> {
    let escaped = name.replace('.', "/").replace('_', "%");
    let key = percent_encoding::percent_decode_str(&escaped).decode_utf8().ok()?.into_owned();
    (entry_name(&key) == name).then_some(key)
}

fn meta(revision: i64, lease: Option<LeaseId>) -> String {
    lease.map_or_else(|| revision.to_string(), |lease| format!("{revision} {lease}"))
}

fn operation(op: &str, name: &str, value: impl Into<Value>) -> Value {
    json!({"op": op, "path": pointer("/data", name), "value": value.into()})
}

/// Removing an entry that does not exist would fail the patch.
fn remove(name: &str) -> [Value; 2] {
    [operation("add", name, ""), json!({"op": "remove", "path": pointer("/data", name)})]
}

/// The condition that the object still has `version`.
fn has_version(version: i64) -> Value {
    json!({"op": "test", "path": "/metadata/resourceVersion", "value": version.to_string()})
}

impl Entries {
    pub(super) fn new(object: Option<Value>) -> Entries {
        let Some(mut object) = object else { return Entries::default() };
        let version = object["metadata"]["resourceVersion"].as_str().and_then(|text| text.parse().ok());
        let data = object["data"].as_object_mut().map(std::mem::take).unwrap_or_default();
        Entries {
            version: version.unwrap_or(1),
            data,
            has_annotations: object["metadata"]["annotations"].is_object(),
        }
    }

    pub(super) fn is_removed(&self) -> bool {
        self.data.contains_key(REMOVED)
    }

    /// The two numbers in an entry.
    fn numbers(&self, name: &str) -> (Option<i64>, Option<i64>) {
        let text = self.data.get(name).and_then(Value::as_str).unwrap_or_default();
        let mut numbers = text.split(' ').map(|word| word.parse().ok());
        (numbers.next().flatten(), numbers.next().flatten())
    }

    /// When the lease expires, in milliseconds since 1970 on the API server's clock, and its TTL.
    pub(super) fn lease(&self, lease: LeaseId) -> Option<(i64, i64)> {
        let (expiry, ttl) = self.numbers(&format!("{LEASE}{lease}"));
        expiry.zip(ttl)
    }

    /// The keys that have not expired at `now`. The key `prefix` has the object's version, and exists if that has entries.
    pub(super) fn listing(&self, prefix: &str, now: i64) -> Listing {
        let node = |(name, value): (&String, &Value)| {
            let key = key_of(name)?;
            let (revision, lease) = self.numbers(&format!("{META}{name}"));
            let is_live = lease.is_none_or(|lease| self.lease(lease).is_some_and(|(expiry, _)| now < expiry));
            // An entry that an operator has added has no version.
            let value = value.as_str()?.into();
            let version = revision.unwrap_or(0);
            is_live
                .then(|| (format!("{prefix}{key}"), Node { value, revision: version.max(1), version, lease }))
        };
        let root = Node { value: Vec::new(), revision: 1, version: self.version, lease: None };
        let root = (!self.data.is_empty()).then(|| (prefix.to_owned(), root));
        self.data.iter().filter_map(node).chain(root).collect()
    }

    /// The operations that prepare an object without entries; `None` if it has some.
    pub(super) fn initialization(&self) -> Option<Vec<Value>> {
        let create = json!({"op": "add", "path": "/data", "value": {}});
        self.data.is_empty().then(|| vec![has_version(self.version), create])
    }

    /// The operations that add the annotations in [`KEEP`].
    pub(super) fn protection(&self) -> Vec<Value> {
        let add = |path: &str, value: Value| json!({"op": "add", "path": path, "value": value});
        let parent = "/metadata/annotations";
        let entries = KEEP.map(|(name, value)| add(&pointer(parent, name), json!(value)));
        (!self.has_annotations).then(|| add(parent, json!({}))).into_iter().chain(entries).collect()
    }

    /// The operations that delete the leases that have expired at `now`, and the keys without a lease that have had one.
    pub(crate) fn expiration(&self, now: i64) -> Vec<Value> {
        let has_expired = |lease| self.lease(lease).is_none_or(|(expiry, _)| expiry <= now);
        let mut operations = Vec::new();
        for (name, value) in &self.data {
            let key = name.strip_prefix(META).filter(|_| self.numbers(name).1.is_some_and(has_expired));
            if key.is_some() || name.strip_prefix(LEASE).is_some_and(|id| id.parse().is_ok_and(has_expired)) {
                operations.push(operation("test", name, value.clone()));
                operations.extend(key.into_iter().chain([name.as_str()]).flat_map(remove));
            }
        }
        operations
    }

    /// The operations that delete the notes of old epochs, except those about the archive, which the leader acts on.
    pub(super) fn pruning(&self) -> Vec<Value> {
        let epoch = |name: &str| {
            let name = name.trim_start_matches(META);
            let rest = name.strip_prefix("primacy.elections.").or(name.strip_prefix("primacy.losses."))?;
            rest.split(['.', '-']).next()?.parse::<u32>().ok().filter(|_| !rest.ends_with(".archive"))
        };
        let epochs: BTreeSet<u32> = self.data.keys().filter_map(|name| epoch(name)).collect();
        let oldest = epochs.into_iter().nth_back(NOTED_EPOCHS - 1).unwrap_or(0);
        let old = self.data.keys().filter(|name| epoch(name).is_some_and(|epoch| epoch < oldest));
        old.flat_map(|name| remove(name)).collect()
    }

    /// The operations that let `lease` expire `ttl` milliseconds after `now`. They fail if it was deleted after this version.
    pub(super) fn renewal(&self, lease: LeaseId, now: i64, ttl: i64) -> Vec<Value> {
        let name = format!("{LEASE}{lease}");
        let exists = self.data.get(&name).map(|value| operation("test", &name, value.clone()));
        exists.into_iter().chain([operation("add", &name, format!("{} {ttl}", now + ttl))]).collect()
    }
}

/// The operations that apply `writes` if the keys in `unchanged` are as in `base`. Writes of other keys do not conflict with them.
pub(super) fn replacement(
    prefix: &str,
    base: &Listing,
    unchanged: &[String],
    writes: &[Write],
) -> Vec<Value> {
    let name = |key: &str| entry_name(key.strip_prefix(prefix).unwrap_or(key));
    let whole_object = || base.get(prefix).map(|root| has_version(root.version));
    let condition = |key: &String| match base.get(key).filter(|node| node.version > 0) {
        Some(node) => {
            Some(operation("test", &format!("{META}{}", name(key)), meta(node.version, node.lease)))
        }
        // A JSON patch cannot test for absence.
        None => whole_object(),
    };
    let put = |key: &String, value: &[u8], lease| {
        // The time keeps a key that is deleted and created again from repeating a revision.
        let next =
            base.get(key).map_or(0, |node| node.revision + 1).max(jiff::Timestamp::now().as_microsecond());
        let value = operation("add", &name(key), String::from_utf8_lossy(value));
        [value, operation("add", &format!("{META}{}", name(key)), meta(next, lease))]
    };
    let delete =
        |key: &String| [name(key), format!("{META}{}", name(key))].map(|name| remove(&name)).concat();
    let mut operations: Vec<_> = unchanged.iter().filter_map(condition).collect();
    for write in writes {
        match write {
            Write::Put(key, value) => {
                operations.extend(put(key, value, None));
                if name(key) == "initialize" && !value.is_empty() {
                    operations.extend(remove(REMOVED));
                }
            }
            Write::PutExpiring(key, value, lease) => operations.extend(put(key, value, Some(*lease))),
            Write::Delete(key) => operations.extend(delete(key)),
            Write::DeletePrefix(start) => {
                operations.extend(whole_object());
                operations.extend((start == prefix).then(|| operation("add", REMOVED, "")));
                operations.extend(
                    base.keys().filter(|key| key.starts_with(start) && *key != prefix).flat_map(delete),
                );
            }
        }
    }
    operations
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_released_configmap() {
        use primacy_member::fixtures::{json, release_fixture};
        let entries = Entries::new(Some(json(&release_fixture("configmap.json"))));
        let lease = 1911571755764705720;
        let expiry = 1798678949097;
        assert_eq!(entries.lease(lease), Some((expiry, 14000)));
        let listing = entries.listing("/", expiry - 1);
        let member = &listing["/members/shop-1"];
        assert_eq!((member.revision, member.lease), (1798678936576755, Some(lease)));
        assert_eq!(listing["/primacy/document"].revision, 1798678936491495);
        assert!(!listing.contains_key("/members/shop-0"), "its lease has expired");
    }

    #[test]
    fn any_key_has_an_entry_name_of_its_own() {
        assert_eq!(entry_name("members/db_1.eu"), "members.db_5F1_2Eeu");
        for key in ["config", "members/db_1.eu", "members/db_1/eu", "primacy/hosts/%2F ä"] {
            assert_eq!(key_of(&entry_name(key)).as_deref(), Some(key));
        }
        assert_eq!([key_of("_meta.config"), key_of("_lease.7")], [None, None]);
    }

    #[test]
    fn only_the_notes_of_old_epochs_are_pruned() {
        let others =
            ["_meta.primacy.elections.1", "primacy.losses.1-a-0", "primacy.elections.1.archive", "config"];
        let names =
            (1..=65).map(|epoch| format!("primacy.elections.{epoch}")).chain(others.map(str::to_owned));
        let entries = Entries { data: names.map(|name| (name, json!(""))).collect(), ..Entries::default() };
        let removed =
            entries.pruning().into_iter().filter(|it| it["op"] == "remove").map(|it| it["path"].clone());
        assert_eq!(
            Vec::from_iter(removed),
            ["/data/primacy.elections.1", "/data/_meta.primacy.elections.1", "/data/primacy.losses.1-a-0"]
        );
    }

    #[test]
    fn a_key_ends_with_its_lease() {
        let data = json!({"leader": "a", "_meta.leader": "5 7", "_lease.7": "1000 300", "config": "{}"});
        let entries = Entries::new(Some(json!({"metadata": {"resourceVersion": "3"}, "data": data})));
        let keys = |now| Vec::from_iter(entries.listing("/s/", now).into_keys());
        assert_eq!(keys(999), ["/s/", "/s/config", "/s/leader"]);
        assert_eq!(keys(1_000), ["/s/", "/s/config"]);
        let removed = |now| entries.expiration(now).iter().filter(|it| it["op"] == "remove").count();
        assert_eq!((removed(999), removed(1_000)), (0, 3));
    }
}
