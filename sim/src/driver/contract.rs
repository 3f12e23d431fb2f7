//! Bookkeeping for the checks of the driver's guarantees.

use primacy_core::{Epoch, Guard, Node, OpId, Time};
use std::collections::BTreeMap;

#[derive(Default)]
pub(super) struct Contract {
    /// The pending requests and operations, with the time by which the driver must end each.
    pub(super) waits: BTreeMap<OpId, Time>,
    /// The number of operations started so far.
    pub(super) operations: u32,
    /// The latest kill deadline that a guard has acknowledged.
    pub(super) kill_deadline: Option<(Epoch, Time)>,
    /// The node's next timer deadline.
    pub(super) deadline: Option<Time>,
}

impl Contract {
    /// Records that the driver waits for `id`, at most until `until`.
    pub(super) fn wait(&mut self, id: OpId, until: Time) {
        self.waits.insert(id, until);
    }

    /// Records that the driver has stopped waiting for `id`.
    pub(super) fn end(&mut self, id: OpId) {
        self.waits.remove(&id);
    }

    /// Counts the start of an operation.
    pub(crate) fn count_operation(&mut self) {
        self.operations += 1;
    }

    /// The number of operations started so far.
    pub(super) fn operations(&self) -> u32 {
        self.operations
    }

    /// Records the node's next timer deadline after it has handled an input at `now`.
    pub(crate) fn record_deadline(&mut self, now: Time, node: &Node) {
        self.deadline = node.deadline(now).map(|(time, _)| time);
    }

    /// Records a status message from the guard.
    pub(crate) fn record_guard_status(&mut self, guard: Guard) {
        if let Guard::Armed { epoch, until } = guard {
            self.kill_deadline = self.kill_deadline.max(Some((epoch, until)));
        }
    }
}
