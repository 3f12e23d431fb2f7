//! Lists the events that are enabled in a state, within the bounds of a model.

use super::event::{Event, Fault, HostId};
use super::host::{Agent, Host, Message, SimGuard};
use super::model_inquiries::timer_has_work;
use super::postgres::Process;
use super::state::World;
use primacy_core::store::WatchEvent;
use primacy_core::{Command, Epoch, Node, OpId, Span, Time};

pub use super::bounds::{ANY, Bounds, EventCounts};

/// Whether the event counts as a fault, as opposed to a normal step or a repair.
fn is_fault(event: &Event) -> bool {
    match event {
        Event::Stall(_) | Event::Lose(_) | Event::Fail(..) | Event::Unheard(..) | Event::ProbeFails(_) => {
            true
        }
        Event::Fault(fault) => !matches!(
            fault,
            Fault::AgentStarts(_)
                | Fault::AgentThaws(_)
                | Fault::HostStarts(_)
                | Fault::HostWakes(_)
                | Fault::Heal(..)
                | Fault::StoreUp
                | Fault::Paused
                | Fault::Resumed
                | Fault::ModeChanged(_)
        ),
        Event::Advance(_)
        | Event::AdvanceBut(_)
        | Event::Wake(_)
        | Event::Deliver(_)
        | Event::Expire(..)
        | Event::Perform(..)
        | Event::GuardFires(_)
        | Event::Probe(_)
        | Event::Replicate(_)
        | Event::Replayed(_)
        | Event::Contact(..)
        | Event::Commit(_)
        | Event::OrphansEnd(_)
        | Event::Operate(..) => false,
    }
}

fn within(spent: u8, bound: u8) -> bool {
    bound == ANY || spent < bound
}

impl World {
    /// Whether another fault is allowed, given its count, its own limit and the limit on all faults.
    fn allows(&self, spent: u8, bound: u8) -> bool {
        within(spent, bound) && self.allows_fault()
    }

    fn allows_fault(&self) -> bool {
        self.setup.bounds.faults.is_none_or(|bound| self.spent.faults < bound)
    }

    /// Lists the enabled events.
    ///
    /// Message loss is never listed: until the sender times out, a lost message is indistinguishable from a
    /// late one.
    pub fn events(&self) -> Vec<Event> {
        let mut events = Vec::new();
        if self.exceeds_epoch_bound() {
            return events;
        }
        if self.inquiry_events(self.allows_fault(), &mut events) {
            return events;
        }
        if self.setup.bounds.prompt && self.prompt_events(&mut events) {
            return events;
        }
        self.time_events(&mut events);
        self.delivery_events(&mut events);
        for host in (0..self.hosts.len() as HostId).filter(|host| !self.is_remote(*host)) {
            self.host_events(host, &mut events);
            self.fault_events(host, &mut events);
        }
        self.shared_events(&mut events);
        events
    }

    /// If store requests were just sent, lists the only events allowed next: a request is answered or stalls,
    /// or its sender fails. Returns whether there were any.
    fn prompt_events(&self, events: &mut Vec<Event>) -> bool {
        let requests = self
            .flights
            .iter()
            .filter(|envelope| !envelope.stalled && matches!(envelope.message, Message::Ask(..)));
        let mut any = false;
        for request in requests {
            any = true;
            events.push(Event::Deliver(request.id));
            if self.allows_fault() {
                events.push(Event::Stall(request.id));
            }
            self.fault_events(request.host, events);
        }
        any
    }

    /// Whether this state is past the model's highest epoch.
    pub(crate) fn exceeds_epoch_bound(&self) -> bool {
        self.epoch().0 > self.setup.bounds.epoch_max
            || self.record.promotions.keys().next_back().is_some_and(|e| e.0 > self.setup.bounds.epoch_max)
    }

    /// Lists clock ticks, unless an action is overdue: a guard's kill that has used up its budget, or a
    /// running agent's timer.
    fn time_events(&self, events: &mut Vec<Event>) {
        if (0..self.hosts.len() as HostId).any(|host| self.blocks_tick(host)) {
            return;
        }
        events.push(Event::Advance(1));
        let bounds = &self.setup.bounds;
        if bounds.drift_every > 0 && bounds.slips.is_none_or(|bound| self.spent.slips < bound) {
            let slow = (0u8..)
                .zip(&self.hosts)
                .filter(|(_, machine)| machine.clock.rests == 0 && machine.clock_affects_lease());
            events.extend(slow.map(|(host, _)| Event::AdvanceBut(host)));
        }
    }

    fn blocks_tick(&self, host: HostId) -> bool {
        let machine = &self.hosts[usize::from(host)];
        if !machine.awake() {
            return false;
        }
        let now = self.local(host);
        let budget = self.setup.configs[usize::from(host)].stop_budget;
        let kill = self.guard_acts_at(host).is_some_and(|at| now >= at + budget);
        kill || machine.postgres.orphans
            || machine.running().is_some_and(|node| self.agent_blocks_tick(machine, node, now))
    }

    /// Whether a running agent's timer or request timeout has reached the maximum delay.
    fn agent_blocks_tick(&self, machine: &Host, node: &Node, now: Time) -> bool {
        let late = Span(self.setup.bounds.late);
        let started = machine.waiting.iter().any(|(_, until)| now >= *until + late);
        let due = |node: &Node| node.deadline(now - late - Span(1)).is_some_and(|(at, _)| at + late <= now);
        started || (due(node) && timer_has_work(node, now))
    }

    fn delivery_events(&self, events: &mut Vec<Event>) {
        for envelope in &self.flights {
            let ready = match envelope.message {
                Message::Ask(..) => self.store.up,
                Message::Arm(..) => true,
                Message::Answer(..)
                | Message::News(_)
                | Message::Done(..)
                | Message::Guard(_)
                | Message::FailsafeRequest { .. }
                | Message::Pause(_)
                | Message::Grant(_) => self.hosts[usize::from(envelope.host)].listens(),
            };
            if ready {
                events.push(Event::Deliver(envelope.id));
            }
        }
    }

    fn host_events(&self, host: HostId, events: &mut Vec<Event>) {
        let machine = &self.hosts[usize::from(host)];
        let now = self.local(host);
        if self.guard_acts_at(host).is_some_and(|at| now >= at) && machine.awake() {
            events.push(Event::GuardFires(host));
        }
        if let Some(node) = machine.running() {
            let before = now - Span(self.setup.bounds.late) - Span(1);
            if node.deadline(before).is_some_and(|(at, _)| at <= now) {
                events.push(Event::Wake(host));
            }
            let expired =
                machine.waiting.iter().filter(|(op, until)| now >= *until && self.may_expire(host, *op));
            events.extend(expired.map(|(op, _)| Event::Expire(host, *op)));
        }
        if let Some((op, _)) = &machine.order {
            events.push(Event::Perform(host, *op));
            if self.allows(self.spent.fails, self.setup.bounds.fails) {
                events.extend([Event::Fail(host, *op), Event::Unheard(host, *op)]);
            }
        }
        if self.probed_inquiry(host).is_some() {
            events.push(Event::Probe(host));
            events.extend(self.allows_fault().then_some(Event::ProbeFails(host)));
        }
        if machine.postgres.orphans {
            events.push(Event::OrphansEnd(host));
        }
        if self.setup.bounds.replicate && self.streams(host).is_some() {
            events.push(Event::Replicate(host));
        }
        let commits = within(self.spent.commits, self.setup.bounds.commits);
        if commits && machine.awake() && machine.postgres.can_acknowledge() {
            events.push(Event::Commit(host));
        }
    }

    /// Whether a request may time out. Without message loss, only one that can no longer be answered does.
    pub(super) fn may_expire(&self, host: HostId, op: OpId) -> bool {
        let arrives = self.flights.iter().any(|envelope| match &envelope.message {
            Message::Ask(id, _) => envelope.host == host && *id == op && self.store.up,
            Message::Answer(id, _) => envelope.host == host && *id == op,
            Message::News(_)
            | Message::Done(..)
            | Message::Arm(..)
            | Message::Guard(_)
            | Message::FailsafeRequest { .. }
            | Message::Pause(_)
            | Message::Grant(_) => false,
        });
        self.setup.bounds.loss || !arrives
    }

    fn fault_events(&self, host: HostId, events: &mut Vec<Event>) {
        let (machine, bounds, spent) = (&self.hosts[usize::from(host)], &self.setup.bounds, &self.spent);
        let mut fault = |fault| events.push(Event::Fault(fault));
        match &machine.agent {
            Agent::Down if machine.awake() => fault(Fault::AgentStarts(host)),
            Agent::Up(_) if machine.awake() => {
                if self.allows(spent.agent_dies, bounds.agent_dies) {
                    fault(Fault::AgentDies(host));
                }
                if self.allows(spent.agent_freezes, bounds.agent_freezes) {
                    fault(Fault::AgentFreezes(host));
                }
            }
            Agent::Frozen(_) => fault(Fault::AgentThaws(host)),
            Agent::Up(_) | Agent::Down => {}
        }
        if machine.postgres.process != Process::Down && machine.awake() {
            if self.allows(spent.postgres_dies, bounds.postgres_dies) {
                fault(Fault::PostgresDies(host));
            }
            if self.allows(spent.guard_dies, bounds.guard_dies) && machine.guard != SimGuard::Dead {
                fault(Fault::GuardDies(host));
            }
            if self.allows(spent.promoted_by_hand, bounds.promoted_by_hand) {
                fault(Fault::PromotedByHand(host));
            }
        }
        if machine.up && self.allows(spent.host_dies, bounds.host_dies) {
            fault(Fault::HostDies(host));
        }
        if !machine.up {
            fault(Fault::HostStarts(host));
        }
    }

    fn shared_events(&self, events: &mut Vec<Event>) {
        let (bounds, spent) = (&self.setup.bounds, &self.spent);
        if !self.store.up {
            events.push(Event::Fault(Fault::StoreUp));
        } else if self.allows(spent.store_down, bounds.store_down) {
            events.push(Event::Fault(Fault::StoreDown));
        }
        if self.paused {
            events.push(Event::Fault(Fault::Resumed));
        } else if within(spent.pauses, bounds.pauses) {
            events.push(Event::Fault(Fault::Paused));
        }
        events.extend(self.cuts.iter().map(|(from, to)| Event::Fault(Fault::Heal(*from, *to))));
        let leader = self.store.view.leader.as_ref().is_some_and(|leader| leader.name.is_some());
        if bounds.leader_key_goes && leader && self.allows_fault() {
            events.push(Event::Fault(Fault::LeaderKeyGone));
        }
        if bounds.watch_breaks && self.allows_fault() {
            let broken = |host: HostId| {
                let mut watch_event = self.flights.iter().filter(|envelope| envelope.host == host);
                watch_event.any(|envelope| matches!(envelope.message, Message::News(WatchEvent::Interrupted)))
            };
            let hosts =
                (0u8..).zip(&self.hosts).filter(|(host, machine)| machine.node().is_some() && !broken(*host));
            events.extend(hosts.map(|(host, _)| Event::Fault(Fault::WatchBreaks(host))));
        }
        if let Some(remote) = self.setup.remote_site() {
            events.extend(
                within(spent.switchovers, bounds.switchovers)
                    .then_some(Event::Fault(Fault::ModeChanged(remote))),
            );
        } else if within(spent.switchovers, bounds.switchovers)
            && let Some(host) =
                (0u8..).zip(&self.hosts).find(|(_, machine)| machine.postgres.process == Process::Primary)
        {
            events.push(Event::Operate(host.0, Command::switchover(None)));
        }
        if within(spent.restarts, bounds.restarts) {
            let hosts = (0u8..).zip(&self.hosts).filter(|(_, machine)| machine.running().is_some());
            events.extend(hosts.map(|(host, _)| Event::Operate(host, Command::Restart)));
        }
        if within(spent.shutdowns, bounds.shutdowns) {
            let hosts = (0u8..).zip(&self.hosts).filter(|(_, machine)| machine.running().is_some());
            events.extend(hosts.map(|(host, _)| Event::Operate(host, Command::Shutdown)));
        }
    }

    /// Counts an event against the model's limits.
    pub fn count_event(&mut self, event: &Event) {
        let bounds = self.setup.bounds.clone();
        let count = |spent: &mut u8, bound: u8| {
            if bound != ANY {
                *spent += 1;
            }
        };
        let spent = &mut self.spent;
        if bounds.faults.is_some() && is_fault(event) {
            spent.faults += 1;
        }
        match event {
            Event::Fault(Fault::AgentDies(_) | Fault::AgentDiesAfterOrder(_)) => {
                count(&mut spent.agent_dies, bounds.agent_dies);
            }
            Event::Fault(Fault::AgentFreezes(_)) => count(&mut spent.agent_freezes, bounds.agent_freezes),
            Event::Fault(Fault::GuardDies(_)) => count(&mut spent.guard_dies, bounds.guard_dies),
            Event::Fault(Fault::PostgresDies(_)) => count(&mut spent.postgres_dies, bounds.postgres_dies),
            Event::Fault(Fault::HostDies(_)) => count(&mut spent.host_dies, bounds.host_dies),
            Event::Fault(Fault::StoreDown) => count(&mut spent.store_down, bounds.store_down),
            Event::Fault(Fault::PromotedByHand(_)) => {
                count(&mut spent.promoted_by_hand, bounds.promoted_by_hand);
            }
            Event::Fault(Fault::Paused) => count(&mut spent.pauses, bounds.pauses),
            Event::AdvanceBut(_) => spent.slips += u8::from(bounds.slips.is_some()),
            // The requests to promote or demote a cluster share the limit on switchovers.
            Event::Fault(Fault::ModeChanged(_)) => count(&mut spent.switchovers, bounds.switchovers),
            Event::Commit(_) => count(&mut spent.commits, bounds.commits),
            Event::Operate(_, Command::Restart) => count(&mut spent.restarts, bounds.restarts),
            Event::Operate(_, Command::Shutdown) => count(&mut spent.shutdowns, bounds.shutdowns),
            Event::Operate(..) => count(&mut spent.switchovers, bounds.switchovers),
            Event::Fail(..) | Event::Unheard(..) => count(&mut spent.fails, bounds.fails),
            _ => {}
        }
    }

    /// The highest epoch in the store.
    pub fn epoch(&self) -> Epoch {
        self.store.view.epoch()
    }
}
