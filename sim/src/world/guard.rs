//! The simulated guard, which kills PostgreSQL at its kill deadline.

use super::event::{Event, HostId};
use super::host::{Message, SimGuard};
use super::output::StepOutput;
use super::state::World;
use primacy_core::pause::NEVER;
use primacy_core::{Epoch, Time};

impl World {
    /// Sets the guard's kill deadline, starting the guard if it is dead. Within an epoch the deadline only
    /// moves forward, and a request for an older epoch is ignored.
    pub(crate) fn arm(&mut self, host: HostId, epoch: Epoch, until: Time, output: &mut StepOutput) {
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
            SimGuard::Armed { epoch: known, .. } if known > epoch => return,
            SimGuard::Dead | SimGuard::Idle | SimGuard::Armed { .. } => until,
        };
        machine.guard = SimGuard::Armed { epoch, until: armed };
        output.possible.push(Event::GuardFires(host));
        self.send_guard_status(host, output);
    }

    /// Sends the guard's status to the agent.
    pub(crate) fn send_guard_status(&mut self, host: HostId, output: &mut StepOutput) {
        let guard = self.hosts[usize::from(host)].guard.status();
        self.send(host, Message::Guard(guard), output);
    }

    /// If the kill deadline has passed, the guard kills all PostgreSQL processes.
    pub(crate) fn guard_fires(&mut self, host: HostId, output: &mut StepOutput) -> bool {
        let now = self.local(host);
        let machine = self.host(host);
        let due = matches!(machine.guard, SimGuard::Armed { until, .. } if now >= until);
        if !due || !machine.awake() {
            return false;
        }
        machine.guard = SimGuard::Idle;
        machine.postgres.kill();
        self.send_guard_status(host, output);
        self.probe(host, output);
        true
    }
}
