//! Checks [`primacy_core::policy::routing`] with a proxy that follows the simulated cluster.
//!
//! Invariant I38: no session is routed to a deposed primary, and its sessions are cut once the proxy has seen a later epoch. A
//! route never outlasts the time until which the primary's agent has admitted clients, even if no failover happens to follow.
//!
//! Invariant I39: sessions on the leader's server are never cut, and a primary whose agent the proxy reaches gets new sessions,
//! with or without the store.
//!
//! The faults are those of the world, and in addition the proxy's own: slow and lost messages, stalled watches, a clock that
//! runs at another rate, and restarts.

mod network;

use self::network::{DELAY_US, Message, Network, REREAD_US, TIMEOUT_US};
use crate::invariants::Violation;
use crate::rng::Rng;
use crate::world::World;
use crate::world::event::HostId;
use crate::world::postgres::Process;
use primacy_core::instance::Op;
use primacy_core::pause::NEVER;
use primacy_core::policy::routing::{FORGET_AFTER, LONGEST_CONFIRMATION, Offer, ReadOnly, Router, Routes};
use primacy_core::{Epoch, Revision, Span, Time};

/// The largest error of a clock's rate that the router allows for, in parts per million.
const RATE_PPM: u64 = 1_000;

/// How much earlier than its agent the proxy may stop regarding a member as primary.
const MARGIN: Span = Span::millis(20);

/// How long connections may be held without a visible reason, in microseconds. Under the driver, a node knows that it is stopping
/// its server before the world has received that operation.
const HOLD_US: u64 = 100_000;

/// The error of converting a time between two clocks, in microseconds.
const ROUNDING_US: u64 = 3;

#[derive(Clone, Debug)]
pub(super) struct Check {
    network: Network,
    router: Router,
    routes: Routes,
    /// When `routes` must be computed again, on the proxy's clock.
    deadline: Option<Time>,
    /// The highest epoch in any message that the proxy has received.
    seen: Epoch,
    /// The host and epoch of the last primary that got sessions.
    serving: Option<(HostId, Epoch)>,
    /// The epoch and the true time at which connections began to be held without a visible reason.
    held_since: Option<(Epoch, u64)>,
    /// The true times of the proxy's start and of its next restart.
    life: (u64, u64),
    /// The store's revision at the last step, and whether it has ever gone back.
    revision: Revision,
    rolled_back: bool,
    /// The last true time at which a member held a lease that the store did not show, or no member was primary.
    ambiguous_at: u64,
    /// The last true time at which the proxy received a release of the current epoch.
    released_at: u64,
    /// The last true time at which the store's quorum record permitted no early failover.
    asynchronous_at: u64,
    /// For each host, the latest true time until which an answer that the proxy has received admits clients.
    admitted_until: Vec<u64>,
    /// The true time of the next change of the proxy or its network.
    due: u64,
    /// An empty buffer, reused to avoid allocations.
    arrived: Vec<Message>,
    rng: Rng,
}

impl Check {
    pub(super) fn new(seed: u64) -> Check {
        Check {
            network: Network::new(seed),
            router: Router::default(),
            routes: Routes::default(),
            deadline: None,
            seen: Epoch(0),
            serving: None,
            held_since: None,
            life: (0, 0),
            revision: Revision(0),
            rolled_back: false,
            ambiguous_at: 0,
            released_at: 0,
            asynchronous_at: 0,
            admitted_until: Vec::new(),
            due: 0,
            arrived: Vec::new(),
            rng: Rng::new(seed.rotate_left(39)),
        }
    }

    /// Whether the proxy must run at the true time `now` although no agent has changed.
    pub(super) fn is_due(&self, now: u64) -> bool {
        now >= self.due
    }

    #[inline(never)]
    pub(super) fn advance(&mut self, world: &World) -> Result<(), Violation> {
        if world.hosts.iter().any(|host| host.clock.ppm.unsigned_abs() > RATE_PPM) {
            self.due = u64::MAX;
            return Ok(());
        }
        let violated = |id| move |description| Violation { id, what: format!("routing: {description}") };
        if self.run_proxy(world) {
            self.check_admitted(world).map_err(violated("I38"))?;
        }
        let mut is_writable = false;
        for host in (0..).take(world.hosts.len()) {
            let Some(epoch) = writable_epoch(world, host) else { continue };
            is_writable = true;
            self.check_deposed(world, host, epoch).map_err(violated("I38"))?;
            self.check_served(world, host, epoch).map_err(violated("I39"))?;
        }
        self.held_since.take_if(|_| !is_writable);
        let deadline = self.deadline.map_or(u64::MAX, |deadline| self.network.clock.when(deadline));
        self.due = if self.held_since.is_some() {
            0
        } else {
            self.network.due(world).min(deadline).min(self.life.1)
        };
        Ok(())
    }

    /// Returns whether the routes were computed again.
    fn run_proxy(&mut self, world: &World) -> bool {
        let now = self.network.clock.at(world.now);
        if world.now >= self.life.1 {
            (self.router, self.seen, self.serving) = (Router::default(), Epoch(0), None);
            (self.life, self.deadline) =
                ((world.now, world.now + self.rng.between(1, 200) * 1_000_000), Some(now));
        }
        let revision = std::mem::replace(&mut self.revision, world.store.view.as_of);
        self.rolled_back |= self.revision < revision || world.record.forgotten.is_some();
        if self.rolled_back && !has_undisputed_primary(world) {
            self.ambiguous_at = world.now;
        }
        if world.store.view.quorum_record.as_ref().is_none_or(|record| record.quorum.acks == 0) {
            self.asynchronous_at = world.now;
        }
        self.admitted_until.resize(world.hosts.len(), 0);
        self.network.advance(world, &mut self.arrived);
        for message in &self.arrived {
            match message {
                Message::Lease(record, asked) => {
                    self.seen = self.seen.max(record.epoch);
                    if record.released.is_some() && world.store.view.epoch() == record.epoch {
                        // The first leader may resume a lease that it has released, and the proxy may learn of the release later.
                        (self.serving, self.released_at) = (None, world.now);
                    }
                    self.router.observe_lease(record, *asked, now);
                }
                Message::Answer(host, answer, asked) => {
                    if let Offer::Leader { epoch, admits_until: Some(until), .. } = answer.offer {
                        let (clock, known) = (
                            world.hosts[usize::from(*host)].clock,
                            &mut self.admitted_until[usize::from(*host)],
                        );
                        if until != NEVER {
                            *known = clock.when(until).max(*known);
                        }
                        self.seen = self.seen.max(epoch);
                    }
                    self.router.observe_answer(world.setup.name(*host), answer, *asked, now);
                }
            }
        }
        let is_stale = !self.arrived.is_empty() || self.deadline.is_some_and(|deadline| now >= deadline);
        self.arrived.clear();
        if is_stale {
            (self.routes, self.deadline) =
                (self.router.routes(ReadOnly::default(), now), self.router.deadline(now));
        }
        is_stale
    }

    /// Checks the end of the route to the primary. A route without an end belongs to maintenance mode, which I17 covers.
    fn check_admitted(&self, world: &World) -> Result<(), String> {
        let route = &self.routes.read_write;
        let Some(name) = route.open.first().filter(|_| route.until != NEVER) else { return Ok(()) };
        let admitted = world.setup.host(name).map_or(0, |host| self.admitted_until[usize::from(host)]);
        match self.network.clock.when(route.until).saturating_sub(admitted) {
            0..=ROUNDING_US => Ok(()),
            excess => {
                Err(format!("{name} gets sessions for {} longer than its agent has confirmed", Span(excess)))
            }
        }
    }

    /// Checks the routes to a server that is writable in `epoch`, if a later epoch has been granted.
    fn check_deposed(&self, world: &World, host: HostId, epoch: Epoch) -> Result<(), String> {
        let (name, now) = (world.setup.name(host), self.network.clock.at(world.now));
        let Some(lease) = world.lease_record().filter(|lease| lease.epoch > epoch && lease.holder != *name)
        else {
            return Ok(());
        };
        for route in [&self.routes.read_write, &self.routes.read_only] {
            let is_open = route.open.contains(name) && now < route.until;
            // A documented limit: an isolated proxy cannot learn that maintenance mode has ended.
            let is_isolated =
                self.seen <= epoch && world.now < self.network.agent_faulty_at(host) + TIMEOUT_US + DELAY_US;
            // Another one: a confirmation from asynchronous mode can outlast an early failover.
            let predates_mode = world.is_replaced_early(name, epoch)
                && world.now < self.asynchronous_at + LONGEST_CONFIRMATION.0;
            let is_limit = predates_mode || route.until == NEVER && is_isolated;
            if is_open && !is_limit {
                return Err(format!(
                    "{name} gets sessions in epoch {epoch}, but {} holds {}",
                    lease.holder, lease.epoch
                ));
            }
        }
        if self.seen > epoch && !self.rolled_back && self.routes.read_write.keep.contains(name) {
            return Err(format!(
                "{name} keeps its sessions of epoch {epoch} after the proxy saw {}",
                self.seen
            ));
        }
        Ok(())
    }

    /// Checks the routes to a server that is writable in `epoch`, if that is the store's current one.
    fn check_served(&mut self, world: &World, host: HostId, epoch: Epoch) -> Result<(), String> {
        let (name, machine, route) =
            (world.setup.name(host), &world.hosts[usize::from(host)], &self.routes.read_write);
        let lease = world.store.view.lease.as_ref();
        if !lease.is_some_and(|it| it.epoch == epoch && it.holder == *name && it.released.is_none()) {
            return Ok(());
        }
        if self.serving == Some((host, epoch)) && !route.keep.contains(name) && !self.rolled_back {
            return Err(format!("the sessions on {name} were cut although it leads epoch {epoch}"));
        }
        let held_since = self.held_since.take().filter(|(held, _)| *held == epoch);
        if route.open.contains(name) {
            // A route from maintenance mode may be left from an earlier epoch of the same member.
            self.serving = (self.routes.epoch == epoch).then_some((host, epoch));
            return Ok(());
        }
        let stops = machine.order.as_ref().is_some_and(|(_, it)| matches!(it.op, Op::Stop | Op::Kill));
        let is_primary = machine.running().is_some_and(|node| node.is_primary(world.local(host) + MARGIN));
        let mut due =
            self.network.agent_faulty_at(host).max(self.life.0).max(self.released_at) + TIMEOUT_US + DELAY_US;
        if self.rolled_back && self.routes.epoch >= epoch {
            due = due.max(self.network.store_faulty_at()).max(self.ambiguous_at) + FORGET_AFTER.0 + REREAD_US;
        }
        self.held_since =
            (is_primary && !stops && world.now > due).then(|| held_since.unwrap_or((epoch, world.now)));
        if self.held_since.is_some_and(|(_, since)| world.now > since + HOLD_US) {
            return Err(format!(
                "connections are held although {name} is primary and its agent is reachable"
            ));
        }
        Ok(())
    }
}

fn has_undisputed_primary(world: &World) -> bool {
    let mut holders = (0..).zip(&world.hosts).filter_map(|(host, machine)| {
        let node = machine.running()?;
        let lease = node.lease()?;
        // A restored store may show maintenance mode differently from the leader.
        let is_recorded = lease.epoch == world.store.view.epoch()
            && (lease.authority == NEVER) == world.has_non_expiring_lease();
        Some(is_recorded && node.is_primary(world.local(host)))
    });
    holders.next() == Some(true) && holders.next().is_none()
}

/// The epoch in which an agent has made the server on `host` writable, if it is.
fn writable_epoch(world: &World, host: HostId) -> Option<Epoch> {
    let machine = &world.hosts[usize::from(host)];
    let timeline = machine.postgres.data.as_ref()?.timeline()?;
    let is_writable = machine.awake() && machine.postgres.process == Process::Primary;
    (is_writable && !timeline.is_by_hand()).then_some(timeline.epoch)
}
