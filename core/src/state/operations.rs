//! Tracks the PostgreSQL operation in progress and the delays after failed ones.

use super::backoff::Backoff;
use crate::protocol::operation::Op;
use crate::protocol::timer::{Timer, Timers};
use crate::protocol::visitor::StateVisitor;
use crate::types::{Config, Epoch, OpId, Time};

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct OperationRunner {
    #[cfg_attr(feature = "serde", serde(rename = "lane"))]
    running: Option<Running>,
    /// No operation starts before this time.
    #[cfg_attr(feature = "serde", serde(rename = "order_again"))]
    retry_at: Time,
    failing: Option<Failing>,
    #[cfg_attr(feature = "serde", serde(rename = "blind"))]
    escalation: Escalation,
}

/// How far the node has gone to resolve an unknown state of PostgreSQL: it first probes the instance, and
/// then kills all its processes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) enum Escalation {
    #[default]
    Untried,
    /// An operation finished without revealing the state.
    #[cfg_attr(feature = "serde", serde(rename = "Looked"))]
    Probed,
    /// All processes were killed, so the server is down even though its state is unknown.
    Killed,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
struct Running {
    id: OpId,
    op: Op,
}

/// An operation that is retried with exponential backoff.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
struct Failing {
    op: Op,
    /// The epoch at the last failure. A new epoch cancels the backoff, because a new leader may remove the cause.
    epoch: Epoch,
    backoff: Backoff,
}

impl OperationRunner {
    pub(crate) fn running(&self) -> Option<&Op> {
        self.running.as_ref().map(|running| &running.op)
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.running.is_none()
    }

    pub(crate) fn is_setting_sync_standbys(&self) -> bool {
        matches!(self.running(), Some(Op::Require(_)))
    }

    pub(crate) fn is_failing(&self, op: &Op) -> bool {
        self.failing.as_ref().is_some_and(|failing| failing.op == *op)
    }

    pub(crate) fn escalation(&self) -> Escalation {
        self.escalation
    }

    /// Whether no operation is running and `op` is not waiting out a retry delay.
    pub(crate) fn can_start(&self, op: &Op, epoch: Epoch, now: Time) -> bool {
        let delays =
            |failing: &Failing| failing.op == *op && failing.epoch == epoch && now < failing.backoff.until();
        self.is_idle() && now >= self.retry_at && !self.failing.as_ref().is_some_and(delays)
    }

    /// Whether `op` may start now, cancelling a different running operation.
    pub(crate) fn can_preempt(&self, op: &Op, now: Time) -> bool {
        self.running().map_or(now >= self.retry_at, |running| running != op)
    }

    pub(crate) fn start(&mut self, id: OpId, op: Op) {
        self.running = Some(Running { id, op });
    }

    /// Removes the running operation if it has this identifier.
    pub(crate) fn finish(&mut self, id: OpId) -> Option<Op> {
        self.running.take_if(|running| running.id == id).map(|running| running.op)
    }

    pub(crate) fn delay_until(&mut self, time: Time) {
        self.retry_at = time;
    }

    pub(crate) fn end_delay(&mut self, now: Time) {
        self.retry_at = self.retry_at.min(now);
    }

    pub(crate) fn note_success(&mut self, op: &Op) {
        self.failing.take_if(|failing| failing.op == *op);
    }

    pub(crate) fn back_off(&mut self, op: &Op, epoch: Epoch, config: &Config, now: Time) {
        if config.retry_longest <= config.retry_after {
            return;
        }
        let previous = self.failing.take().filter(|failing| failing.op == *op && failing.epoch == epoch);
        let previous = previous.map(|failing| failing.backoff);
        let backoff = Backoff::after(previous, config.retry_after, config.retry_longest, now);
        self.failing = Some(Failing { op: op.clone(), epoch, backoff });
    }

    pub(crate) fn reset_backoff(&mut self) {
        self.failing = None;
    }

    pub(crate) fn escalate(&mut self, to: Escalation) {
        self.escalation = self.escalation.max(to);
    }

    pub(crate) fn note_state_known(&mut self) {
        self.escalation = Escalation::Untried;
    }

    pub(crate) fn timers(&self, timers: &mut Timers) {
        timers.add(self.retry_at, Timer::Retry);
        if let Some(failing) = &self.failing {
            timers.add(failing.backoff.until(), Timer::Retry);
        }
    }

    pub(crate) fn visit(&mut self, visitor: &mut dyn StateVisitor) {
        visitor.due(&mut self.retry_at);
        if let Some(failing) = &mut self.failing {
            failing.backoff.visit(visitor);
        }
        if let Some(running) = &mut self.running {
            visitor.op(&mut running.id);
        }
    }
}
