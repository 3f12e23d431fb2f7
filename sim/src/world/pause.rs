//! A pause: what the cluster's settings say of it, and what people do meanwhile.

use super::event::{Event, Fault, HostId, Site};
use super::host::{Agent, Message, SimGuard};
use super::postgres::Process;
use super::{StepOutput, World};
use primacy_core::Node;
use primacy_core::pause::{FOREVER, NEVER};

impl World {
    /// People want a pause, or not any more. Whoever doesn't hear of it now does when its watch is back.
    pub(crate) fn set_pause(&mut self, paused: bool, trail: &mut StepOutput) -> bool {
        if !self.store.up || std::mem::replace(&mut self.paused, paused) == paused {
            return false;
        }
        for host in 0..self.hosts.len() as HostId {
            self.tell_pause(host, trail);
        }
        true
    }

    /// Whether the store says that the lease never lapses.
    pub fn has_non_expiring_lease(&self) -> bool {
        let reign = self.store.view.reign.as_ref();
        reign.is_some_and(|reign| reign.ttl == FOREVER && reign.released.is_none())
    }

    /// An agent gets to know what the settings say by now, in place of what it hasn't heard yet.
    pub(crate) fn tell_pause(&mut self, host: HostId, trail: &mut StepOutput) {
        let one = &self.hosts[usize::from(host)];
        let hears = !matches!(one.agent, Agent::Down) && self.passes(Site::Store, Site::Host(host));
        let news = one.paused != self.paused;
        self.flights.retain(|flight| flight.host != host || !matches!(flight.cargo, Message::Pause(_)));
        if hears && news {
            self.send(host, Message::Pause(self.paused), trail);
        }
    }

    /// Who accepts a loss vouches that the last primary is stopped. Of one that goes on without the store nobody can know that but by
    /// switching its host off.
    pub(crate) fn make_sure(&mut self, host: HostId, trail: &mut StepOutput) {
        let reign = self.store.view.reign.as_ref().filter(|reign| reign.released.is_none());
        let Some(holder) = reign.and_then(|reign| self.setup.host(&reign.holder)) else { return };
        let promised = self.hosts[usize::from(holder)].node().is_some_and(Node::is_in_failsafe);
        if holder != host && (promised || self.has_non_expiring_lease()) {
            self.fault(Fault::HostDies(holder), trail);
        }
    }

    /// Somebody works on a host in a pause, and has waited until its agent knows of it.
    pub(crate) fn stopped_by_hand(&mut self, host: HostId, trail: &mut StepOutput) -> bool {
        let one = &self.hosts[usize::from(host)];
        let runs = one.awake() && one.postgres.process != Process::Down && !one.postgres.hangs();
        if !(self.paused && one.paused && runs) || one.order.is_some() {
            return false;
        }
        trail.possible.push(Event::Look(host));
        self.stop(host, trail).is_ok()
    }

    /// Starts it again, unless it has a fence by now, or doesn't lead any more.
    pub(crate) fn started_by_hand(&mut self, host: HostId, trail: &mut StepOutput) -> bool {
        let one = &self.hosts[usize::from(host)];
        // The host may have been started again meanwhile.
        let unfenced = matches!(one.guard, SimGuard::Idle | SimGuard::Armed { until: NEVER, .. });
        let reign = self.store.view.reign.as_ref();
        let leads =
            self.has_non_expiring_lease() && reign.is_some_and(|reign| reign.holder == *self.setup.name(host));
        let standby = one.postgres.data.as_ref().is_none_or(|data| data.signal);
        if !(self.paused && one.paused && unfenced && leads && one.awake()) || one.order.is_some() || standby
        {
            return false;
        }
        trail.possible.push(Event::Look(host));
        self.start_in_place(host, trail).is_ok()
    }
}
