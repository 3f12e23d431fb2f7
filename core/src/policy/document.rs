//! Transactions over several records, for a store that can only replace one value if it is unchanged.
//!
//! All records are kept in one [`Document`], with a counter that supplies their revisions. A [`Transaction`] compares revisions
//! locally and has the document replaced. If another writer was faster, it starts again, so that only a changed condition refuses it.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// The number of writes whose identifiers a document keeps.
const REMEMBERED_WRITES: usize = 8;

/// Values by key, each with the revision at which it was written.
pub type Records<K, V> = BTreeMap<K, (u64, V)>;

/// The keys that changed at one revision, each with its value unless it was deleted.
pub type Change<K, V> = (u64, Vec<(K, Option<V>)>);

/// The value that the store holds.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Document<K: Ord, V> {
    /// The revision before the first write. It distinguishes this document from one that was deleted.
    origin: u64,
    revision: u64,
    /// The identifiers of the last writes; the last one made `revision`.
    writes: Vec<u64>,
    records: Records<K, V>,
}

impl<K: Ord, V> Document<K, V> {
    /// The revision of the last write.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The records.
    pub fn records(&self) -> &Records<K, V> {
        &self.records
    }

    /// Writes a record at the document's revision.
    pub fn put(&mut self, key: K, value: V) {
        self.records.insert(key, (self.revision, value));
    }

    /// Deletes the records whose keys are not accepted.
    pub fn retain(&mut self, mut is_kept: impl FnMut(&K) -> bool) {
        self.records.retain(|key, _| is_kept(key));
    }

    /// The identifier of the write that made `revision`, if it is remembered.
    fn write_at(&self, revision: u64) -> Option<u64> {
        let age = usize::try_from(self.revision.checked_sub(revision)?).ok()?;
        self.writes.iter().rev().nth(age).copied()
    }
}

/// The changes that lead from `before` to `after`, in the order of their revisions. A watch may have merged them, so a revision lacks
/// the records that were written again. Deletions are reported at `as_of`, the revision of `after`.
pub fn changes<K: Ord + Clone, V: PartialEq + Clone>(
    before: &Records<K, V>,
    after: &Records<K, V>,
    as_of: u64,
) -> Vec<Change<K, V>> {
    let mut by_revision: BTreeMap<u64, Vec<_>> = BTreeMap::new();
    for (key, (revision, value)) in after.iter().filter(|(key, record)| before.get(key) != Some(record)) {
        by_revision.entry(*revision).or_default().push((key.clone(), Some(value.clone())));
    }
    for key in before.keys().filter(|key| !after.contains_key(key)) {
        by_revision.entry(as_of).or_default().push((key.clone(), None));
    }
    by_revision.into_iter().collect()
}

/// One transaction, from its first read to its outcome.
#[derive(Clone, Debug)]
pub struct Transaction<K> {
    id: u64,
    origin: u64,
    expected: Vec<(K, u64)>,
    /// The origin and the revision of the last replacement that was proposed.
    proposed: Option<(u64, u64)>,
}

/// What to do after a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step<K: Ord, V> {
    /// Apply the writes to this document, and store it if the one that was read is unchanged. If the store confirms that, the
    /// transaction has committed. After any other answer, or none, make a linearizable read.
    Replace(Document<K, V>),
    /// Make a linearizable read.
    Read,
    /// An earlier replacement was applied at this revision.
    Committed(u64),
    /// A condition does not hold in what was read.
    Refused,
    /// An earlier replacement may have been applied.
    Unknown,
}

impl<K: Ord + Clone> Transaction<K> {
    /// A transaction that requires each key in `expected` to have the given revision, or to be absent if that is 0. No other
    /// transaction may have the same `id`. A new document counts from `origin`, which should exceed all revisions of earlier ones.
    pub fn new(id: u64, origin: u64, expected: Vec<(K, u64)>) -> Transaction<K> {
        Transaction { id, origin, expected, proposed: None }
    }

    /// Handles a read. `others_hold` tells whether the conditions on keys outside the document hold.
    pub fn on_read<V: Clone>(
        &mut self,
        found: Option<&Document<K, V>>,
        others_hold: bool,
        is_linearizable: bool,
    ) -> Step<K, V> {
        if let Some(outcome) = self.earlier_outcome(found) {
            return outcome;
        }
        let revision =
            |key| found.and_then(|document| document.records.get(key)).map_or(0, |record| record.0);
        if !others_hold || self.expected.iter().any(|(key, expected)| revision(key) != *expected) {
            return if is_linearizable { Step::Refused } else { Step::Read };
        }
        let mut next = found.cloned().unwrap_or_else(|| Document {
            origin: self.origin,
            revision: self.origin,
            writes: Vec::new(),
            records: Records::new(),
        });
        next.revision += 1;
        next.writes.push(self.id);
        next.writes.drain(..next.writes.len().saturating_sub(REMEMBERED_WRITES));
        self.proposed = Some((next.origin, next.revision));
        Step::Replace(next)
    }

    /// The outcome of the last replacement, unless it has not been applied. A conflict does not show that: if anything on the way
    /// repeats a request, the request conflicts with itself.
    fn earlier_outcome<V>(&self, found: Option<&Document<K, V>>) -> Option<Step<K, V>> {
        let (origin, revision) = self.proposed?;
        let Some(document) = found.filter(|document| document.origin == origin) else {
            let was_first = revision == origin + 1;
            return (!was_first).then_some(Step::Unknown);
        };
        match document.write_at(revision) {
            Some(id) => (id == self.id).then_some(Step::Committed(revision)),
            None => (document.revision + 1 != revision).then_some(Step::Unknown),
        }
    }
}
