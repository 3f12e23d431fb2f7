//! The world around the nodes, as a value: a store, hosts with clocks, guards and PostgreSQL instances, what is on its
//! way between them, and clients.
//!
//! [`World::apply`] is the one transition relation: the simulator draws an event and applies it, the model checker
//! applies each of [`World::events`], a replay reads them from a file. An event that can't happen (any more) changes
//! nothing, so a list of events stays meaningful when some are dropped.

mod acks;
pub mod agent;
pub mod enumerate;
pub mod event;
pub mod faults;
pub mod host;
mod postgres_faults;
mod operations;
mod pause;
mod peers;
pub mod postgres;
mod rebuild;
mod settle;
mod sql;
pub mod store;
mod watch;

use event::{Event, MessageId, HostId, Site};
use host::{Agent, Message, Clock, Envelope, Host, SimGuard};
use postgres::{Postgres, Process, Timeline};
use primacy_core::event::Eligibility;
use primacy_core::instance::PersistentState;
use primacy_core::role::claiming::ClaimKind;
use primacy_core::store::{LeaseRecord, View};
use primacy_core::{
    Command, Config, Epoch, Incarnation, Input, Lsn, Name, Node, ProbeResult, ProbeTarget, Role, Time,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use store::Store;
deprecated_aliases!(world);
/// What stays the same in a world, and what can happen in it at all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setup {
    /// The settings of each host's node; the number of hosts.
    pub configs: Vec<Arc<Config>>,
    /// What stays on a host takes no time, and news from the store arrive at once or not at all (models).
    pub instant: bool,
    /// The nodes in this world are copies: something outside runs them and says how they are after each input.
    pub outside: bool,
    /// What may happen when all events are listed.
    pub bounds: enumerate::Bounds,
}

/// It never changes, and states are hashed millions of times.
impl std::hash::Hash for Setup {
    fn hash<H: std::hash::Hasher>(&self, _: &mut H) {}
}

impl Setup {
    /// The name of the member on this host.
    pub fn name(&self, host: HostId) -> &Name {
        &self.configs[usize::from(host)].me
    }

    /// The host of this name.
    pub fn host(&self, name: &Name) -> Option<HostId> {
        self.configs.iter().position(|config| config.me == *name).and_then(|at| u8::try_from(at).ok())
    }
}

/// See the [module](self).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct World {
    /// What stays the same.
    pub setup: Arc<Setup>,
    /// True time.
    pub now: u64,
    /// The store.
    pub store: Store,
    /// The hosts.
    pub hosts: Vec<Host>,
    /// Everything on its way, oldest first.
    pub flights: Vec<Envelope>,
    /// The number of the next thing on its way.
    pub next_flight: MessageId,
    /// Directed links that pass nothing.
    pub cuts: BTreeSet<(Site, Site)>,
    /// What the cluster's settings say: people want a pause.
    pub paused: bool,
    /// The store as somebody has saved it.
    pub backup: Option<Arc<View>>,
    /// What the invariants need to remember.
    pub record: GhostState,
    /// How many faults of each bounded kind have happened (models).
    pub spent: enumerate::EventCounts,
}

/// What no node knows, but an invariant has to remember.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct GhostState {
    /// Every promotion that ever was: number → who, and from where.
    pub promotions: BTreeMap<Epoch, Timeline>,
    /// When each of them was, in true time; empty where time only ticks.
    pub opened: BTreeMap<Epoch, u64>,
    /// A timeline number that was used twice.
    pub reused: Option<Epoch>,
    /// The last acknowledged commit of each timeline.
    pub acknowledged: BTreeMap<(Epoch, HostId), Lsn>,
    /// The last commit of each timeline that other members had to have before it was acknowledged.
    pub promised: BTreeMap<(Epoch, HostId), Lsn>,
    /// An operator has accepted a loss.
    pub consented: bool,
    /// A host that took WAL from a source whose history isn't its own.
    pub misjoined: Option<HostId>,
    /// The reign that somebody stands for as the one it was handed to, and who that is.
    pub handed: Option<(Epoch, HostId)>,
    /// What the store had before it was exchanged, until it is made anew.
    pub forgotten: Option<Arc<View>>,
    /// Reigns that were taken of a store that went back before anybody who knew of it could say so: no rule can prevent
    /// that (decision 17).
    pub unwarned: BTreeSet<Epoch>,
    /// One was taken so since the store was exchanged last.
    pub retaken: bool,
    /// Whose reign was given away so, its epoch, and until when its holder may not know, in true time.
    pub overruled: Option<(Name, Epoch, u64)>,
    /// Who was replaced before its lease had lapsed, and in which reign it was that.
    pub outvoted: Option<(HostId, Epoch)>,
    /// When the store last gave a reign, somebody knew that it has forgotten a later one, and kept it quiet.
    pub kept_quiet: bool,
    /// When the store last took a reign or a beat, in true time.
    pub beaten: u64,
    /// Storage has lost writes that it had confirmed.
    pub forgetful: bool,
    /// What must not have happened to a copy of the data.
    pub wrong: Option<(HostId, DataViolation)>,
}

impl GhostState {
    /// Whether commits may be gone that others had: storage has lost them, the store went back, or a person accepts it.
    pub fn loss_is_excused(&self) -> bool {
        self.forgetful || self.consented || self.forgotten.is_some() || !self.unwarned.is_empty()
    }
}

/// What must not happen to a copy of the data, or by means of one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum DataViolation {
    /// Commits of the elected history were discarded of which there was no other copy.
    Destroyed,
    /// A whole copy was discarded though nobody led from whom another one could be taken.
    Abandoned,
    /// A copy was discarded that was part of the elected history as it was.
    Needless,
    /// Acknowledged commits were discarded without saying so.
    Unreported,
    /// Somebody was admitted without commits that others had acknowledged.
    Forgotten,
    /// Somebody took over by what others have pledged, and not enough have.
    Unelected,
    /// A new copy bears the mark of another one.
    SameMark,
    /// A reign that was handed over in order began without all commits of the one before.
    Short,
    /// A copy stood for election that still replayed its own WAL.
    Unready,
    /// A loss was accepted in the name of an operator who hadn't.
    Unasked,
    /// A copy stood by itself that lacks more of what was published than its settings allow.
    TooShort,
}

/// What one step has brought about, besides the change of the world.
#[derive(Clone, Debug, Default)]
pub struct StepOutput {
    /// Events that have become possible; the simulator draws when they happen.
    pub possible: Vec<Event>,
    /// What the nodes have told.
    pub told: Vec<(HostId, primacy_core::Event)>,
    /// What kind of input a node took in which role, and in which role it was after that.
    pub moves: Vec<Transition>,
    /// What kinds of things the nodes have asked for.
    pub effects: Vec<&'static str>,
    /// What the store has taken that is worth counting, and that no node tells of.
    pub written: Vec<&'static str>,
    /// Inputs for agents that are driven from outside.
    pub inputs: Vec<(HostId, Input)>,
    /// Answers to operators.
    pub replies: Vec<(HostId, primacy_core::effect::Reply)>,
    /// Agents that exited in order.
    pub exits: Vec<HostId>,
}

impl StepOutput {
    /// Forgets everything, and keeps the room for it.
    pub fn clear(&mut self) {
        let StepOutput { possible, told, moves, effects, written, inputs, replies, exits } = self;
        possible.clear();
        told.clear();
        moves.clear();
        effects.clear();
        written.clear();
        inputs.clear();
        replies.clear();
        exits.clear();
    }
}

/// A node's role before an input, the kind of the input, and the role after it, in one word each.
pub type Transition = (&'static str, &'static str, &'static str);

impl World {
    /// An empty cluster: hosts with power, no agent running yet, no data.
    pub fn new(setup: Arc<Setup>) -> World {
        let hosts = (0..setup.configs.len()).map(|host| Host {
            up: true,
            suspended: false,
            clock: Clock::default(),
            agent: Agent::Down,
            freezes_asking: false,
            dies_rewinding: false,
            impatient: false,
            consents: false,
            given_up: None,
            heard_of_lease: 0,
            quiet: 0,
            patient: false,
            trusting: false,
            paused: false,
            closed: false,
            doubts: Epoch(0),
            elected: Epoch(0),
            starts: 0,
            boot: Incarnation(1_000 * (host as u64 + 1)),
            guard: SimGuard::Idle,
            postgres: Postgres::default(),
            saved: PersistentState::default(),
            order: None,
            rewinds: false,
            waiting: Vec::new(),
            asked: Vec::new(),
        });
        World {
            now: 0,
            store: Store::default(),
            hosts: hosts.collect(),
            flights: Vec::new(),
            next_flight: 0,
            cuts: BTreeSet::new(),
            paused: false,
            backup: None,
            record: GhostState::default(),
            spent: enumerate::EventCounts::default(),
            setup,
        }
    }

    /// What the store has, or had before it forgot the last reign. A reign that was taken unwarned counts, however low
    /// its number is: whoever reigned before must be gone by then. So does one that goes on as if nothing had been.
    pub fn history(&self) -> &View {
        let now = &self.store.view;
        let before = self.record.forgotten.as_ref().filter(|_| !self.record.retaken);
        let mark = |view: &View| view.reign.as_ref().map(|reign| reign.nonce);
        let admitted = |view: &View| view.rule.as_ref().map(|rule| rule.epoch);
        let goes_on = |before: &View| mark(before) == mark(now) && admitted(before) <= admitted(now);
        before.filter(|before| before.epoch() >= now.epoch() && !goes_on(before)).unwrap_or(now)
    }

    /// Whether this is a reign that the store had forgotten when another one was taken of it. Its holder finds out once it
    /// hears of the store, or when its authority is over: that somebody restored the store beside it is beyond any rule
    /// (docs/development/testing.md).
    pub fn is_unknowingly_replaced(&self, me: &Name, epoch: Epoch) -> bool {
        let overruled = self.record.overruled.as_ref();
        overruled.is_some_and(|(holder, lost, until)| holder == me && *lost == epoch && self.now < *until)
    }

    /// Whether this holder was replaced before its lease had lapsed, and may not know until its fence falls. Its commits must wait
    /// for others then, who have pledged.
    pub fn is_replaced_early(&self, me: &Name, epoch: Epoch) -> bool {
        let Some((host, _)) = self.record.outvoted.filter(|(_, lost)| *lost == epoch) else { return false };
        let one = &self.hosts[usize::from(host)];
        let budget = self.setup.configs[usize::from(host)].stop_budget;
        let fenced = matches!(one.guard, SimGuard::Armed { until, .. } if self.local(host) <= until + budget);
        // Sessions that outlive their guard end by themselves.
        self.setup.name(host) == me && (fenced || one.postgres.orphans) && one.postgres.acks.needed > 0
    }

    /// An operator who has somebody stand vouches that the holder before is stopped. One that lives on promises, and that this member
    /// can't hear of, proves him wrong.
    pub(crate) fn watch_vouched(&mut self, before: Option<&LeaseRecord>, by: HostId) {
        let Some(before) = before else { return };
        let consented = |role: &Role| matches!(role, Role::Claiming(claim) if claim.kind == ClaimKind::Takeover(Eligibility::Consented));
        let vouched = self.hosts[usize::from(by)].node().is_some_and(|node| consented(node.role()));
        let holder =
            self.setup.host(&before.holder).and_then(|holder| self.hosts[usize::from(holder)].node());
        if vouched && holder.is_some_and(Node::is_in_failsafe) {
            self.record.overruled =
                Some((before.holder.clone(), before.epoch, self.now + before.ttl.0 * 6 / 5));
        }
    }

    /// Who stood for this reign has counted on the silence of the holder before.
    pub(crate) fn watch_early(&mut self, before: Option<&LeaseRecord>, beaten: u64) {
        let (Some(before), Some(now)) = (before, self.store.view.reign.as_ref()) else { return };
        let Some(by) = self.setup.host(&now.holder) else { return };
        let lapsed = !self.setup.instant && self.now >= beaten + before.ttl.0;
        if now.epoch > before.epoch
            && !lapsed
            && before.released.is_none()
            && self.hosts[usize::from(by)].doubts == before.epoch
        {
            self.record.outvoted = self.setup.host(&before.holder).map(|host| (host, before.epoch));
        }
    }

    /// An agent has asked for a sign of life.
    fn contact(&mut self, host: HostId, answered: bool, trail: &mut StepOutput) -> bool {
        let asked = self.local(host);
        let doubt = self.hosts[usize::from(host)].running().and_then(|node| node.probe_target(asked));
        let Some(ProbeTarget { epoch, .. }) = doubt else { return self.query_peers(host, trail) };
        self.hand(host, Input::Contact(ProbeResult { epoch, asked, answered }), trail)
    }

    /// Whether this agent would get an answer now from the holder that its node doubts; none if it doesn't.
    pub fn can_reach_leader(&self, host: HostId) -> Option<bool> {
        let doubt = self.hosts[usize::from(host)].running()?.probe_target(self.local(host))?;
        Some(self.setup.host(&doubt.holder).is_some_and(|holder| self.answers(holder, host)))
    }

    /// Whether the agent or the PostgreSQL of a host would answer another one.
    fn answers(&self, asked: HostId, by: HostId) -> bool {
        let (here, there) = (Site::Host(by), Site::Host(asked));
        let one = &self.hosts[usize::from(asked)];
        let postgres = one.postgres.process != Process::Down && !one.postgres.hangs() && one.awake();
        self.passes(here, there) && self.passes(there, here) && (one.listens() || postgres)
    }

    /// The last reign that was given, even if the store has forgotten it.
    pub fn lease_record(&self) -> Option<&LeaseRecord> {
        self.history().reign.as_ref().map(|reign| &*reign.value)
    }

    /// What this host's clock shows.
    pub fn local(&self, host: HostId) -> Time {
        self.hosts[usize::from(host)].clock.at(self.now)
    }

    /// Does what the event says. Says whether it could happen at all; if not, nothing has changed.
    pub fn apply(&mut self, event: &Event, trail: &mut StepOutput) -> bool {
        let happened = self.happen(event, trail);
        if happened && self.setup.instant {
            self.settle(trail);
        }
        happened
    }

    fn happen(&mut self, event: &Event, trail: &mut StepOutput) -> bool {
        match event {
            Event::Advance(by) => self.advance(*by),
            Event::AdvanceBut(host) => self.advance_but(*host),
            Event::Wake(host) => self.hand(*host, Input::Wake, trail),
            Event::Deliver(flight) => self.deliver(*flight, trail),
            Event::Lose(flight) => self.lose(*flight),
            Event::Stall(flight) => self.stall(*flight),
            Event::Expire(host, op) => self.expire(*host, *op, trail),
            Event::Perform(host, op) => self.perform(*host, *op, trail),
            Event::Fail(host, op) => self.fail(*host, *op, trail),
            Event::Unheard(host, op) => self.perform_unheard(*host, *op, trail),
            Event::GuardFires(host) => self.guard_fires(*host, trail),
            Event::Look(host) => self.look(*host, trail),
            Event::LookFails(host) => self.look_fails(*host, trail),
            Event::Replicate(host) => self.replicate(*host, trail),
            Event::Replayed(host) => self.replayed(*host, trail),
            Event::Contact(host, answered) => self.contact(*host, *answered, trail),
            Event::Plead(host) => self.plead(*host, trail),
            Event::Commit(host) => self.commit(*host, trail),
            Event::OrphansEnd(host) => std::mem::take(&mut self.host(*host).postgres.orphans),
            Event::Fault(fault) => self.fault(*fault, trail),
            Event::Operate(host, command) => {
                let request = primacy_core::RequestId(1);
                if let Command::Failover { consent } | Command::Reinit { consent } = command {
                    self.host(*host).consents = *consent;
                }
                if *command == (Command::Failover { consent: true }) {
                    self.make_sure(*host, trail);
                }
                self.hand(*host, Input::Operator(request, command.clone()), trail)
            }
        }
    }

    /// The host of this number, to be changed.
    pub fn host(&mut self, host: HostId) -> &mut Host {
        &mut self.hosts[usize::from(host)]
    }

    /// Whether something passes from one site to the other.
    pub fn passes(&self, from: Site, to: Site) -> bool {
        let awake = |site: Site| match site {
            Site::Host(host) => self.hosts[usize::from(host)].awake(),
            Site::Store => true,
        };
        awake(from) && awake(to) && (self.cuts.is_empty() || !self.cuts.contains(&(from, to)))
    }

    fn advance(&mut self, by: u64) -> bool {
        self.now += by;
        let ticks = u8::try_from(by).unwrap_or(u8::MAX);
        for one in &mut self.hosts {
            one.clock.rests = one.clock.rests.saturating_sub(ticks);
        }
        true
    }

    fn advance_but(&mut self, slow: HostId) -> bool {
        self.advance(1);
        let rests = self.setup.bounds.drift_every;
        let clock = &mut self.host(slow).clock;
        clock.offset -= 1;
        clock.rests = rests;
        true
    }

    fn replayed(&mut self, host: HostId, trail: &mut StepOutput) -> bool {
        let one = self.host(host);
        let replays = one.awake() && !one.postgres.hangs() && std::mem::take(&mut one.postgres.replays);
        if replays {
            trail.possible.push(Event::Look(host));
        }
        replays
    }

    /// A client's commit: one record more.
    fn commit(&mut self, host: HostId, trail: &mut StepOutput) -> bool {
        let one = &mut self.hosts[usize::from(host)];
        if !one.awake() || !one.postgres.can_acknowledge() || one.postgres.hangs() {
            return false;
        }
        if one.postgres.full {
            return false;
        }
        let Some(data) = &mut one.postgres.data else { return false };
        data.end = Lsn(data.end.0 + 1);
        self.acknowledge(host);
        self.offer(host, trail);
        true
    }

    /// Lets those that stream from this host receive what is new.
    pub(crate) fn offer(&self, source: HostId, trail: &mut StepOutput) {
        for (host, one) in (0..).zip(&self.hosts) {
            if matches!(one.postgres.process, Process::Recovery(Some((from, _))) if from == source) {
                trail.possible.push(Event::Replicate(host));
            }
        }
    }

    /// Whether this host's walreceiver streams, and from whom.
    pub fn streams(&self, host: HostId) -> Option<HostId> {
        let one = &self.hosts[usize::from(host)];
        let Process::Recovery(Some((source, _))) = one.postgres.process else { return None };
        let from = self.hosts.get(usize::from(source))?;
        if one.postgres.full || one.postgres.paused {
            return None;
        }
        let linked = self.passes(Site::Host(source), Site::Host(host))
            && self.passes(Site::Host(host), Site::Host(source));
        let sends = from.postgres.process != Process::Down && !from.postgres.hangs() && !one.postgres.hangs();
        let (own, theirs) = (one.postgres.data.as_ref()?, from.postgres.data.as_ref()?);
        (linked && sends && own.can_stream_from(theirs)).then_some(source)
    }

    fn replicate(&mut self, host: HostId, trail: &mut StepOutput) -> bool {
        let Some(source) = self.streams(host).filter(|_| !self.hosts[usize::from(host)].postgres.stalls)
        else {
            return false;
        };
        let theirs = self.hosts[usize::from(source)].postgres.data.clone();
        let (Some(theirs), Some(own)) = (theirs, &mut self.host(host).postgres.data) else { return false };
        if own.end == theirs.end && own.timelines.len() == theirs.timelines.len() {
            return false;
        }
        let joins = own.timelines.iter().all(|t| theirs.timelines.contains(t) || t.start >= own.end);
        own.timelines = theirs.timelines;
        own.end = theirs.end;
        if !joins {
            self.record.misjoined = Some(host);
        }
        self.acknowledge(source);
        self.offer(host, trail);
        true
    }

    /// Puts something on its way.
    pub(crate) fn send(&mut self, host: HostId, cargo: Message, trail: &mut StepOutput) {
        let id = self.next_flight;
        self.next_flight += 1;
        self.flights.push(Envelope { id, host, cargo, stalled: false });
        trail.possible.push(Event::Deliver(id));
    }
}
