//! The host around the real guard's [`Fence`]: carries out its decisions on the simulated PostgreSQL.
//!
//! The simulated guard has real-time priority, its suspensions succeed, and its kills disarm it at once. A server in recovery is
//! killed where the real one would first be suspended.

use super::event::{Event, HostId};
use super::host::{Message, SimGuard};
use super::output::StepOutput;
use super::postgres::Process;
use super::state::World;
use primacy_core::guard::{CONFIRMATION_TIMEOUT, Decision, Fence, Input, Postmaster, Situation};
use primacy_core::{Epoch, Span, Time};

/// The guard's [`CONFIRMATION_TIMEOUT`] in the ticks of a model.
const CONFIRMATION_TICKS: Span = Span(2);

impl World {
    fn guard_situation(&self, host: HostId) -> Situation {
        let machine = &self.hosts[usize::from(host)];
        let is_primary = machine.postgres.process == Process::Primary && !machine.postgres.doomed;
        Situation {
            postmaster: if is_primary { Postmaster::Own } else { Postmaster::None },
            has_suspending_agent: machine.node().is_some_and(|node| node.config().suspend_timeout.is_some()),
            is_killing: false,
            confirmation_timeout: if self.setup.instant { CONFIRMATION_TICKS } else { CONFIRMATION_TIMEOUT },
        }
    }

    /// The state of a running guard, which has noticed the end of a suspended server.
    fn fence(&self, host: HostId) -> Option<Fence> {
        let machine = &self.hosts[usize::from(host)];
        let SimGuard::Running(mut fence) = machine.guard else { return None };
        if (fence.is_suspended() || fence.is_suspended_early()) && !machine.postgres.is_suspended() {
            let _ = fence.step(self.local(host), Input::Exited, &self.guard_situation(host));
        }
        Some(fence)
    }

    /// Passes an input to the guard, and carries out its decision. A dead guard decides nothing.
    pub(super) fn step_guard(&mut self, host: HostId, input: Input) -> Option<Decision> {
        let mut fence = self.fence(host)?;
        let decision = fence.step(self.local(host), input, &self.guard_situation(host));
        self.host(host).guard = SimGuard::Running(fence);
        match decision {
            Decision::Continue | Decision::Refuse(_) => {}
            Decision::Stop => {
                self.restart_hang_timer(host);
                self.host(host).postgres.paused = true;
            }
            Decision::Suspend => {
                self.restart_hang_timer(host);
                self.host(host).postgres.paused = true;
                if let Some(kill @ Decision::Kill(_)) = self.step_guard(host, Input::Suspended) {
                    return Some(kill);
                }
            }
            Decision::Resume => {
                self.host(host).postgres.paused = false;
                self.restart_hang_timer(host);
            }
            Decision::Kill(_) => {
                self.host(host).postgres.kill();
                self.step_guard(host, Input::Disarm);
            }
        }
        Some(decision)
    }

    /// Delivers a kill deadline, starting the guard if it is dead.
    pub(crate) fn arm(&mut self, host: HostId, epoch: Epoch, until: Time, output: &mut StepOutput) {
        let machine = self.host(host);
        if !machine.awake() {
            return;
        }
        if machine.guard == SimGuard::Dead {
            machine.guard = SimGuard::IDLE;
        }
        // The real guard is disarmed by a kill that the agent requests, and by every start in recovery.
        let processes_remain = machine.postgres.process == Process::Primary;
        if self.step_guard(host, Input::Arm { epoch, until, processes_remain }) == Some(Decision::Resume) {
            self.resume_instance(host, output);
        }
        output.possible.push(Event::GuardFires(host));
        self.send_guard_status(host, output);
    }

    /// Sends the guard's status to the agent.
    pub(crate) fn send_guard_status(&mut self, host: HostId, output: &mut StepOutput) {
        let guard = self.hosts[usize::from(host)].guard.status();
        self.send(host, Message::Guard(guard), output);
    }

    /// Delivers the agent's request for a suspension.
    pub(crate) fn request_suspension(
        &mut self,
        host: HostId,
        epoch: Epoch,
        until: Time,
        output: &mut StepOutput,
    ) {
        self.step_guard(host, Input::Suspend { epoch, until });
        output.possible.push(Event::GuardFires(host));
    }

    /// Delivers the beginning or the end of an early suspension.
    pub(crate) fn suspend_early(&mut self, host: HostId, is_suspended: bool, output: &mut StepOutput) {
        if self.step_guard(host, Input::SuspendEarly(is_suspended)) == Some(Decision::Resume) {
            self.resume_instance(host, output);
        }
    }

    /// The time on the host's clock at which the guard acts next: its kill deadline, or the end of a suspension.
    pub(crate) fn guard_acts_at(&self, host: HostId) -> Option<Time> {
        self.fence(host)?.wakes_at()
    }

    /// Wakes the guard if its time has come. Returns whether it has suspended or killed PostgreSQL.
    pub(crate) fn guard_fires(&mut self, host: HostId, output: &mut StepOutput) -> bool {
        let is_due = self.guard_acts_at(host).is_some_and(|at| self.local(host) >= at);
        if !is_due || !self.host(host).awake() {
            return false;
        }
        match self.step_guard(host, Input::Wake) {
            Some(Decision::Suspend) => output.possible.push(Event::GuardFires(host)),
            Some(Decision::Kill(_)) => {
                self.send_guard_status(host, output);
                self.probe(host, output);
            }
            _ => return false,
        }
        true
    }

    /// Lets the guard of a suspended server notice that its agent has ended.
    pub(super) fn kill_abandoned(&mut self, host: HostId) {
        if self.host(host).postgres.is_suspended() {
            self.step_guard(host, Input::Wake);
        }
    }
}
