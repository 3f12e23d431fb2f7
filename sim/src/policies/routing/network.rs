//! A proxy's requests to the agents and the store, over links with their own faults.

use crate::rng::Rng;
use crate::world::World;
use crate::world::event::{HostId, Site};
use crate::world::host::Clock;
use primacy_core::policy::routing::{Answer, LONGEST_WAIT, Offer};
use primacy_core::store::LeaseRecord;
use primacy_core::{Incarnation, Time};
use std::sync::Arc;

/// The true time after which a request counts as lost, in microseconds. Its answer may still arrive.
pub(super) const TIMEOUT_US: u64 = 3_000_000;

/// The longest true time for which a slow link delays a message, in microseconds.
pub(super) const DELAY_US: u64 = 4_000_000;

/// The true time between two reads of the store, in microseconds.
pub(super) const REREAD_US: u64 = 5_000_000;

/// A message for the proxy, with the time on its clock at which it sent the request.
#[derive(Clone, Debug)]
pub(super) enum Message {
    Answer(HostId, Answer, Time),
    Lease(Arc<LeaseRecord>, Time),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Quality {
    #[default]
    Good,
    /// Messages take up to this many microseconds, and may overtake each other.
    Slow(u64),
    /// Messages are lost, and a watch stalls.
    Down,
}

#[derive(Clone, Debug, Default)]
struct Link {
    quality: Quality,
    /// The true time of the last fault.
    faulty_at: u64,
    /// The true time of the next request.
    next_request: u64,
    request: Option<Request>,
    seen: Option<Offer>,
}

#[derive(Clone, Copy, Debug)]
struct Request {
    asked: Time,
    arrives: u64,
    /// The true time of its arrival, and afterwards that of the latest answer.
    due: u64,
    /// The time of arrival on the member's clock, and the agent that has the request.
    received: Option<(Time, Incarnation)>,
}

#[derive(Clone, Debug)]
pub(super) struct Network {
    pub(super) clock: Clock,
    /// The host whose partitions the proxy shares, if any.
    beside: Option<HostId>,
    agents: Vec<Link>,
    /// `None` if the proxy follows the agents alone.
    store: Option<Link>,
    /// The last record that the watch has sent, and the time of the read from which it began.
    watched: Option<(Arc<LeaseRecord>, Time)>,
    in_flight: Vec<(u64, Message)>,
    next_fault: u64,
    rng: Rng,
}

impl Network {
    pub(super) fn new(seed: u64) -> Network {
        let mut rng = Rng::new(seed.rotate_left(38));
        let ppm = rng.between(0, 2).cast_signed() * 1_000 - 1_000;
        Network {
            clock: Clock { offset: rng.between(0, 1 << 40).cast_signed(), ppm, rests: 0 },
            beside: HostId::try_from(rng.between(0, 3)).ok().filter(|host| *host < 3),
            agents: Vec::new(),
            store: rng.permille(800).then(Link::default),
            watched: None,
            in_flight: Vec::new(),
            next_fault: 0,
            rng,
        }
    }

    /// The true time of the last fault between the proxy and the agent on `host`.
    pub(super) fn agent_faulty_at(&self, host: HostId) -> u64 {
        self.agents[usize::from(host)].faulty_at
    }

    /// The true time of the last fault between the proxy and the store, if it uses one.
    pub(super) fn store_faulty_at(&self) -> u64 {
        self.store.as_ref().map_or(0, |link| link.faulty_at)
    }

    /// Advances all requests to the world's time, and adds the messages that have arrived to `arrived`.
    pub(super) fn advance(&mut self, world: &World, arrived: &mut Vec<Message>) {
        if self.agents.is_empty() {
            self.agents.resize_with(world.hosts.len(), Link::default);
        }
        if world.now >= self.next_fault {
            self.draw_faults(world.now);
        }
        self.follow_store(world);
        (0..).take(world.hosts.len()).for_each(|host| self.ask_agent(world, host));
        if self.in_flight.iter().any(|(at, _)| *at <= world.now) {
            arrived.extend(
                self.in_flight.extract_if(.., |(at, _)| *at <= world.now).map(|(_, message)| message),
            );
        }
    }

    /// The next true time at which a message is sent or arrives unless the cluster changes.
    pub(super) fn due(&self, world: &World) -> u64 {
        let mut due = self.in_flight.iter().fold(self.next_fault, |due, (at, _)| due.min(*at));
        let mut consider = |at: u64| due = if at > world.now { due.min(at) } else { due };
        self.store.iter().for_each(|link| consider(link.next_request));
        for link in &self.agents {
            consider(link.next_request.max(world.now + 1));
            link.request.iter().for_each(|request| consider(request.due));
        }
        due
    }

    fn draw_faults(&mut self, now: u64) {
        let is_calm = self.rng.permille(400);
        self.next_fault = now + self.rng.between(1_000_000, 20_000_000);
        for link in self.agents.iter_mut().chain(&mut self.store) {
            link.quality = match self.rng.between(0, 3) {
                _ if is_calm => Quality::Good,
                0 => Quality::Good,
                1 => Quality::Slow(500_000),
                2 => Quality::Slow(DELAY_US),
                _ => Quality::Down,
            };
        }
    }

    fn is_cut(&self, world: &World, site: Site) -> bool {
        let is_cut = |here| world.cuts.contains(&(here, site)) || world.cuts.contains(&(site, here));
        !world.cuts.is_empty() && self.beside.map(Site::Host).is_some_and(is_cut)
    }

    fn follow_store(&mut self, world: &World) {
        let is_cut = !world.store.up || self.is_cut(world, Site::Store);
        let Some(link) = &mut self.store else { return };
        let quality = link.quality_now(is_cut, world.now);
        if quality == Quality::Down {
            self.watched = None;
            return;
        }
        let Some(record) = world.store.view.lease.as_ref().map(|record| &record.value) else { return };
        let asked = match &self.watched {
            _ if world.now >= link.next_request => {
                link.next_request = world.now + REREAD_US;
                self.clock.at(world.now)
            }
            Some((sent, asked)) if !Arc::ptr_eq(sent, record) => *asked,
            _ => return,
        };
        self.watched = Some((Arc::clone(record), asked));
        let message = Message::Lease(Arc::clone(record), asked);
        self.in_flight.push((world.now + quality.delay(&mut self.rng), message));
    }

    fn ask_agent(&mut self, world: &World, host: HostId) {
        let (now, machine) = (world.now, &world.hosts[usize::from(host)]);
        let is_cut = machine.running().is_none() || self.is_cut(world, Site::Host(host));
        let link = &mut self.agents[usize::from(host)];
        let quality = link.quality_now(is_cut, now);
        if now >= link.next_request {
            link.seen.take_if(|_| link.request.is_some());
            let arrives = now + quality.delay(&mut self.rng);
            link.request = Some(Request { asked: self.clock.at(now), arrives, due: arrives, received: None });
            link.next_request = now + TIMEOUT_US;
        }
        let Some(request) = link.request.as_mut().filter(|request| request.arrives <= now) else { return };
        let Some(node) = machine.running().filter(|_| quality != Quality::Down) else { return };
        let local = world.local(host);
        let (received, agent) = *request.received.get_or_insert_with(|| {
            request.due = machine.clock.when(local + LONGEST_WAIT);
            (local, machine.boot)
        });
        let offer = node.offer(local);
        let is_due = link.seen != Some(offer.without_positions()) || local >= received + LONGEST_WAIT;
        if agent != machine.boot {
            // The request was lost with the previous agent, which may have been replaced within one step.
            link.faulty_at = now;
        } else if is_due {
            let arrives = now + quality.delay(&mut self.rng);
            let answer = Message::Answer(host, Answer::new(offer, received, local), request.asked);
            self.in_flight.push((arrives, answer));
            (link.request, link.seen) = (None, Some(offer.without_positions()));
            link.next_request = link.next_request.min(arrives);
        }
    }
}

impl Link {
    fn quality_now(&mut self, is_cut: bool, now: u64) -> Quality {
        let quality = if is_cut { Quality::Down } else { self.quality };
        if quality != Quality::Good {
            self.faulty_at = now;
        }
        quality
    }
}

impl Quality {
    fn delay(self, rng: &mut Rng) -> u64 {
        if let Quality::Slow(longest) = self { rng.between(0, longest) } else { 0 }
    }
}
