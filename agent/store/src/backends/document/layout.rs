//! Which keys are in the document, and how it is encoded. See `docs/reference/formats.md`.

use super::native::{Listing, Node};
use crate::backend::{Entry, Write};
use crate::paths::{Meaning, Paths};
use primacy_core::Epoch;
use primacy_core::policy::document::{self, Records};
use primacy_core::store::Key;
use primacy_os::format;
use serde::{Deserialize, Serialize};

/// Its keys are relative to the cluster's prefix.
pub(super) type Document = document::Document<String, String>;

/// The size limit. With Patroni's `history` and in Base64, a request stays below Consul's default limit of 512 KiB.
const BYTES_MAX: usize = 256 << 10;

/// A document with more epoch records than the first number keeps as many of the newest as the second. A deletion makes every
/// agent read the store again, so it should be rare.
const EPOCHS: (usize, usize) = (256, 192);

#[derive(Serialize, Deserialize)]
struct Stored {
    #[serde(flatten)]
    document: Document,
    /// It reveals an edit, which would change a record without changing its revision.
    checksum: String,
}

/// The key of the document.
pub(crate) fn key(paths: &Paths) -> String {
    paths.note("document")
}

/// The name within the document of the full `key`, if it belongs there.
pub(super) fn name(paths: &Paths, key: &str) -> Option<String> {
    let is_inside = match paths.meaning(key.as_bytes()) {
        Meaning::Record(record) => record != Key::Leader,
        // Its revision is compared with that of the member's record.
        Meaning::Note(note) => note.starts_with("removed/"),
        _ => false,
    };
    key.strip_prefix(&paths.prefix).filter(|_| is_inside).map(str::to_owned)
}

fn checksum(document: &Document) -> String {
    let json = serde_json::to_vec(document).expect("the document has text keys");
    let digest = ring::digest::digest(&ring::digest::SHA256, &json);
    digest.as_ref()[..8].iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The error describes the damage and its remedy. `delete` is the command that deletes the document.
pub(super) fn decode(paths: &Paths, listing: &Listing, delete: &str) -> Result<Option<Document>, String> {
    let key = key(paths);
    let Some(node) = listing.get(&key) else { return Ok(None) };
    format::check(&node.value).map_err(|newer| format!("{key}: {newer}"))?;
    match format::decode::<Stored>(&node.value) {
        Ok(stored) if stored.checksum == checksum(&stored.document) => Ok(Some(stored.document)),
        _ => Err(format!(
            "{key} has been edited, so no failover is possible. Undo the edit, or stop all agents, run `{delete}`, and run \
             `primacy rebuild-store` on the last primary"
        )),
    }
}

pub(super) fn encode(paths: &Paths, document: Document) -> Result<Write, String> {
    let value = format::encode(&Stored { checksum: checksum(&document), document });
    let value = value.expect("the document has text keys");
    if value.len() > BYTES_MAX {
        return Err(format!(
            "{} would exceed {} KiB; stop all agents, delete it, and run `primacy rebuild-store` on the last primary",
            key(paths),
            BYTES_MAX >> 10
        ));
    }
    Ok(Write::Put(key(paths), value))
}

/// Whether `write` changes the document.
pub(super) fn is_affected(paths: &Paths, write: &Write) -> bool {
    match write {
        Write::Put(key, _) | Write::Delete(key) => name(paths, key).is_some(),
        Write::PutExpiring(..) => false,
        Write::DeletePrefix(_) => true,
    }
}

/// Applies the `writes` that belong in the document, and returns the others.
pub(super) fn apply(paths: &Paths, document: &mut Document, writes: &[Write]) -> Vec<Write> {
    let mut others = Vec::new();
    for write in writes {
        let inside = |key| name(paths, key);
        match write {
            Write::Put(key, value) => match inside(key) {
                Some(name) => document.put(name, String::from_utf8_lossy(value).into_owned()),
                None => others.push(write.clone()),
            },
            Write::Delete(key) => match inside(key) {
                Some(deleted) => document.retain(|name| *name != deleted),
                None => others.push(write.clone()),
            },
            Write::DeletePrefix(prefix) => {
                document.retain(|name| !paths.patroni(name).starts_with(prefix));
                others.push(write.clone());
            }
            Write::PutExpiring(..) => others.push(write.clone()),
        }
    }
    let epoch = |name: &String| match paths.meaning(paths.patroni(name).as_bytes()) {
        Meaning::Record(Key::Epoch(epoch)) => Some(epoch),
        _ => None,
    };
    let mut epochs: Vec<Epoch> = document.records().keys().filter_map(epoch).collect();
    if epochs.len() > EPOCHS.0 {
        epochs.sort_unstable();
        let oldest = epochs[epochs.len() - EPOCHS.1];
        document.retain(|name| epoch(name).is_none_or(|epoch| epoch >= oldest));
    }
    others
}

/// A cluster's keys as a [`Backend`](crate::backend::Backend) shows them.
pub(super) struct Contents {
    pub document: Option<Document>,
    /// The keys outside the document, by their full names.
    pub others: Listing,
}

impl Contents {
    pub(super) fn new(paths: &Paths, document: Option<Document>, listing: &Listing) -> Contents {
        let own = key(paths);
        let initialize = paths.patroni("initialize");
        // Directories are keys without a value. So is `initialize` during a bootstrap.
        let is_shown = |(key, node): &(&String, &Node)| {
            (!node.value.is_empty() || **key == initialize) && **key != own && name(paths, key).is_none()
        };
        let others = listing.iter().filter(is_shown).map(|(key, node)| (key.clone(), node.clone())).collect();
        Contents { document, others }
    }

    /// The document's revision, or 0 without one.
    pub(super) fn revision(&self) -> i64 {
        self.document.as_ref().map_or(0, |document| document.revision().cast_signed())
    }

    pub(super) fn records(&self) -> &Records<String, String> {
        static NONE: Records<String, String> = Records::new();
        self.document.as_ref().map_or(&NONE, Document::records)
    }

    pub(super) fn entries(&self, paths: &Paths) -> Vec<Entry> {
        let records = self.records().iter().map(|(name, (at, value))| record_entry(paths, name, *at, value));
        self.others.iter().map(|(key, node)| node_entry(key, node)).chain(records).collect()
    }
}

pub(super) fn record_entry(paths: &Paths, name: &str, revision: u64, value: &str) -> Entry {
    Entry {
        key: paths.patroni(name).into(),
        value: value.into(),
        revision: revision.cast_signed(),
        lease: None,
    }
}

pub(super) fn node_entry(key: &str, node: &Node) -> Entry {
    Entry { key: key.into(), value: node.value.clone(), revision: node.revision, lease: node.lease }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_released_document_is_read_and_written_unchanged() {
        let paths = Paths { prefix: "/service/lab/".into() };
        let text = primacy_member::fixtures::release_fixture("document.json");
        let node = Node { value: text.into(), revision: 1, version: 1, lease: None };
        let document = decode(&paths, &Listing::from([(key(&paths), node.clone())]), "").unwrap().unwrap();
        assert!(matches!(encode(&paths, document), Ok(Write::Put(_, value)) if value == node.value));
    }
}
