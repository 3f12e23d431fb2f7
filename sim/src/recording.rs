//! Records the state of a run over time for a picture. Only runs that are drawn pay this cost.

use crate::invariants::Violation;
use crate::schedule::Schedule;
use crate::world::World;
use crate::world::event::{Event, Fault, HostId, Site, name};
use crate::world::host::{Agent, Host, SimGuard};
use crate::world::postgres::Process;
use primacy_core::Guard;
use primacy_core::Role;

/// A recorded run continues this long after a violation to show its consequences, in microseconds.
const AFTERMATH_US: u64 = 2_000_000;

/// The recorded history of a run. All times are true time in microseconds.
#[derive(Clone, Debug, Default)]
pub struct Recording {
    /// The history of each host, in order.
    pub lanes: Vec<Lane>,
    /// The leader according to the store.
    pub lease: Track,
    /// Outages of the store.
    pub store: Track,
    /// The periods in which a safety invariant was violated.
    pub wrong: Track,
    /// The first violation and its time.
    pub violation: Option<(u64, Violation)>,
    /// The trace.
    pub trace: Vec<TraceLine>,
    /// When the run ended.
    pub end: u64,
}

/// The recorded history of one host.
#[derive(Clone, Debug, Default)]
pub struct Lane {
    /// The host's ongoing faults.
    pub faults: Track,
    /// The role of its node.
    pub role: Track,
    /// The state of its PostgreSQL.
    pub postgres: Track,
    /// The lease that its node holds, up to the lease deadline.
    pub authority: Track,
    /// The periods in which its guard is armed, up to the kill deadline.
    pub fence: Track,
    /// When commits were acknowledged.
    pub commits: Vec<u64>,
    acknowledged: Option<u64>,
}

/// The history of one property, without states that lasted no time.
#[derive(Clone, Debug, Default)]
pub struct Track(pub Vec<Span>);

/// A period in which a property had one value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    /// The start time.
    pub from: u64,
    /// The end time, or the planned end if the period is still open.
    pub to: u64,
    /// The CSS class of its bar.
    pub kind: &'static str,
    /// The label of its bar.
    pub word: String,
}

/// A line of the trace.
#[derive(Clone, Debug)]
pub struct TraceLine {
    /// The time of the line.
    pub at: u64,
    /// The lane in which the line is marked, if any.
    pub place: Option<Site>,
    /// True for a fault or repair; false for an event or reply of the node in `place`.
    pub is_fault: bool,
    /// The text of the line.
    pub what: String,
}

/// The CSS class and label of a property's value, or `None` to draw no bar.
type State = Option<(&'static str, String)>;

impl Track {
    /// Records the current value, which lasts until the next change.
    fn record(&mut self, now: u64, state: State) {
        self.record_until(now, state, u64::MAX);
    }

    /// Records the current value, which lasts until `until` unless it changes earlier.
    fn record_until(&mut self, now: u64, state: State, until: u64) {
        if let Some(last) = self.0.last_mut().filter(|last| last.to >= now) {
            if state.as_ref().is_some_and(|(kind, label)| last.kind == *kind && last.word == *label) {
                last.to = until;
                return;
            }
            last.to = now;
        }
        self.0.pop_if(|last| last.from == last.to);
        if let Some((kind, label)) = state.filter(|_| until > now) {
            self.0.push(Span { from: now, to: until, kind, word: label });
        }
    }
}

impl Lane {
    /// The periods before `end` in which PostgreSQL could acknowledge commits although its node held no valid
    /// lease.
    pub(crate) fn writable_without_lease(&self, end: u64) -> Track {
        let mut items = Vec::new();
        for span in self.postgres.0.iter().filter(|span| span.kind == "writable") {
            let (mut from, to) = (span.from, span.to.min(end));
            for cover in self.authority.0.iter().filter(|cover| cover.to > span.from && cover.from < to) {
                items.push((from, cover.from));
                from = cover.to;
            }
            items.push((from, to));
        }
        let items = items.into_iter().filter(|(from, to)| from < to);
        let label = "writable without a lease";
        Track(items.map(|(from, to)| Span { from, to, kind: "wrong", word: label.to_owned() }).collect())
    }
}

impl Recording {
    /// Whether the recorded run should continue at time `now`.
    pub(crate) fn continues_at(&self, now: u64) -> bool {
        self.violation.as_ref().is_none_or(|(at, _)| now < at + AFTERMATH_US)
    }

    /// Adds a line to the trace.
    pub(crate) fn add_line(&mut self, at: u64, place: Option<Site>, text: &str) {
        let fault = text.strip_prefix("  ! ");
        let event = text.split_once(' ').map_or(text, |(_, event)| event);
        self.trace.push(TraceLine {
            at,
            place,
            is_fault: fault.is_some(),
            what: fault.unwrap_or(event).to_owned(),
        });
    }

    /// Records the current state of the world. `violated` says whether an invariant is violated.
    pub fn sample(&mut self, world: &World, schedule: &Schedule, violated: bool) {
        let now = world.now;
        self.wrong.record(now, violated.then(|| ("broken", "an invariant is violated".to_owned())));
        self.store.record(now, (!world.store.up).then(|| ("fault", "no quorum".to_owned())));
        let lease = world.store.view.lease.as_ref().map(|lease| &*lease.value);
        let leader = lease.filter(|lease| lease.released.is_none());
        self.lease.record(now, leader.map(|r| ("lease", format!("{}, epoch {}", r.holder, r.epoch))));
        let members = usize::from(members(world));
        self.lanes.resize_with(members, Lane::default);
        for (host, (lane, machine)) in (0..).zip(self.lanes.iter_mut().zip(&world.hosts)) {
            let faults = active_faults(world, schedule, host).join(", ");
            lane.faults.record(now, (!faults.is_empty()).then_some(("fault", faults)));
            lane.role.record(now, machine.node().filter(|_| machine.up).map(|node| role(node.role())));
            lane.postgres.record(now, postgres(world, host));
            let holds = leader.is_some_and(|lease| lease.holder == *world.setup.name(host));
            lane.record_leases(now, machine, holds);
            lane.record_commits(world, host);
        }
    }
}

/// The number of hosts without a second site.
fn members(world: &World) -> HostId {
    world.setup.remote_site().unwrap_or(world.hosts.len() as HostId)
}

impl Lane {
    fn record_leases(&mut self, now: u64, machine: &Host, holds: bool) {
        match machine.node().and_then(|node| Some((node, node.lease()?))) {
            Some((node, lease)) => {
                let state = ("authority", format!("lease of epoch {}", lease.epoch));
                // A lower TTL moves the node's deadline back, but the other members wait for the one in the lease record.
                let is_lowered =
                    node.view().lease.as_ref().is_some_and(|it| {
                        it.ttl > node.config().ttl && it.ttl != primacy_core::pause::FOREVER
                    });
                let earlier = self.authority.0.last().filter(|_| is_lowered).map_or(0, |span| span.to);
                self.authority.record_until(
                    now,
                    Some(state),
                    machine.clock.when(lease.authority).max(earlier),
                );
            }
            // A killed or restarted agent has forgotten its lease, but the lease stays valid until its
            // deadline.
            None if holds => {}
            None => self.authority.record(now, None),
        }
        match machine.guard.status() {
            Guard::Armed { epoch, until } => {
                let state = ("fence", format!("guard armed for epoch {epoch}"));
                self.fence.record_until(now, Some(state), machine.clock.when(until));
            }
            Guard::Lost | Guard::Idle => self.fence.record(now, None),
        }
    }

    fn record_commits(&mut self, world: &World, host: HostId) {
        let data = world.hosts[usize::from(host)].postgres.data.as_ref();
        let timeline = data.and_then(|data| data.timeline()).filter(|timeline| timeline.by == host);
        let last = timeline.and_then(|timeline| world.record.acknowledged.get(&(timeline.epoch, host)));
        let last = last.map(|lsn| lsn.0);
        if last > self.acknowledged {
            self.commits.push(world.now);
        }
        self.acknowledged = last;
    }
}

fn role(role: &Role) -> (&'static str, String) {
    match role {
        Role::Frozen(_) => ("fault", "needs an operator".to_owned()),
        Role::Primary(_) => ("primary", role.label().to_owned()),
        Role::Starting | Role::Vacant | Role::Standby | Role::Stopped => ("passive", role.label().to_owned()),
        Role::Bootstrap | Role::Candidate(_) | Role::Claiming(_) | Role::Promoting | Role::Leaving(_) => {
            ("changing", role.label().to_owned())
        }
    }
}

fn postgres(world: &World, host: HostId) -> State {
    let machine = &world.hosts[usize::from(host)];
    let epoch = machine.postgres.data.as_ref()?.timeline()?.epoch;
    match machine.postgres.process {
        _ if !machine.awake() => None,
        _ if machine.postgres.can_acknowledge() && world.is_replaced_early(world.setup.name(host), epoch) => {
            Some(("changing", format!("replaced, commits blocked, timeline {epoch}")))
        }
        _ if machine.postgres.can_acknowledge() => Some(("writable", format!("writable, timeline {epoch}"))),
        Process::Recovery(Some((source, _))) => {
            Some(("passive", format!("follows {}, timeline {epoch}", name(source))))
        }
        Process::Recovery(None) => Some(("passive", format!("read-only, timeline {epoch}"))),
        Process::Primary | Process::Down => None,
    }
}

/// The labels of a host's ongoing faults.
fn active_faults(world: &World, schedule: &Schedule, host: HostId) -> Vec<String> {
    let machine = &world.hosts[usize::from(host)];
    let conditions = [
        (!machine.up, "no power"),
        (machine.suspended, "host suspended"),
        (machine.up && machine.agent == Agent::Down, "agent down"),
        (matches!(machine.agent, Agent::Frozen(_)), "agent frozen"),
        (machine.up && machine.guard == SimGuard::Dead, "no guard"),
        (machine.postgres.is_suspended(), "PostgreSQL is suspended"),
        (machine.postgres.stopped, "PostgreSQL hangs"),
        (machine.postgres.stuck, "storage hangs"),
        (machine.postgres.full, "storage full"),
        (machine.postgres.hasty, "synchronous waits cancelled"),
        (machine.postgres.refuses, "PostgreSQL won't start"),
        (machine.postgres.keeps_dying, "PostgreSQL keeps dying"),
        (!world.has_sql(host), "no SQL"),
    ];
    let mut items: Vec<_> =
        conditions.iter().filter(|(active, _)| *active).map(|(_, label)| (*label).to_owned()).collect();
    let me = Site::Host(host);
    for site in (0..members(world)).map(Site::Host).chain([Site::Store]).filter(|site| *site != me) {
        let blackout =
            if site == Site::Store { schedule.store_blackout(host, world.now) } else { [false; 2] };
        let out = blackout[0] || world.cuts.contains(&(me, site));
        let back = blackout[1] || world.cuts.contains(&(site, me));
        match (out, back) {
            (true, true) => items.push(format!("cut off from {site}")),
            (true, false) => items.push(format!("{me} → {site} cut")),
            (false, true) => items.push(format!("{site} → {me} cut")),
            (false, false) => {}
        }
    }
    items
}

/// The lane in which an instantaneous event is marked. Events whose effect is drawn as a bar have none.
pub(crate) fn marker_site(event: &Event) -> Option<Site> {
    match event {
        Event::GuardFires(host)
        | Event::ProbeFails(host)
        | Event::Operate(host, _)
        | Event::Fail(host, _)
        | Event::Unheard(host, _)
        | Event::Fault(
            Fault::PostgresDies(host)
            | Fault::PostgresDiesAgain(host)
            | Fault::PromotedByHand(host)
            | Fault::StoppedByHand(host)
            | Fault::StartedByHand(host)
            | Fault::ControlLost(host)
            | Fault::WatchBreaks(host)
            | Fault::TtlChanged(host)
            | Fault::ModeChanged(host),
        ) => Some(Site::Host(*host)),
        Event::Fault(
            Fault::LeaderKeyGone
            | Fault::RestoreDrill
            | Fault::StoreWiped
            | Fault::StoreBackedUp
            | Fault::StoreRestored
            | Fault::StoreRebuilt
            | Fault::WalRecycled
            | Fault::Paused
            | Fault::Resumed,
        ) => Some(Site::Store),
        _ => None,
    }
}
