//! Checks the transactions of [`primacy_core::policy::document`].
//!
//! Invariant I47: a transaction on a document is applied at most once and only while its condition holds, and its outcome is true.
//!
//! The faults are concurrent writers, stale reads, requests that are repeated, delayed or lost, and lost responses. Requests take
//! milliseconds, so each round plays a short sequence of its own.

use crate::rng::Rng;
use primacy_core::policy::document::{Document, Step, Transaction};

/// Its values are the identifiers of the transactions that wrote them.
type Stored = Document<usize, u64>;

const KEYS: usize = 2;

const STEPS_PER_ROUND: usize = 6;

#[derive(Clone, Debug)]
pub(super) struct Check {
    rng: Rng,
    store: Store,
}

#[derive(Clone, Debug, Default)]
struct Store {
    stored: Option<Stored>,
    /// What a stale read returns.
    previous: Option<Stored>,
    /// The revision of each key, kept apart from the document.
    revisions: [u64; KEYS],
    writers: [Option<Writer>; 3],
    /// Requests that the store has yet to receive.
    delayed: Vec<Replacement>,
    last_id: u64,
}

/// Writes a key on the condition that it is unchanged.
#[derive(Clone, Debug)]
struct Writer {
    id: u64,
    key: usize,
    expected: u64,
    transaction: Transaction<usize>,
    has_read: bool,
    /// The request that it is about to send.
    unsent: Option<Replacement>,
    applied_at: Option<u64>,
}

#[derive(Clone, Debug)]
struct Replacement {
    id: u64,
    key: usize,
    expected: u64,
    /// The revision of the document that was read.
    base: Option<u64>,
    next: Stored,
}

impl Check {
    pub(super) fn new(seed: u64) -> Check {
        Check { rng: Rng::new(seed.rotate_left(40)), store: Store::default() }
    }

    pub(super) fn advance(&mut self) -> Result<(), String> {
        self.store.advance(&mut self.rng)
    }
}

impl Store {
    fn advance(&mut self, rng: &mut Rng) -> Result<(), String> {
        for _ in 0..STEPS_PER_ROUND {
            if !self.delayed.is_empty() && rng.permille(300) {
                let late = self.delayed.swap_remove(rng.between(0, self.delayed.len() as u64 - 1) as usize);
                self.receive(late)?;
            }
            // The last writer is slow, so that the document can forget its write.
            let index = if rng.permille(40) { 2 } else { usize::from(rng.permille(500)) };
            match self.writers[index].as_mut().map(|writer| writer.unsent.take()) {
                None => self.writers[index] = Some(self.begin(rng)),
                Some(Some(request)) => self.send(index, request, rng)?,
                Some(None) => self.read(index, rng)?,
            }
        }
        Ok(())
    }

    fn begin(&mut self, rng: &mut Rng) -> Writer {
        self.last_id += 1;
        let (id, key) = (self.last_id, usize::from(rng.permille(500)));
        let expected = self.revisions[key];
        let transaction = Transaction::new(id, id * 1_000, vec![(key, expected)]);
        Writer { id, key, expected, transaction, has_read: false, unsent: None, applied_at: None }
    }

    fn read(&mut self, index: usize, rng: &mut Rng) -> Result<(), String> {
        let Some(writer) = &mut self.writers[index] else { return Ok(()) };
        let is_linearizable = std::mem::replace(&mut writer.has_read, true);
        let found = if is_linearizable || rng.permille(700) { &self.stored } else { &self.previous };
        let Writer { id, key, expected, applied_at, .. } = *writer;
        match writer.transaction.on_read(found.as_ref(), true, is_linearizable) {
            Step::Replace(mut next) => {
                next.put(key, id);
                let base = found.as_ref().map(Document::revision);
                writer.unsent = Some(Replacement { id, key, expected, base, next });
            }
            Step::Read => {}
            Step::Committed(revision) if applied_at != Some(revision) => {
                return Err(format!("transaction {id} is reported as committed, but was not applied then"));
            }
            Step::Refused if applied_at.is_some() => {
                return Err(format!("transaction {id} is reported as refused, but was applied"));
            }
            Step::Refused if self.revisions[key] == expected => {
                return Err(format!("transaction {id} is refused although its condition holds"));
            }
            _ => self.writers[index] = None,
        }
        Ok(())
    }

    fn send(&mut self, index: usize, request: Replacement, rng: &mut Rng) -> Result<(), String> {
        if rng.permille(200) {
            self.delayed.push(request.clone());
        }
        if rng.permille(150) {
            return Ok(());
        }
        if rng.permille(150) {
            self.receive(request.clone())?;
        }
        if self.receive(request)? && rng.permille(800) {
            self.writers[index] = None;
        }
        Ok(())
    }

    /// Replaces the document if it is unchanged.
    fn receive(
        &mut self,
        Replacement { id, key, expected, base, next }: Replacement,
    ) -> Result<bool, String> {
        if self.stored.as_ref().map(Document::revision) != base {
            return Ok(false);
        }
        if self.revisions[key] != expected {
            return Err(format!("transaction {id} is applied although its condition no longer holds"));
        }
        self.revisions[key] = next.revision();
        if let Some(writer) = self.writers.iter_mut().flatten().find(|writer| writer.id == id) {
            writer.applied_at = Some(next.revision());
        }
        self.previous = self.stored.replace(next);
        Ok(true)
    }
}
