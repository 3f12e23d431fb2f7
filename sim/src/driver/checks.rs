//! Checks the guarantees that `primacy-driver` gives the core. Nodes tolerate many driver bugs, so the
//! world's invariants alone would miss them.

use super::task::AgentTask;
use crate::invariants::Violation;
use primacy_core::instance::Operation;
use primacy_core::{Guard, Input, Node, Span, Time};

/// Tolerance for madsim: its timers round up to milliseconds, and tasks that are due together run one after
/// another.
const TIMER_TOLERANCE: Span = Span::millis(3);

impl AgentTask {
    /// Checks that the previous operation has ended before the next one starts.
    pub(super) fn check_no_running_operation(&self, next: &Operation) {
        let host = usize::from(self.host);
        let running = self
            .harness
            .with_run(|run| run.world.hosts[host].order.as_ref().map(|(_, order)| order.op.clone()));
        if let Some(op) = running {
            self.report_violation(format!("operation \"{}\" started while \"{op}\" was running", next.op));
        }
    }

    /// Checks that a response is not accepted after its timeout.
    pub(super) fn check_in_time(&self, until: Time) {
        if self.is_past(until) {
            self.report_violation("a response was accepted after its timeout".into());
        }
    }

    /// Checks that no operation started during a probe. `operations` is the operation count when the probe
    /// started.
    pub(super) fn check_fresh_probe(&self, operations: u32) {
        if self.process.contract.borrow().operations() != operations {
            self.report_violation("a probe that started before an operation was accepted after it".into());
        }
    }

    /// Records the node's deadline, and checks that a kill deadline reaches the node only after a guard
    /// acknowledged it.
    pub(super) fn check_input(&self, now: Time, input: &Input, node: &Node) {
        let mut contract = self.process.contract.borrow_mut();
        contract.record_deadline(now, node);
        if let Input::Guard(Guard::Armed { epoch, until }) = input
            && contract.kill_deadline < Some((*epoch, *until))
        {
            self.report_violation("the node was given a kill deadline that no guard acknowledged".into());
        }
    }

    /// Checks an idle driver: no wait has outlasted its timeout (invariant I13), the node's timer is not
    /// overdue, and no input is unread.
    pub(super) fn check_idle(&self) {
        let contract = self.process.contract.borrow();
        if contract.waits.values().any(|until| self.is_past(*until)) {
            self.report_violation("a wait outlasted its timeout".into());
        }
        if contract.deadline.is_some_and(|deadline| self.is_past(deadline)) {
            self.report_violation("the node's timer did not fire".into());
        }
        if self.process.inbox.borrow().has_unread() {
            self.report_violation("an input was not read".into());
        }
    }

    /// Whether `time` has passed by more than a late timer can explain.
    fn is_past(&self, time: Time) -> bool {
        let late = self.harness.with_run(|run| run.schedule.max_lateness());
        self.harness.local(self.host) > time + Span(late + late / 10) + TIMER_TOLERANCE
    }

    fn report_violation(&self, description: String) {
        let description = format!("driver contract on {}: {description}", crate::plan::name(self.host));
        self.harness.with_run(|run| run.record_violation(Violation { id: "driver", what: description }));
    }
}
