//! The event queue of a seeded run. It assigns a random time to each event that a step enables.
use crate::plan::{BURST_SEEDS, PlanSettings};
use crate::rng::Rng;
use crate::world::World;
use crate::world::event::{Event, Fault, HostId};
use crate::world::host::{Agent, Message};
use crate::world::postgres::Postgres;
use primacy_core::OpId;
use primacy_core::instance::Op;
use primacy_core::store::{Record, Request, WatchEvent};

/// The entry of `wakes` for an agent with no timer queued.
const NO_TIMER: (u64, u64) = (u64::MAX, u64::MAX);

/// In an erratic run, the time after which an agent notices that a rollback of the store has broken its watch, in microseconds.
const RECONNECT_US: u64 = 700_000;

/// A period in which messages between agents, and to and from the store, take long.
#[derive(Clone, Copy)]
pub(crate) struct SlowPeriod {
    /// The sender or receiver of the slow messages; `None` for all hosts.
    pub host: Option<HostId>,
    /// The end, in microseconds.
    pub until: u64,
    /// The shortest and the longest delay, in microseconds.
    pub delay: (u64, u64),
}

/// Future events, ordered by their true time in microseconds.
#[derive(Clone)]
pub struct Schedule {
    rng: Rng,
    settings: PlanSettings,
    /// The next event is last. Most new events are due soon, so this is faster than a heap.
    queue: Vec<(u64, Event)>,
    /// For each agent, its next deadline and the (possibly later) time for which its timer is queued.
    wakes: Vec<(u64, u64)>,
    /// For each host, the arrival time of its last watch event. A watch delivers in order.
    watch_arrivals: Vec<u64>,
    /// For each host, the arrival times of the last messages to and from its guard. Their socket delivers in
    /// order.
    guard_arrivals: Vec<[u64; 2]>,
    /// For each host, the start and end of its store blackout: towards the store, and from the store.
    blackouts: Vec<[(u64, u64); 2]>,
    /// Set when the fault phase ends. From then on no message is lost, no timer is late and no operation is
    /// slow.
    pub calm: bool,
    pub(crate) slow: Option<SlowPeriod>,
    /// Whether writes other than plain heartbeats are often late, and probes of the leader often fail without a reason.
    pub(crate) is_erratic: bool,
}

impl Schedule {
    /// Creates an empty queue.
    pub fn new(seed: u64, settings: PlanSettings, hosts: usize) -> Schedule {
        Schedule {
            rng: Rng::new(seed),
            settings,
            queue: Vec::new(),
            wakes: vec![NO_TIMER; hosts],
            watch_arrivals: vec![0; hosts],
            guard_arrivals: vec![[0; 2]; hosts],
            blackouts: vec![[(0, 0); 2]; hosts],
            calm: false,
            slow: None,
            is_erratic: BURST_SEEDS.contains(&seed),
        }
    }

    /// The arrival time of the last watch event queued so far, in microseconds.
    pub(crate) fn last_watch_delivery(&self) -> u64 {
        self.watch_arrivals.iter().copied().max().unwrap_or(0)
    }

    /// The time of the next event, in microseconds.
    pub(crate) fn next_at(&self) -> Option<u64> {
        self.queue.last().map(|(at, _)| *at)
    }

    /// Removes the next event. Returns `None` if the queue is empty or the event is a timer that was since
    /// moved.
    pub fn pop(&mut self) -> Option<(u64, Event)> {
        let (at, event) = self.queue.pop()?;
        if let Event::Wake(host) = event {
            let wake = &mut self.wakes[usize::from(host)];
            if wake.1 != at {
                return None;
            }
            *wake = NO_TIMER;
        }
        Some((at, event))
    }

    /// Queues an event for the time `at`, in microseconds. Events with equal times keep their order.
    pub fn at(&mut self, at: u64, event: Event) {
        let index = self.queue.iter().rposition(|(other, _)| *other > at).map_or(0, |later| later + 1);
        self.queue.insert(index, (at, event));
    }

    /// Removes this event wherever it is queued.
    pub(crate) fn cancel(&mut self, event: &Event) {
        self.queue.retain(|(_, other)| other != event);
    }

    /// Whether an event is queued for exactly this time, in microseconds.
    pub(crate) fn has_event_at(&self, at: u64) -> bool {
        self.queue.iter().any(|(other, _)| *other == at)
    }

    /// Queues an event that a step has enabled, at a random time that suits its kind.
    pub fn draw(&mut self, world: &World, event: Event) {
        let now = world.now;
        match event {
            Event::Wake(host) => self.schedule_timer(world, host),
            Event::Deliver(id) => self.schedule_delivery(world, id),
            Event::Expire(host, op) => {
                let machine = &world.hosts[usize::from(host)];
                if let Some((_, until)) = machine.waiting.iter().find(|(id, _)| *id == op) {
                    // Fire up to 2 ms late, so that an agent that was frozen past the timeout may see the
                    // response first.
                    let late = self.rng.between(0, 2_000);
                    self.at(machine.clock.when(*until).max(now) + late, Event::Expire(host, op));
                }
            }
            Event::Perform(host, op) => self.schedule_operation(world, host, op),
            Event::GuardFires(host) => {
                let machine = &world.hosts[usize::from(host)];
                if let Some(until) = world.guard_acts_at(host) {
                    let budget = world.setup.configs[usize::from(host)].stop_budget.0;
                    let late = self.rng.between(0, budget * 9 / 10);
                    self.at((machine.clock.when(until) + late).max(now), Event::GuardFires(host));
                }
            }
            Event::Probe(host) => {
                let at = now + self.rng.between(1_000, 50_000);
                self.at(at, Event::Probe(host));
            }
            Event::Replicate(host) => {
                let at = now + self.delay();
                self.at(at, Event::Replicate(host));
            }
            Event::Replayed(host) => {
                let long = self.rng.permille(200) && !self.calm;
                let max = if long { 400_000 * self.settings.slowness } else { 200_000 };
                let at = now + self.rng.between(1_000, max);
                self.at(at, Event::Replayed(host));
            }
            Event::OrphansEnd(host) => {
                let at = now + self.rng.between(0, 200_000);
                self.at(at, Event::OrphansEnd(host));
            }
            // Commits are scheduled periodically by the run.
            Event::Commit(_) => {}
            Event::Advance(_)
            | Event::AdvanceBut(_)
            | Event::Lose(_)
            | Event::Stall(_)
            | Event::Contact(..)
            | Event::Fail(..)
            | Event::ProbeFails(_)
            | Event::Unheard(..) => {}
            Event::Fault(Fault::StoreRebuilt) => {
                let at = now + self.rng.between(3_000_000, 30_000_000);
                self.at(at, event);
            }
            Event::Fault(Fault::PostgresDiesAgain(_)) => {
                let at = now + self.rng.between(10_000, 3_000_000);
                self.at(at, event);
            }
            Event::Fault(_) | Event::Operate(..) => self.at(now, event),
        }
    }

    fn delay(&mut self) -> u64 {
        let long = self.rng.permille(100) && !self.calm;
        let max = if self.calm { 2_000.min(self.settings.delay_us) } else { self.settings.delay_us };
        self.rng.between(200, if long { max.max(300) } else { (max / 4).max(300) })
    }

    /// The delay of a message between `host` and the store or another agent.
    fn message_delay(&mut self, host: HostId, now: u64) -> u64 {
        match self.slow.filter(|period| now < period.until && period.host.is_none_or(|slow| slow == host)) {
            Some(SlowPeriod { delay: (shortest, longest), .. }) => self.rng.between(shortest, longest),
            None => self.delay(),
        }
    }

    /// An additional delay, during which other faults can meet a rare write or its response.
    fn erratic_delay(&mut self, message: &Message) -> u64 {
        let (chance, longest) = match message {
            _ if self.calm || !self.is_erratic => return 0,
            Message::Ask(_, Request::Transact(txn)) if !matches!(txn.put[..], [Record::Heartbeat(_)]) => {
                (300, 3_000_000)
            }
            _ => (100, 400_000),
        };
        if self.rng.permille(chance) { self.rng.between(0, longest) / self.rng.between(1, 10) } else { 0 }
    }

    fn schedule_timer(&mut self, world: &World, host: HostId) {
        let machine = &world.hosts[usize::from(host)];
        let Agent::Up(node) = &machine.agent else { return };
        let Some((deadline, _)) = node.deadline(world.local(host)) else { return };
        let due = machine.clock.when(deadline).max(world.now + 1);
        if self.wakes[usize::from(host)].0 <= due {
            return;
        }
        let at = due + self.lateness();
        self.wakes[usize::from(host)] = (due, at);
        self.at(at, Event::Wake(host));
    }

    /// The maximum delay of an agent's timer, in microseconds.
    pub(crate) fn max_lateness(&self) -> u64 {
        100 + self.settings.late_ms * 1_000
    }

    /// Decides at random whether a call from the driver to PostgreSQL or the guard hangs.
    pub fn hangs(&mut self) -> bool {
        !self.calm && self.rng.permille(self.settings.failing_permille / 10)
    }

    /// A random delay for an agent's timer, in microseconds.
    pub fn lateness(&mut self) -> u64 {
        let late = if self.calm || !self.rng.permille(50) { 0 } else { self.settings.late_ms * 1_000 };
        self.rng.between(0, 100 + late)
    }

    fn schedule_delivery(&mut self, world: &World, id: u32) {
        let Some(envelope) = world.flights.iter().rev().find(|envelope| envelope.id == id) else { return };
        let (host, now) = (usize::from(envelope.host), world.now);
        match envelope.message {
            Message::Ask(..) | Message::Answer(..) => {
                self.maybe_start_blackout(host, now, &envelope.message);
                let direction = usize::from(matches!(envelope.message, Message::Answer(..)));
                let silent = self.store_blackout(envelope.host, now)[direction];
                if !self.calm && (silent || self.rng.permille(self.settings.loss_permille)) {
                    // Half of the lost messages arrive after all, usually after their timeout.
                    let lost = self.rng.permille(500);
                    let at = now + self.rng.between(1_000, 8_000_000);
                    return self.at(at, if lost { Event::Lose(id) } else { Event::Deliver(id) });
                }
                let at = now + self.message_delay(envelope.host, now) + self.erratic_delay(&envelope.message);
                self.at(at, Event::Deliver(id));
            }
            Message::News(_) | Message::Pause(_) => {
                // A watch is a TCP stream: a blackout delays its events but loses none.
                let heard = if self.calm { 0 } else { self.blackouts[host][1].1 };
                let reconnects = self.is_erratic && !self.calm && world.record.forgotten.is_some();
                let is_notice = matches!(envelope.message, Message::News(WatchEvent::Interrupted));
                let heard = heard.max(if reconnects && is_notice { now + RECONNECT_US } else { 0 });
                let at =
                    (now + self.message_delay(envelope.host, now)).max(self.watch_arrivals[host]).max(heard);
                self.watch_arrivals[host] = at;
                self.at(at, Event::Deliver(id));
            }
            Message::FailsafeRequest { .. } | Message::Grant(_) => {
                let lost = !self.calm && self.rng.permille(self.settings.loss_permille);
                let late = if lost {
                    self.rng.between(1_000, 8_000_000)
                } else {
                    self.message_delay(envelope.host, now)
                };
                self.at(now + late, Event::Deliver(id));
            }
            Message::Arm(..) | Message::Guard(_) => {
                let last = &mut self.guard_arrivals[host]
                    [usize::from(matches!(envelope.message, Message::Guard(_)))];
                *last = (now + self.rng.between(50, 1_000)).max(*last);
                let at = *last;
                self.at(at, Event::Deliver(id));
            }
            Message::Done(..) => {
                let at = now + self.rng.between(50, 1_000);
                self.at(at, Event::Deliver(id));
            }
        }
    }

    /// Whether messages are blocked at time `now`: from this host to the store, and from the store to this
    /// host.
    pub(crate) fn store_blackout(&self, host: HostId, now: u64) -> [bool; 2] {
        self.blackouts[usize::from(host)].map(|(from, until)| !self.calm && (from..until).contains(&now))
    }

    /// May start a store blackout with this message, so that any message can be a node's last for a while.
    /// The message itself may still pass. A blackout is more likely where it does most harm: with a lease
    /// request, or right after another blackout.
    fn maybe_start_blackout(&mut self, host: usize, now: u64, message: &Message) {
        let ttl = self.settings.ttl_ms * 1_000;
        let last_end = self.blackouts[host].iter().map(|(_, until)| *until).max().unwrap_or(0);
        let likelier = now < last_end + ttl / 10 || requests_lease(message);
        let chance = self.settings.silence_permille * if likelier { 8 } else { 1 };
        if self.calm || now < last_end || !self.rng.permille(chance) {
            return;
        }
        for direction in 0..2 {
            let from = now + self.rng.between(0, 1);
            let lasts = if self.rng.permille(300) { 0 } else { self.rng.between(ttl / 10, 2 * ttl) };
            self.blackouts[host][direction] = (from, from + lasts);
        }
    }

    fn schedule_operation(&mut self, world: &World, host: HostId, op: OpId) {
        let machine = &world.hosts[usize::from(host)];
        let Some((_, operation)) = &machine.order else { return };
        let (low, high) = duration(&operation.op);
        let slowness = if self.calm { 10 } else { self.settings.slowness };
        let takes = self.rng.between(low, high) * slowness / 10;
        let takes = takes + self.extra_duration(&machine.postgres, &operation.op);
        // Without SQL, closing the WAL sources takes a restart.
        let restarts = operation.op == Op::CloseSources && !world.has_sql(host);
        let done = world.now + takes + if restarts { self.rng.between(100_000, 3_000_000) } else { 0 };
        let until = machine.clock.when(operation.until).max(world.now + 1);
        let fails = self.fails();
        if done >= until {
            self.at(until, Event::Fail(host, op));
        } else if fails {
            let takes_effect = self.rng.permille(500);
            self.at(done, if takes_effect { Event::Unheard(host, op) } else { Event::Fail(host, op) });
        } else {
            self.at(done, Event::Perform(host, op));
        }
    }

    /// Extra time for an operation in microseconds: on slow storage, or for a promotion with a replay
    /// backlog.
    fn extra_duration(&mut self, postgres: &Postgres, op: &Op) -> u64 {
        let slow = postgres.slow && !matches!(op, Op::Probe | Op::Kill);
        let backlog = postgres.paused && *op == Op::Promote;
        let max = if slow || backlog { 15_000_000 } else { return 0 };
        self.rng.between(0, max)
    }

    /// Decides at random whether a PostgreSQL operation or probe fails.
    pub fn fails(&mut self) -> bool {
        !self.calm && self.rng.permille(self.settings.failing_permille)
    }

    /// The run's main random number generator.
    pub fn rng(&mut self) -> &mut Rng {
        &mut self.rng
    }
}

fn requests_lease(message: &Message) -> bool {
    let Message::Ask(_, Request::Transact(txn)) = message else { return false };
    txn.put.iter().any(|record| matches!(record, Record::Lease(_)))
}

/// The minimum and maximum simulated duration of an operation, in microseconds. The minimum is the time
/// measured on a small real instance.
fn duration(op: &Op) -> (u64, u64) {
    match op {
        Op::Probe => (1_000, 20_000),
        Op::Initdb => (800_000, 2_000_000),
        Op::Clone(_) => (500_000, 5_000_000),
        Op::Rewind(_) => (200_000, 2_000_000),
        // A quarantine can be slow, because the agent first measures the data directory and the WAL that
        // would be lost with it.
        Op::Quarantine => (1_000, 9_500_000),
        Op::StartStandby => (100_000, 500_000),
        Op::StartInPlace => (200_000, 900_000),
        Op::Follow(_) => (5_000, 50_000),
        Op::CloseSources => (100_000, 200_000),
        Op::Promote => (50_000, 200_000),
        Op::FinishPromotion => (1_000, 30_000),
        Op::Require(_) => (5_000, 60_000),
        Op::Checkpoint => (10_000, 300_000),
        Op::Stop => (50_000, 400_000),
        Op::Kill => (5_000, 30_000),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan;
    use crate::world::StepOutput;
    use crate::world::enumerate::Bounds;
    use crate::world::layout::Layout;
    use crate::world::{Setup, World};
    use primacy_core::{Config, Span};
    use std::sync::Arc;

    /// Sends two reads while every message starts a blackout, and returns the arrival time of the second.
    fn second_read(seed: u64) -> (Schedule, Option<u64>) {
        let settings = plan::PlanSettings {
            silence_permille: 1_000,
            loss_permille: 0,
            ..plan::from_seed(0, 15_000).settings
        };
        let mut schedule = Schedule::new(seed, settings, 1);
        let configs = vec![Arc::new(Config::new("a".into(), Span::secs(5)))];
        let setup = Setup {
            configs,
            layout: Layout::FLAT,
            instant: false,
            outside: false,
            bounds: Bounds::default(),
        };
        let mut world = World::new(Arc::new(setup));
        for id in 0..2 {
            world.now += 1_000;
            world.send(0, Message::Ask(OpId(1 + id), Request::Read), &mut StepOutput::default());
            schedule.draw(&world, Event::Deliver(id));
        }
        let mut events = std::iter::from_fn(|| schedule.pop());
        let arrives = events.find(|(_, event)| *event == Event::Deliver(1)).map(|(at, _)| at);
        (schedule, arrives)
    }

    #[test]
    fn blackout_delays_or_drops_messages() {
        let (mut silent, mut heard) = (0, 0);
        for seed in 0..200 {
            let (schedule, arrives) = second_read(seed);
            let prompt = arrives.is_some_and(|at| at <= 2_000 + schedule.settings.delay_us.max(300));
            let (from, until) = schedule.blackouts[0][0];
            if from <= 2_000 && 2_000 < until {
                silent += 1;
                assert!(arrives.is_none_or(|at| at >= 3_000), "seed {seed}: {arrives:?}");
            } else {
                heard += 1;
                assert!(prompt, "seed {seed}: {arrives:?}");
            }
        }
        assert!(silent > 50 && heard > 20, "{silent} runs with a blackout, {heard} without");
    }
}
