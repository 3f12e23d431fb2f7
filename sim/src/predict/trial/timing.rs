//! Assigns times to the events that a step enables.

use super::queue::Step;
use super::state::Trial;
use crate::world::event::{Event, HostId, MessageId};
use crate::world::host::{Agent, Message};
use crate::world::postgres::Process;
use primacy_core::instance::Op;
use primacy_core::{OpId, Time};

/// The limits of a delay within a host, in microseconds.
const LOCAL_US: (u64, u64) = (100, 1_000);

/// The limits of the time for probing PostgreSQL or killing it, in microseconds.
pub(super) const BRIEF_US: (u64, u64) = (2_000, 10_000);

/// The limits of the time for creating or repairing a data directory, in microseconds. No client waits for that.
const COPY_US: (u64, u64) = (200_000, 1_000_000);

/// The round trips of a request to another agent: one for TCP and one for HTTP.
pub(super) const REQUEST_ROUND_TRIPS: u64 = 2;

impl Trial {
    pub(super) fn draw(&mut self, (min, max): (u64, u64)) -> u64 {
        self.rng.between(min, max)
    }

    pub(super) fn schedule(&mut self, event: Event) {
        let delay = match event {
            Event::Wake(host) => return self.schedule_timer(host),
            Event::Deliver(id) => return self.schedule_message(id),
            Event::Perform(host, op) => return self.schedule_operation(host, op),
            Event::GuardFires(host) => {
                let machine = &self.run.world.hosts[usize::from(host)];
                let Some(until) = self.run.world.guard_acts_at(host) else { return };
                machine.clock.when(until).saturating_sub(self.now()) + self.draw(BRIEF_US)
            }
            Event::Probe(_) | Event::Replayed(_) | Event::OrphansEnd(_) => self.draw(BRIEF_US),
            Event::Fault(_) | Event::Operate(..) => 0,
            // The workload and replication are continuous, and the etcd client has its own timeout.
            _ => return,
        };
        self.after(delay, Step::World(event));
    }

    pub(super) fn is_guard_due(&self, host: HostId) -> bool {
        let world = &self.run.world;
        world.guard_acts_at(host).is_some_and(|at| world.local(host) >= at)
    }

    fn schedule_timer(&mut self, host: HostId) {
        let (world, now) = (&self.run.world, self.now());
        let machine = &world.hosts[usize::from(host)];
        let Agent::Up(node) = &machine.agent else { return };
        let Some((deadline, _)) = node.deadline(world.local(host)) else { return };
        // The agent's timers have a resolution of a millisecond.
        let at = machine.clock.when(deadline).max(now + 1).div_ceil(1_000).saturating_mul(1_000);
        if self.host(host).wake_at.is_none_or(|queued| at < queued) {
            self.host(host).wake_at = Some(at);
            self.queue.push(at, Step::Wake(host));
        }
    }

    pub(super) fn wake(&mut self, host: HostId) {
        let now = self.now();
        if self.host(host).wake_at.take_if(|at| *at == now).is_some() {
            self.apply(&Event::Wake(host));
        }
    }

    fn schedule_message(&mut self, id: MessageId) {
        let Some(at) = self.run.world.flights.iter().rposition(|envelope| envelope.id == id) else { return };
        let (host, now, local) = (self.run.world.flights[at].host, self.now(), self.draw(LOCAL_US));
        let dead_walsenders = self.dead_walsenders(host);
        let delay = match &mut self.run.world.flights[at].message {
            Message::Ask(op, request) => {
                let (op, writes) = (*op, *request != primacy_core::store::Request::Read);
                return self.send_request(host, id, op, writes);
            }
            Message::Answer(..) => return self.send_from_etcd(host, id, false),
            Message::News(_) | Message::Pause(_) => return self.send_from_etcd(host, id, true),
            Message::FailsafeRequest { by, .. } => {
                let by = *by;
                self.rtt(by, host) * REQUEST_ROUND_TRIPS - self.rtt(by, host) / 2
            }
            Message::Grant(grant) => {
                let member = grant.member.clone();
                self.run.world.setup.host(&member).map_or(0, |member| self.rtt(member, host) / 2)
            }
            // The guard's socket delivers in order.
            Message::Arm(..) | Message::Guard(_) => {
                let last = &mut self.host(host).guard_at;
                *last = (now + local).max(*last);
                let at = *last;
                return self.queue.push(at, Step::World(Event::Deliver(id)));
            }
            Message::Done(_, result) => {
                super::wal::add_followers(&mut result.found.instance, dead_walsenders);
                0
            }
        };
        self.after(delay + local, Step::World(Event::Deliver(id)));
    }

    fn schedule_operation(&mut self, host: HostId, id: OpId) {
        let (now, local) = (self.now(), self.run.world.local(host));
        let machine = self.run.world.host(host);
        let Some((_, operation)) = &mut machine.order else { return };
        // The world checks this deadline when the operation ends, but it applies to the start.
        if local < operation.start_by {
            operation.start_by = Time(u64::MAX);
        }
        let (op, timeout) = (operation.op.clone(), machine.clock.when(operation.until).saturating_sub(now));
        self.host(host).operated_at = now;
        let node = self.run.world.hosts[usize::from(host)].node();
        if op == Op::Checkpoint && node.is_some_and(|node| node.is_primary(local)) {
            self.has_switched_segment = true;
        }
        let takes = self.duration(host, &op);
        let event = if takes < timeout { Event::Perform(host, id) } else { Event::Fail(host, id) };
        self.after(takes.min(timeout).max(1), Step::World(event));
    }

    fn duration(&mut self, host: HostId, op: &Op) -> u64 {
        let durations = &self.durations;
        let is_primary = self.run.world.hosts[usize::from(host)].postgres.process == Process::Primary;
        let (interval, network) = match op {
            Op::Probe | Op::Kill | Op::Quarantine => return self.draw(BRIEF_US),
            Op::Initdb | Op::Clone(_) | Op::Rewind(_) => return self.draw(COPY_US),
            Op::StartStandby => (durations.start, 0),
            Op::StartInPlace => (durations.crash_recovery, 0),
            Op::Follow(_) | Op::FinishPromotion | Op::Require(_) => (durations.reload, 0),
            Op::CloseSources => (durations.stop_replication, 0),
            Op::Promote => (durations.promote, 0),
            Op::Checkpoint => (durations.checkpoint, 0),
            // A primary waits until its standbys have confirmed the shutdown checkpoint.
            Op::Stop => (durations.shutdown, if is_primary { self.longest_rtt(host) } else { 0 }),
        };
        interval.draw(&mut self.rng) + network
    }
}
