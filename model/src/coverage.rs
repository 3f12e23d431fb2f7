//! The roles and effects that occur in a search.

use primacy_sim::world::StepOutput;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The roles and effects that the default worlds must cover together. The `frozen` role is missing because no
/// world rolls back the store.
const REQUIRED: [&str; 31] = [
    "starting",
    "vacant",
    "bootstrap",
    "standby",
    "candidate",
    "claiming",
    "promoting",
    "primary",
    "leaving",
    "stopped",
    "read",
    "write",
    "probe",
    "initdb",
    "clone",
    "rewind",
    "quarantine",
    "start standby",
    "start in place",
    "follow",
    "stop WAL sources",
    "promote",
    "finish promotion",
    "set synchronous standbys",
    "checkpoint",
    "stop",
    "kill",
    "arm",
    "reply",
    "emit event",
    "exit",
];

/// A set of required roles and effects, to which several threads can add.
#[derive(Debug, Default)]
pub(crate) struct Coverage(AtomicU64);

impl Coverage {
    /// Adds the roles and effects of one step.
    pub(crate) fn record(&self, output: &StepOutput) {
        let labels = output.moves.iter().map(|(_, _, role)| role).chain(&output.effects);
        let positions = labels.filter_map(|label| REQUIRED.iter().position(|required| required == label));
        self.add_bits(positions.fold(0, |bits, at| bits | 1 << at));
    }

    /// Adds all members of another set.
    pub(crate) fn add(&self, other: &Coverage) {
        self.add_bits(other.0.load(Relaxed));
    }

    fn add_bits(&self, bits: u64) {
        // Reading first keeps the threads from contending for the cache line.
        if bits & !self.0.load(Relaxed) != 0 {
            self.0.fetch_or(bits, Relaxed);
        }
    }

    /// The required roles and effects that have not occurred.
    pub(crate) fn missing(&self) -> Vec<&'static str> {
        let bits = self.0.load(Relaxed);
        (0..).zip(REQUIRED).filter(|(at, _)| bits & 1 << at == 0).map(|(_, label)| label).collect()
    }
}
