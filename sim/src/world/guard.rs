//! The simulated guard, which suspends or kills PostgreSQL at its kill deadline.

use super::event::{Event, HostId};
use super::host::{Message, SimGuard};
use super::output::StepOutput;
use super::postgres::Process;
use super::state::World;
use primacy_core::pause::NEVER;
use primacy_core::{Epoch, Span, Time};

/// How long the guard waits for the agent to confirm a suspension.
const CONFIRMATION_TIMEOUT: Span = Span::secs(1);

impl World {
    /// Sets the guard's kill deadline, starting the guard if it is dead. Within an epoch the deadline only
    /// moves forward, and a request for an older epoch is ignored. A deadline in the future resumes a suspended server.
    pub(crate) fn arm(&mut self, host: HostId, epoch: Epoch, until: Time, output: &mut StepOutput) {
        let now = self.local(host);
        let machine = self.host(host);
        if !machine.awake() {
            return;
        }
        let armed = match machine.guard {
            SimGuard::Armed { epoch: known, until: kill_deadline }
                if known == epoch && kill_deadline < NEVER =>
            {
                kill_deadline.max(until)
            }
            SimGuard::Armed { epoch: known, .. } if known > epoch || machine.postgres.is_suspended() => {
                return;
            }
            SimGuard::Dead | SimGuard::Idle | SimGuard::Armed { .. } => until,
        };
        machine.guard = SimGuard::Armed { epoch, until: armed };
        if machine.postgres.is_suspended() && now < armed {
            machine.postgres.paused = false;
            self.restart_hang_timer(host);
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

    /// The agent asks for a suspension. The guard reads its end from the node.
    pub(crate) fn request_suspension(&mut self, host: HostId, output: &mut StepOutput) {
        output.possible.push(Event::GuardFires(host));
    }

    /// The time on the host's clock at which the guard acts next: its kill deadline, or the end of a suspension.
    pub(crate) fn guard_acts_at(&self, host: HostId) -> Option<Time> {
        let machine = &self.hosts[usize::from(host)];
        let SimGuard::Armed { until, .. } = machine.guard else { return None };
        let Some(node) = machine.node().filter(|_| machine.postgres.is_suspended()) else {
            return Some(until);
        };
        // The request with a renewed deadline may be on its way.
        let renewed =
            node.lease_deadline().map(|end| end - node.config().stop_budget).filter(|end| *end > until);
        let unconfirmed = if self.setup.instant {
            until + Span(2)
        } else {
            machine.clock.at(machine.postgres.hangs_since) + CONFIRMATION_TIMEOUT
        };
        Some(node.suspended_until().unwrap_or(unconfirmed.max(renewed.unwrap_or_default())))
    }

    /// If its time has come, the guard suspends a primary whose agent may ask for that, and otherwise kills all PostgreSQL processes.
    pub(crate) fn guard_fires(&mut self, host: HostId, output: &mut StepOutput) -> bool {
        let is_due = self.guard_acts_at(host).is_some_and(|at| self.local(host) >= at);
        let machine = self.host(host);
        if !is_due || !machine.awake() {
            return false;
        }
        let may_ask = machine.node().is_some_and(|node| node.config().suspend_timeout.is_some());
        if may_ask && machine.postgres.process == Process::Primary && machine.postgres.can_acknowledge() {
            self.restart_hang_timer(host);
            self.host(host).postgres.paused = true;
            output.possible.push(Event::GuardFires(host));
            return true;
        }
        machine.guard = SimGuard::Idle;
        machine.postgres.kill();
        self.send_guard_status(host, output);
        self.probe(host, output);
        true
    }

    /// Kills a suspended server whose agent has ended.
    pub(super) fn kill_abandoned(&mut self, host: HostId) {
        let machine = self.host(host);
        if machine.postgres.is_suspended() {
            machine.guard = SimGuard::Idle;
            machine.postgres.kill();
        }
    }
}
