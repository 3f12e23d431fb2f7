//! A restart of PostgreSQL because a person wants one: for settings that count only from a start on, or for new binaries.
//!
//! A primary keeps its lease meanwhile and starts in place, as after a crash. In a pause it gets a fence for that, for which the
//! store has to answer: another member may have been elected by a person's word.

use crate::effect::Reply;
use crate::instance::{Failure, Instance, Op};
use crate::node::{Node, Out};
use crate::pause::Fence;
use crate::store::Refusal;
use crate::{Effect, Event, RequestId, Role, Span, Time};

/// How long it may take until something happens. Nobody counts on a later one.
const PATIENCE: Span = Span::secs(20);

/// See the [module](self).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct Restart {
    /// Who awaits the answer.
    pub request: RequestId,
    /// How far it has come.
    pub step: Step,
    /// If nothing is under way by then, nothing comes of it.
    pub until: Time,
}

/// How far a [`Restart`] has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) enum Step {
    /// PostgreSQL runs.
    Wanted,
    /// The checkpoint is written that makes the stop short, or has failed.
    Checkpointed,
    /// This node has ended PostgreSQL, and has to start it.
    Ended,
    /// It was down before.
    Down,
}

impl Node {
    /// Whether a person wants PostgreSQL restarted, and it isn't done yet.
    pub fn is_restarting(&self) -> bool {
        self.restart.is_some()
    }

    /// Whether it is this node's turn: PostgreSQL is about to be stopped for that, or is down.
    pub(crate) fn is_due_to_restart(&self) -> bool {
        self.restart.is_some_and(|restart| restart.step != Step::Wanted)
    }

    /// Whether PostgreSQL is down for that, and not because it has crashed.
    pub(crate) fn is_down_to_restart(&self) -> bool {
        self.restart.is_some_and(|restart| matches!(restart.step, Step::Ended | Step::Down))
    }

    /// What is down is started, also in a pause, and after starts that failed.
    pub(crate) fn wish_restart(&mut self, out: &mut Out, request: RequestId) {
        let step = match (&self.role, &self.instance) {
            (_, _) if self.is_beyond_restart(out.now) => {
                return out.push(Effect::Reply(request, Reply::Refused(Refusal::NotEligible)));
            }
            (Role::Standby, Instance::Stopped { .. }) => Step::Down,
            (Role::Standby, Instance::Standby { .. }) => Step::Wanted,
            (Role::Primary(_), Instance::Stopped { .. }) => Step::Down,
            (Role::Primary(_), Instance::Primary { .. }) if !self.is_handing() => Step::Wanted,
            (_, _) => return out.push(Effect::Reply(request, Reply::Busy)),
        };
        let busy = self.exiting || self.pending.is_some() || self.restart.is_some();
        if busy || self.lane.as_ref().is_some_and(|lane| lane.op.interrupts()) {
            return out.push(Effect::Reply(request, Reply::Busy));
        }
        if step == Step::Wanted && self.lacks_store_for_fence() {
            return out.push(Effect::Reply(request, Reply::NoStore));
        }
        self.restart = Some(Restart { request, step, until: out.now + PATIENCE });
        if step == Step::Down {
            self.failing = None;
        }
        out.tell(Event::Restarts);
    }

    /// Whether it wouldn't come up again by itself; or only once its copy is mended, from which a pause keeps everybody.
    fn is_beyond_restart(&self, now: Time) -> bool {
        let left = self.lease.is_none()
            && self.keeps_off()
            && self.instance.data().is_some_and(|data| self.is_to_be_mended(now, data));
        left || self.frozen.is_some() || self.saved.is_promoted_by_hand()
    }

    /// Whether a primary without a fence would have to end if it got one: nobody could confirm its lease.
    fn lacks_store_for_fence(&self) -> bool {
        self.has_no_fence() && self.lease.as_ref().is_some_and(|lease| lease.unsettled.is_some())
    }

    /// Stops a primary that is to start again, once its checkpoint is written and it has a fence.
    pub(crate) fn stop_to_restart(&mut self, out: &mut Out) {
        if self.restart.is_some_and(|restart| restart.step == Step::Wanted) {
            self.checkpoint_first(out);
        }
        if !self.is_due_to_restart() {
            return;
        }
        if self.lease.as_ref().is_some_and(|lease| lease.fence == Fence::Falls) {
            self.stop_for_restart(out);
        }
    }

    /// Gives the order to stop. From then on PostgreSQL has to be started again.
    pub(crate) fn stop_for_restart(&mut self, out: &mut Out) {
        self.order(out, Op::Stop);
        if let (Some(restart), Some(Op::Stop)) = (&mut self.restart, self.lane.as_ref().map(|lane| &lane.op))
        {
            // The request does not expire while a longer stop is still running.
            let stop = self.config.stop_patience.min(self.config.instance_patience);
            (restart.step, restart.until) = (Step::Ended, out.now + stop + PATIENCE);
        }
    }

    /// The checkpoint before the stop is written, or has failed, which only makes the stop longer.
    pub(crate) fn note_checkpoint(&mut self, out: &mut Out) {
        let lacks_store = self.lacks_store_for_fence();
        let Some(restart) = self.restart.as_mut().filter(|restart| restart.step == Step::Wanted) else {
            return;
        };
        (restart.step, restart.until) = (Step::Checkpointed, out.now + PATIENCE);
        if lacks_store {
            self.drop_restart(out, Reply::NoStore);
        }
    }

    /// PostgreSQL was started, or wasn't.
    pub(crate) fn answer_restart(&mut self, out: &mut Out, failure: Option<&Failure>) {
        let Some(restart) = self.restart.take_if(|_| failure != Some(&Failure::TooLate)) else { return };
        let reply = match failure {
            None => Reply::Restarted,
            Some(why) => Reply::NotStarted(why.clone()),
        };
        // In a pause the person who wanted it decides what comes next.
        self.pause.owes &= failure.is_none();
        out.push(Effect::Reply(restart.request, reply));
    }

    /// Forgets one that comes to nothing in time, or isn't this role's matter any more.
    pub(crate) fn tend_restart(&mut self, out: &mut Out) {
        let Some(restart) = self.restart else { return };
        let late = self.lane.is_none() && out.now >= restart.until;
        if late || !matches!(self.role, Role::Standby | Role::Primary(_)) {
            self.drop_restart(out, Reply::Unknown);
        }
    }

    /// The agent is to end: nothing is begun any more for a restart.
    pub(crate) fn exit_first(&mut self, out: &mut Out) {
        let starts = self.lane.as_ref().is_some_and(|lane| lane.op.starts());
        if !starts && self.restart.is_some_and(|restart| restart.step != Step::Ended) {
            self.drop_restart(out, Reply::Unknown);
        }
    }

    /// Whether the agent may not end yet: in a pause nobody else would start what this node has ended, or is about to start.
    pub(crate) fn starts_before_exit(&self) -> bool {
        // It may only start once the store has confirmed a lease that lapses.
        let may =
            self.lease.as_ref().is_none_or(|lease| lease.fence == Fence::Falls || lease.unsettled.is_none());
        let leads = matches!(self.role, Role::Primary(_)) && self.pause.owes;
        let down = matches!(self.instance, Instance::Stopped { .. });
        self.pause.wanted && down && may && (leads || self.restart.is_some())
    }

    fn drop_restart(&mut self, out: &mut Out, reply: Reply) {
        if let Some(restart) = self.restart.take() {
            out.push(Effect::Reply(restart.request, reply));
        }
    }
}
