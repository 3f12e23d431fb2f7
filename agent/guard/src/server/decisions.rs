//! Passes requests and observations to the [`Fence`](primacy_core::guard::Fence), and carries out its decisions.

use super::Guard;
use crate::clock::now;
use crate::wire::KillReason;
use primacy_core::guard::{CONFIRMATION_TIMEOUT, Decision, Input, KillCause, Postmaster, Situation, Stage};
use primacy_core::{Epoch, Span, Time};

impl Guard {
    fn situation(&self) -> Situation {
        let postmaster = match self.postmaster {
            None => Postmaster::None,
            Some(_) if self.started_manually => Postmaster::Manual,
            Some(_) => Postmaster::Own,
        };
        Situation {
            postmaster,
            has_suspending_agent: self.agent.as_ref().is_some_and(|agent| agent.suspends),
            is_killing: self.pending_notification.is_some(),
            confirmation_timeout: CONFIRMATION_TIMEOUT,
        }
    }

    /// Handles a request of the agent, or returns the reason for its refusal.
    pub(super) fn request(&mut self, input: Input) -> Result<(), String> {
        let situation = self.situation();
        let decision = self.fence.step(now(), input, &situation);
        self.carry_out(decision)
    }

    /// Handles an observation.
    pub(super) fn report(&mut self, input: Input) {
        // Only requests are refused.
        self.request(input).unwrap_or_default();
    }

    fn carry_out(&mut self, decision: Decision) -> Result<(), String> {
        match decision {
            Decision::Continue => {}
            Decision::Refuse(reason) => return Err(reason.to_string()),
            Decision::Stop => self.stop_early(),
            Decision::Suspend => self.suspend(),
            Decision::Resume => self.resume_processes(),
            Decision::Kill(KillCause::Deadline) => self.kill_unrequested(KillReason::Fence),
            Decision::Kill(KillCause::Promotion) => self.kill_unrequested(KillReason::Promotion),
        }
        Ok(())
    }

    /// Fences PostgreSQL if the kill deadline has passed, or if it is suspended and its agent is gone.
    pub(super) fn enforce_deadline(&mut self) {
        self.report(Input::Wake);
        self.end_silence_if_due();
    }

    /// Measures the load once a renewal is overdue, unless the guard has real-time priority.
    pub(super) fn stop_if_overloaded(&mut self) {
        let is_overdue = self.fence.renewal_overdue_at().is_some_and(|overdue| now() >= overdue);
        if is_overdue && let Some(load) = &self.load {
            let delay = Span(load.lead());
            self.report(Input::Load { delay });
        }
    }

    /// Sets the kill deadline. It takes effect only if the watchdog has accepted it.
    pub(super) fn arm(&mut self, epoch: Epoch, until: Time) -> Result<(), String> {
        self.adopt_manual_postmaster();
        // A search for processes is slow, and only another epoch needs it.
        let processes_remain = self.fence.armed().is_some_and(|(known, _)| known != epoch) && self.any_left();
        let mut next = self.fence;
        let decision = next.step(now(), Input::Arm { epoch, until, processes_remain }, &self.situation());
        if let Decision::Refuse(reason) = decision {
            return Err(reason.to_string());
        }
        if !next.has_deadline() {
            // In maintenance mode, the watchdog must not reset the host.
            self.watchdog.close();
        } else if let Some((_, until)) = next.armed()
            && self.postmaster.is_some()
            && self.fence.stage() != Stage::Signalled
        {
            self.watchdog.arm(until.0, self.fence.wakes_at().map_or(u64::MAX, |due| due.0))?;
        }
        self.fence = next;
        self.set_timer();
        self.carry_out(decision)
    }

    /// Keeps PostgreSQL suspended from the kill deadline on, and kills it at `until`.
    pub(super) fn extend_suspension(&mut self, epoch: Epoch, until: Time) -> Result<(), String> {
        self.request(Input::Suspend { epoch, until })?;
        self.set_timer();
        Ok(())
    }
}
