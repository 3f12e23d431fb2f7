//! How long each thing in a run stayed as it was. Only a run that is drawn has a film, so no other pays for it.

use crate::invariants::Violation;
use crate::plan::HOSTS;
use crate::schedule::Schedule;
use crate::world::World;
use crate::world::event::{Event, Fault, HostId, Site, name};
use crate::world::host::{Agent, Host, SimGuard};
use crate::world::postgres::Process;
use primacy_core::Role;

/// A run that is drawn goes on for so long after something went wrong, to show what comes of it.
const AFTERMATH_US: u64 = 2_000_000;

/// A run as it is drawn. All moments are in microseconds of true time.
#[derive(Clone, Debug, Default)]
pub struct Recording {
    /// The hosts, in order.
    pub hosts: [Lane; HOSTS as usize],
    /// Whom the store names as the holder of the lease.
    pub lease: Track,
    /// What is wrong with the store.
    pub store: Track,
    /// While an invariant that can be judged at any moment doesn't hold.
    pub wrong: Track,
    /// What went wrong first, and when.
    pub violation: Option<(u64, Violation)>,
    /// The story.
    pub told: Vec<TraceLine>,
    /// When the run ended.
    pub end: u64,
}

/// What is drawn of a host.
#[derive(Clone, Debug, Default)]
pub struct Lane {
    /// What is wrong with it, as long as that lasts.
    pub troubles: Track,
    /// The role of its node.
    pub role: Track,
    /// Its PostgreSQL.
    pub postgres: Track,
    /// Until when its node may let it be writable.
    pub authority: Track,
    /// Until when its guard lets it.
    pub fence: Track,
    /// When commits were acknowledged.
    pub commits: Vec<u64>,
    acknowledged: Option<u64>,
}

/// One thing over time, without what lasted no time at all.
#[derive(Clone, Debug, Default)]
pub struct Track(pub Vec<Span>);

/// From when until when something was so.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    /// When it began.
    pub from: u64,
    /// When it ended, or was going to.
    pub to: u64,
    /// How it is drawn: a class of the style sheet.
    pub kind: &'static str,
    /// What it was.
    pub word: String,
}

/// A line of the story.
#[derive(Clone, Debug)]
pub struct TraceLine {
    /// When.
    pub at: u64,
    /// Where it is marked, if it is.
    pub place: Option<Site>,
    /// It is something that goes wrong, or is mended; if not, the host in that place tells it of itself.
    pub trouble: bool,
    /// What.
    pub what: String,
}

/// A kind and a word.
type State = Option<(&'static str, String)>;

impl Track {
    /// It is so now, and until something changes.
    fn see(&mut self, now: u64, state: State) {
        self.see_until(now, state, u64::MAX);
    }

    /// It is so now, and until this moment unless something changes before.
    fn see_until(&mut self, now: u64, state: State, until: u64) {
        if let Some(last) = self.0.last_mut().filter(|last| last.to >= now) {
            if state.as_ref().is_some_and(|(kind, word)| last.kind == *kind && last.word == *word) {
                last.to = until;
                return;
            }
            last.to = now;
        }
        self.0.pop_if(|last| last.from == last.to);
        if let Some((kind, word)) = state.filter(|_| until > now) {
            self.0.push(Span { from: now, to: until, kind, word });
        }
    }
}

impl Lane {
    /// The times before `end` at which PostgreSQL could acknowledge commits, and nothing gave it the authority to.
    pub fn writable_without_lease(&self, end: u64) -> Track {
        let mut found = Vec::new();
        for span in self.postgres.0.iter().filter(|span| span.kind == "writable") {
            let (mut from, to) = (span.from, span.to.min(end));
            for cover in self.authority.0.iter().filter(|cover| cover.to > span.from && cover.from < to) {
                found.push((from, cover.from));
                from = cover.to;
            }
            found.push((from, to));
        }
        let found = found.into_iter().filter(|(from, to)| from < to);
        let word = "writable without authority";
        Track(found.map(|(from, to)| Span { from, to, kind: "wrong", word: word.to_owned() }).collect())
    }
}

impl Recording {
    /// Whether the run goes on at this moment.
    pub fn continues_at(&self, now: u64) -> bool {
        self.violation.as_ref().is_none_or(|(at, _)| now < at + AFTERMATH_US)
    }

    /// Adds a line to the story.
    pub fn add_line(&mut self, at: u64, place: Option<Site>, what: &str) {
        let trouble = what.strip_prefix("  ! ");
        let fact = what.split_once(' ').map_or(what, |(_, fact)| fact);
        self.told.push(TraceLine {
            at,
            place,
            trouble: trouble.is_some(),
            what: trouble.unwrap_or(fact).to_owned(),
        });
    }

    /// Takes down how the world is.
    pub fn sample(&mut self, world: &World, schedule: &Schedule, wrong: bool) {
        let now = world.now;
        self.wrong.see(now, wrong.then(|| ("broken", "an invariant doesn't hold".to_owned())));
        self.store.see(now, (!world.store.up).then(|| ("trouble", "no majority".to_owned())));
        let reign = world.store.view.reign.as_ref().map(|reign| &*reign.value);
        let holder = reign.filter(|reign| reign.released.is_none());
        self.lease.see(now, holder.map(|r| ("lease", format!("{}, epoch {}", r.holder, r.epoch))));
        for (host, (lane, one)) in (0..).zip(self.hosts.iter_mut().zip(&world.hosts)) {
            let troubles = troubles(world, schedule, host).join(", ");
            lane.troubles.see(now, (!troubles.is_empty()).then_some(("trouble", troubles)));
            lane.role.see(now, one.node().filter(|_| one.up).map(|node| role(node.role())));
            lane.postgres.see(now, postgres(world, host));
            let holds = holder.is_some_and(|reign| reign.holder == *world.setup.name(host));
            lane.see_leases(now, one, holds);
            lane.see_commits(world, host);
        }
    }
}

impl Lane {
    fn see_leases(&mut self, now: u64, one: &Host, holds: bool) {
        match one.node().and_then(|node| node.lease()) {
            Some(lease) => {
                let state = ("authority", format!("authority in epoch {}", lease.epoch));
                self.authority.see_until(now, Some(state), one.clock.when(lease.authority));
            }
            // An agent that has died or was started again has forgotten it, but nobody else has it before its end.
            None if holds => {}
            None => self.authority.see(now, None),
        }
        match one.guard {
            SimGuard::Armed { epoch, until } => {
                let state = ("fence", format!("guard armed for epoch {epoch}"));
                self.fence.see_until(now, Some(state), one.clock.when(until));
            }
            SimGuard::Dead | SimGuard::Idle => self.fence.see(now, None),
        }
    }

    fn see_commits(&mut self, world: &World, host: HostId) {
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
        Role::Frozen(_) => ("trouble", "needs an operator".to_owned()),
        Role::Primary(_) => ("leads", role.label().to_owned()),
        Role::Starting | Role::Vacant | Role::Standby | Role::Stopped => ("rests", role.label().to_owned()),
        Role::Bootstrap | Role::Candidate(_) | Role::Claiming(_) | Role::Promoting | Role::Leaving(_) => {
            ("turns", role.label().to_owned())
        }
    }
}

fn postgres(world: &World, host: HostId) -> State {
    let one = &world.hosts[usize::from(host)];
    let epoch = one.postgres.data.as_ref()?.timeline()?.epoch;
    match one.postgres.process {
        _ if !one.awake() => None,
        _ if one.postgres.can_acknowledge() && world.is_replaced_early(world.setup.name(host), epoch) => {
            Some(("turns", format!("replaced, commits wait, timeline {epoch}")))
        }
        _ if one.postgres.can_acknowledge() => Some(("writable", format!("writable, timeline {epoch}"))),
        Process::Recovery(Some((source, _))) => {
            Some(("rests", format!("follows {}, timeline {epoch}", name(source))))
        }
        Process::Recovery(None) => Some(("rests", format!("read-only, timeline {epoch}"))),
        Process::Primary | Process::Down => None,
    }
}

/// What is wrong with a host at this moment, and lasts.
fn troubles(world: &World, schedule: &Schedule, host: HostId) -> Vec<String> {
    let one = &world.hosts[usize::from(host)];
    let ills = [
        (!one.up, "no power"),
        (one.suspended, "host suspended"),
        (one.up && one.agent == Agent::Down, "agent down"),
        (matches!(one.agent, Agent::Frozen(_)), "agent frozen"),
        (one.up && one.guard == SimGuard::Dead, "no guard"),
        (one.postgres.stopped, "PostgreSQL hangs"),
        (one.postgres.stuck, "storage hangs"),
        (one.postgres.full, "storage full"),
        (one.postgres.hasty, "waits cancelled"),
        (one.postgres.refuses, "PostgreSQL won't start"),
        (one.postgres.keeps_dying, "PostgreSQL keeps dying"),
        (!world.has_sql(host), "no SQL"),
    ];
    let mut found: Vec<_> = ills.iter().filter(|(ill, _)| *ill).map(|(_, word)| (*word).to_owned()).collect();
    let me = Site::Host(host);
    for site in (0..HOSTS).map(Site::Host).chain([Site::Store]).filter(|site| *site != me) {
        let silent = if site == Site::Store { schedule.store_blackout(host, world.now) } else { [false; 2] };
        let out = silent[0] || world.cuts.contains(&(me, site));
        let back = silent[1] || world.cuts.contains(&(site, me));
        match (out, back) {
            (true, true) => found.push(format!("cut off from {site}")),
            (true, false) => found.push(format!("{me} → {site} cut")),
            (false, true) => found.push(format!("{site} → {me} cut")),
            (false, false) => {}
        }
    }
    found
}

/// Where an event is marked; nowhere if what it brings about is seen as long as it lasts.
pub fn marker_site(event: &Event) -> Option<Site> {
    match event {
        Event::GuardFires(host)
        | Event::LookFails(host)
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
