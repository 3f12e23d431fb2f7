//! The decisions of the guard, the process that stops PostgreSQL at its kill deadline even if the agent has failed.
//!
//! [`Fence::step`] is a pure function, like [`Node::step`](crate::Node::step). The guard process supplies the clock and the system
//! calls, and the simulator and the model checker supply a simulated host. The rules, most important first:
//!
//! 1. The guard stays armed until no PostgreSQL process remains.
//! 2. The kill deadline only moves forward, and only for the epoch that the guard is armed for. The exception is [`NEVER`], which
//!    any deadline may replace.
//! 3. PostgreSQL starts as a primary only while the guard is armed for that epoch. If it leaves recovery while the guard is idle,
//!    it is killed.
//! 4. At the kill deadline PostgreSQL is suspended or killed. Only a later deadline for the same epoch lets it run again.
//! 5. An early suspension lasts until the agent ends it, whatever the deadline.

mod protocol;
#[cfg(test)]
mod tests;

pub use protocol::{CONFIRMATION_TIMEOUT, Decision, Input, KillCause, Postmaster, Refusal, Situation};

use crate::protocol::input::Guard;
use crate::types::{Epoch, NEVER, Span, Time};

/// The guard's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Fence {
    /// The epoch in which PostgreSQL may be a primary, and the kill deadline. Without them it may run only in recovery.
    armed: Option<(Epoch, Time)>,
    /// When the deadline was last extended.
    renewed: Time,
    stage: Stage,
    /// The end of a suspension that the agent has requested before the guard has reached its deadline.
    requested_suspension: Option<Time>,
    /// The agent has stopped the processes, because they may have been replaced.
    is_suspended_early: bool,
}

/// The progress of fencing the current instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Stage {
    /// The guard has done nothing to the processes.
    Running,
    /// The processes were stopped ahead of the deadline, or for a kill. The former can be resumed.
    Stopped,
    /// The processes are frozen or traced, because the deadline has passed.
    Suspended {
        /// A lease renewal before this time resumes them.
        kill_at: Time,
    },
    /// Every process has received SIGKILL. None can commit, but they still hold shared memory.
    Signalled,
}

impl Fence {
    /// A guard without a deadline.
    pub const IDLE: Fence = Fence {
        armed: None,
        renewed: Time(0),
        stage: Stage::Running,
        requested_suspension: None,
        is_suspended_early: false,
    };

    /// A guard that continues with the deadline of its previous program.
    pub fn resumed(armed: Option<(Epoch, Time)>, renewed: Time) -> Fence {
        Fence { armed, renewed, ..Fence::IDLE }
    }

    /// Handles one input, and returns what the caller must do. A refusal leaves the state unchanged.
    pub fn step(&mut self, now: Time, input: Input, situation: &Situation) -> Decision {
        match input {
            Input::Wake => return self.enforce_deadline(now, situation),
            Input::Load { delay } => return self.stop_if_overloaded(now, delay, situation),
            Input::Arm { epoch, until, processes_remain } => {
                return self.set_deadline(now, epoch, until, processes_remain, situation);
            }
            Input::Suspend { epoch, until } => return self.extend_suspension(epoch, until, situation),
            Input::SuspendEarly(true) => return self.suspend_early(situation),
            Input::SuspendEarly(false) => return self.end_early_suspension(situation),
            Input::StartPrimary(epoch) => return self.admit_primary(now, epoch),
            Input::Promoted if self.armed.is_none() => return Decision::Kill(KillCause::Promotion),
            Input::Promoted => {}
            Input::Suspended => return self.begin_suspension(now, situation),
            Input::SuspensionFailed => return Decision::Kill(KillCause::Deadline),
            Input::KillBegins => self.begin_kill(),
            Input::Signalled => self.stage = Stage::Signalled,
            Input::Exited => *self = Fence::resumed(self.armed, self.renewed),
            Input::Disarm => *self = Fence::IDLE,
        }
        Decision::Continue
    }

    fn enforce_deadline(&self, now: Time, situation: &Situation) -> Decision {
        // The next agent could not examine a suspended server, and would not resume it.
        if (self.is_suspended() || self.is_suspended_early) && !situation.has_suspending_agent {
            return Decision::Kill(KillCause::Deadline);
        }
        if self.wakes_at().is_none_or(|due| now < due) {
            return Decision::Continue;
        }
        if matches!(self.stage, Stage::Running | Stage::Stopped) && situation.permits_suspension() {
            Decision::Suspend
        } else {
            Decision::Kill(KillCause::Deadline)
        }
    }

    fn begin_kill(&mut self) {
        self.is_suspended_early = false;
        if self.is_suspended() {
            self.stage = Stage::Stopped;
        }
    }

    fn suspend_early(&mut self, situation: &Situation) -> Decision {
        if !self.has_deadline() || !situation.permits_suspension() || self.stage == Stage::Signalled {
            return Decision::Continue;
        }
        self.is_suspended_early = true;
        if self.stage != Stage::Running {
            return Decision::Continue;
        }
        self.stage = Stage::Stopped;
        Decision::Stop
    }

    fn end_early_suspension(&mut self, situation: &Situation) -> Decision {
        let was_suspended = core::mem::take(&mut self.is_suspended_early);
        if !was_suspended || self.stage != Stage::Stopped || situation.is_killing {
            return Decision::Continue;
        }
        self.stage = Stage::Running;
        Decision::Resume
    }

    fn begin_suspension(&mut self, now: Time, situation: &Situation) -> Decision {
        let kill_at = self.requested_suspension.take().unwrap_or(now + situation.confirmation_timeout);
        self.stage = Stage::Suspended { kill_at };
        self.enforce_deadline(now, situation)
    }

    fn extend_suspension(&mut self, epoch: Epoch, kill_at: Time, situation: &Situation) -> Decision {
        let is_armed = self.armed.is_some_and(|(armed, _)| armed == epoch);
        if !is_armed || !situation.permits_suspension() || self.stage == Stage::Signalled {
            return Decision::Refuse(Refusal::AlreadyKilled);
        }
        if self.is_suspended() {
            self.stage = Stage::Suspended { kill_at };
        } else {
            self.requested_suspension = Some(kill_at);
        }
        Decision::Continue
    }

    /// On an overloaded host, a guard without real-time priority may not run again before the deadline. Once a renewal is overdue
    /// it therefore stops the processes early, which also frees the CPU for the agent.
    fn stop_if_overloaded(&mut self, now: Time, delay: Span, situation: &Situation) -> Decision {
        let Some((_, until)) = self.armed else { return Decision::Continue };
        let is_overdue = self.renewal_overdue_at().is_some_and(|at| now >= at);
        let is_running = self.stage == Stage::Running && situation.postmaster != Postmaster::None;
        if is_overdue && is_running && now + delay >= until {
            self.stage = Stage::Stopped;
            return Decision::Stop;
        }
        Decision::Continue
    }

    fn set_deadline(
        &mut self,
        now: Time,
        epoch: Epoch,
        requested: Time,
        processes_remain: bool,
        situation: &Situation,
    ) -> Decision {
        let until = match self.armed {
            Some((known, until)) if known == epoch && until < NEVER => until.max(requested),
            Some((known, _)) if known != epoch && processes_remain => {
                return Decision::Refuse(Refusal::OtherEpochRuns(known));
            }
            Some(_) | None => requested,
        };
        if until <= now {
            return Decision::Refuse(Refusal::DeadlinePassed);
        }
        let is_renewal = self.armed != Some((epoch, until)) && !situation.is_killing;
        self.armed = Some((epoch, until));
        self.requested_suspension = None;
        if !is_renewal {
            return Decision::Continue;
        }
        self.renewed = now;
        match self.stage {
            Stage::Stopped | Stage::Suspended { .. } if self.is_suspended_early => {
                self.stage = Stage::Stopped;
                Decision::Continue
            }
            Stage::Stopped | Stage::Suspended { .. } => {
                self.stage = Stage::Running;
                Decision::Resume
            }
            Stage::Running | Stage::Signalled => Decision::Continue,
        }
    }

    fn admit_primary(&self, now: Time, epoch: Epoch) -> Decision {
        match self.armed {
            Some((armed, until)) if armed == epoch && now < until => Decision::Continue,
            Some(_) | None => Decision::Refuse(Refusal::NotArmed(epoch)),
        }
    }

    /// When [`Input::Wake`] is due: at the kill deadline, or at the end of a suspension.
    pub fn wakes_at(&self) -> Option<Time> {
        let (_, deadline) = self.armed?;
        match self.stage {
            Stage::Suspended { kill_at } => Some(kill_at),
            Stage::Running | Stage::Stopped | Stage::Signalled => Some(deadline),
        }
    }

    /// From when [`Input::Load`] matters: halfway between the last renewal and the deadline.
    pub fn renewal_overdue_at(&self) -> Option<Time> {
        let (_, until) = self.armed?;
        Some(Time(self.renewed.0.midpoint(until.0)))
    }

    /// The epoch and the kill deadline; `None` if PostgreSQL may run only in recovery.
    pub fn armed(&self) -> Option<(Epoch, Time)> {
        self.armed
    }

    /// Whether there is a kill deadline that can expire.
    pub fn has_deadline(&self) -> bool {
        self.armed.is_some_and(|(_, until)| until < NEVER)
    }

    /// When the deadline was last extended.
    pub fn renewed(&self) -> Time {
        self.renewed
    }

    /// The progress of fencing.
    pub fn stage(&self) -> Stage {
        self.stage
    }

    /// Whether the deadline has passed, and a renewal can still resume PostgreSQL.
    pub fn is_suspended(&self) -> bool {
        matches!(self.stage, Stage::Suspended { .. })
    }

    /// Whether the agent keeps PostgreSQL stopped.
    pub fn is_suspended_early(&self) -> bool {
        self.is_suspended_early
    }

    /// The state as the node learns it.
    pub fn status(&self) -> Guard {
        match self.armed {
            Some((epoch, until)) => Guard::Armed { epoch, until },
            None => Guard::Idle,
        }
    }

    /// Lets a model checker shift every deadline. It also forgets the last renewal, which matters only to [`Input::Load`].
    pub fn visit_deadlines(&mut self, visit: &mut dyn FnMut(&mut Time)) {
        self.renewed = Time(0);
        if let Some((_, until)) = &mut self.armed {
            visit(until);
        }
        if let Stage::Suspended { kill_at } = &mut self.stage {
            visit(kill_at);
        }
        if let Some(kill_at) = &mut self.requested_suspension {
            visit(kill_at);
        }
    }
}
