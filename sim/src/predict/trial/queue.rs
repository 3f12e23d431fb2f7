//! The future steps of a trial.

use crate::world::event::{Event, HostId, MessageId};
use primacy_core::inquiry::Answer;
use primacy_core::{Incarnation, OpId};
use std::collections::BTreeMap;

#[derive(Clone, Debug)]
pub(super) enum Step {
    /// An event of the world.
    World(Event),
    /// The agents' pollers check for work.
    Poll,
    /// An agent's timer fires, unless it has been moved.
    Wake(HostId),
    /// A message to or from etcd arrives, unless the host's endpoint has failed meanwhile.
    Etcd(HostId, MessageId),
    /// The etcd client gives up this request, unless it has been answered.
    Timeout(HostId, OpId),
    /// The answer to an inquiry of this agent arrives.
    Answer(HostId, Incarnation, OpId, Answer),
    /// A standby has connected to its upstream.
    Connected(HostId),
}

/// Steps in the order of their times, and then of their insertion.
#[derive(Clone, Default)]
pub(super) struct Queue {
    steps: BTreeMap<(u64, u64), Step>,
    sequence: u64,
}

impl Queue {
    /// Queues a step for the time `at`, in microseconds.
    pub(super) fn push(&mut self, at: u64, step: Step) {
        self.sequence += 1;
        self.steps.insert((at, self.sequence), step);
    }

    /// Removes the next step if it is due by `until`.
    pub(super) fn pop(&mut self, until: u64) -> Option<(u64, Step)> {
        let next = self.steps.first_entry().filter(|next| next.key().0 <= until)?;
        Some((next.key().0, next.remove()))
    }
}
