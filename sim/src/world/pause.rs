//! Maintenance mode: how the setting reaches the agents, and the manual work that operators do meanwhile.

use super::event::{Event, Fault, HostId, Site};
use super::host::{Agent, Message};
use super::output::StepOutput;
use super::postgres::Process;
use super::state::World;
use primacy_core::Guard;
use primacy_core::Node;
use primacy_core::pause::{FOREVER, NEVER};

impl World {
    /// Turns maintenance mode on or off. An agent that is unreachable now learns of it when its watch
    /// reconnects.
    pub(crate) fn set_pause(&mut self, paused: bool, output: &mut StepOutput) -> bool {
        if !self.store.up || std::mem::replace(&mut self.paused, paused) == paused {
            return false;
        }
        for host in 0..self.hosts.len() as HostId {
            self.send_maintenance_setting(host, output);
        }
        true
    }

    /// Whether the store holds a lease that never expires, as it does in maintenance mode.
    pub(crate) fn has_non_expiring_lease(&self) -> bool {
        let lease = self.store.view.lease.as_ref();
        lease.is_some_and(|lease| lease.ttl == FOREVER && lease.released.is_none())
    }

    /// Sends the current maintenance setting to an agent, replacing any undelivered one.
    pub(crate) fn send_maintenance_setting(&mut self, host: HostId, output: &mut StepOutput) {
        let machine = &self.hosts[usize::from(host)];
        let reachable = !matches!(machine.agent, Agent::Down) && self.passes(Site::Store, Site::Host(host));
        let changed = machine.paused != self.paused;
        self.flights
            .retain(|envelope| envelope.host != host || !matches!(envelope.message, Message::Pause(_)));
        if reachable && changed {
            self.send(host, Message::Pause(self.paused), output);
        }
    }

    /// An operator who forces a failover must ensure that the old primary is stopped. If it can stay writable
    /// without the store (failsafe or maintenance mode), the only way is to power its host off.
    pub(crate) fn power_off_old_leader(&mut self, host: HostId, output: &mut StepOutput) {
        let lease = self.store.view.lease.as_ref().filter(|lease| lease.released.is_none());
        let Some(leader) = lease.and_then(|lease| self.setup.host(&lease.holder)) else { return };
        let promised = self.hosts[usize::from(leader)].node().is_some_and(Node::is_in_failsafe);
        if leader != host && (promised || self.has_non_expiring_lease()) {
            self.fault(Fault::HostDies(leader), output);
        }
    }

    /// In maintenance mode, an operator stops PostgreSQL, after waiting until the host's agent has seen the
    /// setting.
    pub(crate) fn manual_stop(&mut self, host: HostId, output: &mut StepOutput) -> bool {
        let machine = &self.hosts[usize::from(host)];
        let runs = machine.awake() && machine.postgres.process != Process::Down && !machine.postgres.hangs();
        if !(self.paused && machine.paused && runs) || machine.order.is_some() {
            return false;
        }
        output.possible.push(Event::Probe(host));
        self.stop(host, output).is_ok()
    }

    /// An operator starts the primary again, unless it has a kill deadline by now or is no longer the leader.
    pub(crate) fn manual_start(&mut self, host: HostId, output: &mut StepOutput) -> bool {
        let machine = &self.hosts[usize::from(host)];
        // The guard is idle if the host rebooted meanwhile.
        let unfenced = matches!(machine.guard.status(), Guard::Idle | Guard::Armed { until: NEVER, .. });
        let lease = self.store.view.lease.as_ref();
        let leads = self.has_non_expiring_lease()
            && lease.is_some_and(|lease| lease.holder == *self.setup.name(host));
        let standby = machine.postgres.data.as_ref().is_none_or(|data| data.signal);
        if !(self.paused && machine.paused && unfenced && leads && machine.awake())
            || machine.order.is_some()
            || standby
        {
            return false;
        }
        output.possible.push(Event::Probe(host));
        self.start_in_place(host, output).is_ok()
    }
}
