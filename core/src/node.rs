//! One member: what it knows, and how an input becomes effects.
//!
//! An input first updates what is known ("absorb"); then the node looks at everything it knows and does what its role
//! demands ("advance"). Nothing depends on having seen a particular message: a lost or late one costs time only.

use crate::asking::Asking;
use crate::durability::Since;
use crate::event::NeedsOperator;
use crate::failsafe::Bound;
use crate::health::Health;
use crate::instance::{Instance, Observation, PersistentState};
use crate::lease::Lease;
use crate::orders::{Backoff, Blind, Failing, Lane};
use crate::pause::{NEVER, Pause};
use crate::quorum::SyncStandbys;
use crate::requests::Pending;
use crate::restart::Restart;
use crate::store::{Record, View, WatchEvent};
use crate::{
    Config, DataDirId, Effect, Epoch, Event, Guard, Incarnation, Input, Lsn, Name, OpId, Role, Span, Time,
    lineage,
};
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// The deciding part of one member of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Node {
    pub(crate) config: Arc<Config>,
    pub(crate) boot: Incarnation,
    /// How many values were derived from `boot` so far.
    pub(crate) draws: u64,
    pub(crate) next_op: u32,
    /// The lease was released: the position has to be read anew before anything is concluded from it.
    pub(crate) look: bool,
    /// What is, or is about to be, durable beside the data.
    pub(crate) saved: PersistentState,
    pub(crate) view: Arc<View>,
    /// Since when reign and beat (or, before there is a reign, the claim to the bootstrap) are unchanged, on this
    /// node's clock, as far as it has seen.
    pub(crate) seen: Time,
    /// When the newest complete answer of the store was asked for.
    pub(crate) read: Option<Time>,
    /// Something may have changed in the store without our having seen it.
    pub(crate) stale: bool,
    /// The request to the store under way, apart from beats.
    pub(crate) asking: Option<Asking>,
    /// No request to the store before this time.
    pub(crate) ask_again: Time,
    pub(crate) lease: Option<Lease>,
    /// The fence as the guard last acknowledged it.
    pub(crate) armed: Option<(Epoch, Time)>,
    /// A fence that isn't acknowledged yet is not asked for again before this time.
    pub(crate) arm_again: Time,
    /// The guard died; whatever it watched over must be killed.
    pub(crate) guard_lost: bool,
    pub(crate) instance: Instance,
    /// There is no room for more WAL or data: this member doesn't take over from others, and lets them take over.
    pub(crate) full: bool,
    /// Since this node had another one lead for lack of room, it doesn't do so again for a while: nobody may have taken it.
    pub(crate) offered: Option<Backoff>,
    pub(crate) health: Health,
    /// When the last query was sent that found a [successor](crate::successor).
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "Option::is_none"))]
    pub(crate) successor_seen: Option<Time>,
    /// See [`Node::with_peer_queries`].
    #[cfg_attr(feature = "serde", serde(default))]
    pub(crate) queries_peers: bool,
    /// The holder has gone silent, and nothing has been heard of it since.
    pub(crate) silent: bool,
    /// When the holder was last asked for a sign of life and has given one.
    pub(crate) reached: Time,
    /// What this member has promised last.
    pub(crate) bound: Option<Bound>,
    /// When each member was last seen streaming from this one, if that matters.
    pub(crate) streamed: BTreeMap<Name, Time>,
    /// The last reign in which somebody was admitted, and when that was first seen.
    pub(crate) admission: (Epoch, Time),
    /// What was tried while the instance is unknown.
    pub(crate) blind: Blind,
    /// The order under way.
    pub(crate) lane: Option<Lane>,
    /// No order to PostgreSQL before this time.
    pub(crate) order_again: Time,
    /// An order that has failed, and is given again later each time.
    pub(crate) failing: Option<Failing>,
    /// Since this node's last promotion has failed, it doesn't stand for a while: each reign that isn't admitted costs a
    /// number, and those aren't for free.
    pub(crate) rest: Option<Backoff>,
    pub(crate) role: Role,
    /// The copy that could not be rewound: another try wouldn't do better.
    pub(crate) beyond_rewinding: DataDirId,
    /// The copy that is given up for a new one from the holder of this reign: it lacks WAL which that one has no more, or
    /// an operator wants it so.
    pub(crate) given_up: Option<(DataDirId, Epoch)>,
    /// From where on commits wait for what is in force, if for anything.
    pub(crate) since: Option<Since>,
    /// When this holder has last made PostgreSQL writable, or has begun.
    pub(crate) opened: Time,
    /// The copies of the members that the order under way is about to let commits wait for.
    pub(crate) requiring: BTreeMap<Name, DataDirId>,
    /// A reason to do nothing any more.
    pub(crate) frozen: Option<NeedsOperator>,
    pub(crate) pending: Option<Pending>,
    pub(crate) restart: Option<Restart>,
    /// People want hands off.
    pub(crate) pause: Pause,
    /// The agent is to stop.
    pub(crate) exiting: bool,
}

/// Collects the effects of one input.
pub(crate) struct Out {
    pub now: Time,
    effects: Vec<Effect>,
}

impl Out {
    pub fn push(&mut self, effect: Effect) {
        self.effects.push(effect);
    }

    pub fn tell(&mut self, event: Event) {
        self.effects.push(Effect::Tell(event));
    }
}

/// Why a node wants to be woken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Timer {
    /// The first step after the start.
    Begin,
    /// A beat is due.
    Beat,
    /// The fence is near, or falls.
    Fence,
    /// A failed request or order, or a fence that isn't acknowledged, is due again.
    Again,
    /// The last proof that the primary does its work is too old.
    Health,
    /// The lease of another lapses, or a candidate's patience ends.
    Election,
    /// An operator waits for an answer.
    Answer,
}

/// More role changes than this for a single input mean a cycle.
const STEPS_MAX: usize = 16;

impl Node {
    /// A node whose agent has just started. `boot` is drawn at random for each life of an agent; `saved` is what was
    /// found beside the data.
    pub fn new(config: Arc<Config>, boot: Incarnation, saved: PersistentState) -> Node {
        let pause = Pause { wanted: config.paused, ..Pause::default() };
        Node {
            config,
            boot,
            draws: 0,
            next_op: 0,
            look: false,
            saved,
            view: Arc::default(),
            seen: Time(0),
            read: None,
            stale: true,
            asking: None,
            ask_again: Time(0),
            lease: None,
            armed: None,
            arm_again: Time(0),
            guard_lost: false,
            instance: Instance::Unknown,
            full: false,
            offered: None,
            health: Health::default(),
            successor_seen: None,
            queries_peers: false,
            silent: false,
            reached: Time(0),
            bound: None,
            streamed: BTreeMap::new(),
            admission: (Epoch(0), Time(0)),
            blind: Blind::Untried,
            lane: None,
            order_again: Time(0),
            failing: None,
            rest: None,
            role: Role::Starting,
            beyond_rewinding: DataDirId(0),
            given_up: None,
            since: None,
            opened: Time(0),
            requiring: BTreeMap::new(),
            frozen: None,
            pending: None,
            restart: None,
            pause,
            exiting: false,
        }
    }

    /// Takes an input at time `now`, which never goes back, and says what is to be done.
    #[must_use]
    pub fn handle(&mut self, now: Time, input: Input) -> Vec<Effect> {
        let mut out = Out { now, effects: Vec::new() };
        self.excuse_absence(now);
        self.excuse_followers(now);
        self.absorb(&mut out, input);
        self.advance(&mut out);
        self.check(now);
        out.effects
    }

    /// The next time after `now` at which [`Input::Wake`] is wanted, and why.
    #[must_use]
    pub fn deadline(&self, now: Time) -> Option<(Time, Timer)> {
        let mut next: Option<(Time, Timer)> = None;
        self.timers(now, &mut |time, timer| {
            if time > now && next.is_none_or(|known| (time, timer) < known) {
                next = Some((time, timer));
            }
        });
        next
    }

    /// Whether it waits for an answer of the store, or has to ask.
    pub fn awaits_store(&self) -> bool {
        self.asking.is_some() || self.stale
    }

    /// Whether the agent is shutting down.
    pub fn is_exiting(&self) -> bool {
        self.exiting
    }

    /// What the node is doing.
    pub fn role(&self) -> &Role {
        &self.role
    }

    /// The settings it was started with.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// What it knows of the store.
    pub fn view(&self) -> &View {
        &self.view
    }

    /// Since when reign and beat are unchanged, as far as it has seen.
    pub fn unchanged_since(&self) -> Time {
        self.seen
    }

    /// What it knows of the local instance.
    pub fn instance(&self) -> &Instance {
        &self.instance
    }

    /// What it keeps beside the data.
    pub fn persistent_state(&self) -> &PersistentState {
        &self.saved
    }

    /// Its lease, if it holds one.
    pub fn lease(&self) -> Option<&Lease> {
        self.lease.as_ref()
    }

    /// Whether this node may be called the primary at `now`: it holds the lease, its authority lasts, and its
    /// PostgreSQL is writable and lets clients in (invariant I12).
    pub fn is_primary(&self, now: Time) -> bool {
        let open = matches!(&self.instance, Instance::Primary { acks, .. } if *acks != SyncStandbys::block_commits());
        open && self.is_leader(now)
    }

    /// The same, also while its PostgreSQL is started again in place.
    pub fn is_leader(&self, now: Time) -> bool {
        matches!(self.role, Role::Primary(_)) && self.leads_until().is_some_and(|end| now < end)
    }

    /// Why this node can't go on by itself, if so (invariant I16: no node is stuck without saying why).
    pub fn needs_operator(&self) -> Option<NeedsOperator> {
        let by_hand = self.saved.is_promoted_by_hand().then_some(NeedsOperator::PromotedByHand);
        let deserted = self.pause.deserted.then_some(NeedsOperator::Deserted);
        self.frozen.or(self.store_is_behind()).or(by_hand).or(deserted)
    }

    fn absorb(&mut self, out: &mut Out, input: Input) {
        match input {
            Input::Wake => {}
            Input::News(WatchEvent::Changed(revision, records)) => {
                self.see_records(out.now, records, revision)
            }
            Input::News(WatchEvent::Interrupted) => self.doubt_below(Epoch(u32::MAX)),
            Input::Answered(id, response) => self.answered(out, id, response),
            Input::Performed(id, performed) => self.performed(out, id, performed),
            // While an order is carried out, its answer tells how the instance is; a look in between would show a
            // state that is just being changed.
            Input::Instance(found) => {
                if self.lane.is_none() {
                    self.note_proof(out.now, matches!(found.instance, Instance::Primary { .. }));
                    self.see_instance(out.now, found);
                }
            }
            Input::Guard(guard) => self.hear_guard(out, guard),
            Input::Contact(contact) if contact.epoch == self.view.epoch().next() => {
                self.note_successor(contact)
            }
            Input::Contact(contact) => self.hear_holder(contact),
            Input::Promised(promise) => self.promised(out, promise),
            Input::Operator(request, command) => self.commanded(out, request, command),
        }
    }

    /// Takes over what a look has found.
    pub(crate) fn see_instance(&mut self, now: Time, Observation { instance, saved, full }: Observation) {
        self.recognise_copy(saved);
        // WAL of an epoch that this node hasn't heard of: either the store has moved on, or somebody promoted by hand. The
        // store has to be asked before anything is concluded from it.
        if let Some(data) = instance.data().filter(|data| data.position.epoch > self.view.epoch()) {
            self.doubt_below(data.position.epoch);
        }
        if instance != Instance::Unknown {
            self.blind = Blind::Untried;
            self.offered = self.offered.take().filter(|_| full);
            self.full = full;
        }
        if let Instance::Primary { followers, .. } = &instance
            && self.config.forget_after > Span::ZERO
        {
            self.streamed.extend(followers.keys().map(|name| (name.clone(), now)));
        }
        let torn = self.saved.mending && matches!(instance, Instance::Stopped { .. });
        self.instance = if torn { Instance::Incomplete } else { instance };
        self.saved.detect_manual_promotion(&self.instance);
        self.note_synchronous_end();
    }

    /// An order may have put another copy in place without our having heard of it: what lies beside the data says whose
    /// it is. About the same copy this node knows at least as much as was made durable.
    fn recognise_copy(&mut self, saved: Option<PersistentState>) {
        let Some(saved) = saved.filter(|saved| saved.copy != self.saved.copy) else { return };
        self.saved = PersistentState { highest: saved.highest.max(self.saved.highest), ..saved };
    }

    fn hear_guard(&mut self, out: &mut Out, guard: Guard) {
        match guard {
            Guard::Idle => self.armed = None,
            Guard::Armed { epoch, until } => {
                let known = self.armed.filter(|(known, until)| *known == epoch && *until < NEVER);
                let known = known.map(|(_, until)| until);
                self.armed = Some((epoch, known.map_or(until, |known| known.max(until))));
                self.arm_again = Time(0);
            }
            Guard::Lost => {
                self.armed = None;
                if !core::mem::replace(&mut self.guard_lost, true) {
                    out.tell(Event::GuardLost);
                }
            }
        }
    }

    fn advance(&mut self, out: &mut Out) {
        self.watch_lease(out);
        self.tend_fence(out);
        if self.guard_lost {
            self.make_sure_of_end(out);
        }
        self.learn_lineage();
        let settled = (0..STEPS_MAX).any(|_| !self.step(out));
        assert!(settled, "a cycle of roles at {:?}", self.role);
        self.watch_lease(out);
        self.notice_desertion(out);
        self.beat(out);
        self.tend_request(out);
        self.tend_restart(out);
        self.refresh(out);
        self.publish(out);
    }

    /// PostgreSQL may have followed its source onto a newer timeline by itself, also just before it was promoted. Nobody could
    /// follow if that stayed unknown.
    fn learn_lineage(&mut self) {
        self.saved.detect_manual_promotion(&self.instance);
        let Some(data) = self.instance.data().filter(|data| !lineage::is_known(&self.saved, data)) else {
            return;
        };
        if self.stale {
            return;
        }
        let followed = lineage::followed(&self.view, &self.saved, data);
        lineage::extend(&mut self.saved.lineage, &followed);
        // Not of a promotion by hand: that number was never given.
        self.saved.highest = self.saved.highest.max(followed.last().map_or(Epoch(0), |(last, _)| *last));
    }

    pub(crate) fn new_op(&mut self) -> OpId {
        self.next_op += 1;
        OpId(self.next_op)
    }

    /// A number that no other draw of this or another agent yields, as far as `boot` is random.
    pub(crate) fn draw(&mut self) -> u64 {
        self.draws += 1;
        let mut z = self.boot.0.wrapping_add(self.draws.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)).max(1)
    }

    fn timers(&self, now: Time, timer: &mut dyn FnMut(Time, Timer)) {
        let idle = self.asking.is_none() && self.lane.is_none() && now >= self.ask_again;
        if self.read.is_none() && idle {
            timer(now + Span(1), Timer::Begin);
        }
        timer(self.ask_again, Timer::Again);
        timer(self.order_again, Timer::Again);
        self.failing.iter().for_each(|failing| timer(failing.backoff.until, Timer::Again));
        timer(self.arm_again, Timer::Again);
        if let (Some(lease), Some(fence)) = (&self.lease, self.fence()) {
            if lease.sending.is_none() {
                timer(lease.next, Timer::Beat);
            }
            if fence < NEVER {
                timer(fence, Timer::Fence);
                timer(fence - self.config.demote_lead, Timer::Fence);
            }
        }
        if let Some(reign) = self.view.reign.as_ref().filter(|reign| self.may_be_deserted(reign)) {
            timer(self.lease_expiry(reign), Timer::Election);
        }
        if let Some(pending) = &self.pending {
            timer(pending.until, Timer::Answer);
        }
        self.restart.iter().for_each(|restart| timer(restart.until, Timer::Answer));
        self.role_timers(timer);
    }

    /// What must hold after every input, whatever has happened. It stays on in production: a panic here leaves the
    /// guard in charge.
    fn check(&self, now: Time) {
        let holds = matches!(self.role, Role::Promoting | Role::Primary(_) | Role::Leaving(_));
        assert!(self.lease.is_none() || holds, "a lease in role {:?}", self.role);
        let needs = matches!(self.role, Role::Promoting | Role::Primary(_));
        assert!(self.lease.is_some() || !needs, "no lease in role {:?}", self.role);
        if let Some(lease) = &self.lease {
            assert!(self.saved.highest >= lease.epoch, "a lease above the highest epoch seen");
            assert!(
                self.frozen.is_none() || matches!(self.role, Role::Leaving(_)),
                "frozen, and holds the lease"
            );
            let fence = self.fence().unwrap_or_default();
            assert!(now < fence, "a lease after its fence");
            // By an earlier agent of this reign that counted on a longer T, which the reign still promises.
            let longer = self.view.reign.as_ref().map_or(Span::ZERO, |reign| reign.ttl - self.config.ttl);
            let beyond = |(epoch, until): (Epoch, Time)| {
                epoch == lease.epoch && until > fence + longer && until < NEVER
            };
            assert!(!self.armed.is_some_and(beyond), "the guard is armed beyond the fence");
            // A beat of ours that nobody answered may be seen since: what was sent after it will be refused.
            let published = self.view.beat.as_ref().filter(|beat| beat.revision == lease.beat);
            let published = published.filter(|_| self.admitted() == lease.epoch);
            let least = published.map_or(Lsn(0), |beat| beat.end);
            let goes_back = |record: &Record| matches!(record, Record::Beat(beat) if beat.end < least);
            let sent = lease.sending.iter().flat_map(|sending| &sending.put);
            assert!(!sent.into_iter().any(goes_back), "the published end of WAL goes back");
        }
        let ascending = self.saved.lineage.windows(2).all(|pair| pair[0].0 < pair[1].0);
        assert!(ascending, "the lineage {:?} does not ascend", self.saved.lineage);
    }
}
