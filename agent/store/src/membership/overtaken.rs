//! Keeps a late read from undoing the changes that have overtaken it.

use crate::backend::Entry;
use primacy_core::Time;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The newest results of the watch and of complete reads. Clones share them.
///
/// Only a result that has arrived after a read was sent can overtake it. An earlier one with a higher revision is from a store that has
/// been restored since. The same revision overtakes too, because keys outside a document change without it.
#[derive(Clone, Debug, Default)]
pub(super) struct Newest(Arc<Mutex<Results>>);

#[derive(Debug, Default)]
struct Results {
    /// The last change of each key; `None` for a deletion.
    changes: BTreeMap<Vec<u8>, (Arrival, Option<Entry>)>,
    read: Option<Arrival>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Arrival {
    pub revision: i64,
    pub at: Time,
}

impl Newest {
    pub(crate) fn note_change(&self, key: &[u8], entry: Option<&Entry>, arrival: Arrival) {
        self.results().changes.insert(key.to_vec(), (arrival, entry.cloned()));
    }

    /// The entries of a read that was sent at `sent`, with the later changes applied. `None` if a later read has overtaken it.
    pub(super) fn complete(&self, entries: &[Entry], sent: Time, arrival: Arrival) -> Option<Vec<Entry>> {
        let overtakes = |other: &Arrival| other.at >= sent && other.revision >= arrival.revision;
        let mut results = self.results();
        if results.read.as_ref().is_some_and(overtakes) {
            return None;
        }
        results.read = Some(arrival);
        results.changes.retain(|_, (change, _)| overtakes(change));
        let unchanged = entries.iter().filter(|entry| !results.changes.contains_key(&entry.key));
        Some(unchanged.chain(results.changes.values().flat_map(|(_, entry)| entry)).cloned().collect())
    }

    fn results(&self) -> MutexGuard<'_, Results> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(key: &str, revision: i64) -> Entry {
        Entry { key: key.into(), value: Vec::new(), revision, lease: None }
    }

    fn arrival(revision: i64, at: u64) -> Arrival {
        Arrival { revision, at: Time(at) }
    }

    #[test]
    fn a_late_read_keeps_later_writes_and_deletions() {
        let newest = Newest::default();
        newest.note_change(b"config", Some(&entry("config", 11)), arrival(11, 2));
        newest.note_change(b"member", None, arrival(12, 3));
        let read = [entry("config", 5), entry("history", 6), entry("member", 7)];
        assert_eq!(
            newest.complete(&read, Time(1), arrival(10, 4)),
            Some(vec![entry("history", 6), entry("config", 11)])
        );
        assert_eq!(newest.complete(&read, Time(0), arrival(9, 5)), None);
    }

    #[test]
    fn a_read_of_a_restored_store_replaces_everything() {
        let newest = Newest::default();
        newest.complete(&[], Time(0), arrival(10, 1));
        newest.note_change(b"config", Some(&entry("config", 11)), arrival(11, 2));
        assert_eq!(
            newest.complete(&[entry("config", 5)], Time(3), arrival(6, 4)),
            Some(vec![entry("config", 5)])
        );
    }
}
