//! Rewrites a world into a canonical form, so that states with the same future count as one.
//!
//! Each rewrite preserves every property of the value that a node, the store or an invariant can observe. A world and
//! its canonical form are therefore bisimilar, and the search needs to explore only one of them.
//!
//! | Value | Observable property | Canonical form |
//! |---|---|---|
//! | A time on a host | Its distance from that host's current time; times of two hosts are never compared | The current time is the same number on every host |
//! | A deadline | Whether it has passed, and by how much, up to the maximum delay | No earlier than just past the maximum delay |
//! | The start of a wait | Whether the longest wait is over | No earlier than that wait requires |
//! | The time of a store read | Whether it is before or after each possible expiry of the lease, and whether it is just becoming overdue | Its distance from the last lease change, capped at the longest wait; its age if it is recent |
//! | A record's revision | Order and equality within that record, and that a new one is higher; for a WAL seal, also whether it is newer than the quorum record | Its rank among that record's revisions and the answered writes; 0 (absent) is kept |
//! | A view's revision | Whether a response replaces the view or is merged into it, which is equivalent without store rollbacks | Constants that select merging |
//! | Nonces, incarnations, data directory IDs | Equality | Numbered in order of appearance; 0 (none) is kept |
//! | Operation and message IDs | Equality within a host | Numbered in order of appearance |
//! | The order of messages in flight | Only which timed-out request is dropped beyond the limit; any message may arrive first | Sorted |
//!
//! There is no symmetry reduction over hosts. A tie between candidates is broken by name, so two worlds that differ
//! only in names have different futures.
//!
//! Store views that become equal share one allocation. This affects neither equality nor fingerprints, which use the
//! contents, and a write to a shared view copies it first. A traversal visits each shared view once, which suffices
//! because a view's contents do not depend on its owner and a renamed value keeps its new name.
//!
//! A node derives new nonces from its incarnation and a counter, both of which are reset here. They still cannot
//! collide: new nonces are 64-bit values, renamed ones are small, and different incarnations produce different ones.

use ahash::RandomState;
use primacy_core::pause;
use primacy_core::store::{Key, View};
use primacy_core::visit::{
    StateVisitor, visit_persistent_state, visit_request, visit_response, visit_shared, visit_view,
    visit_watch_event,
};
use primacy_core::{Command, DataDirId, Epoch, Incarnation, Nonce, OpId, Revision, Span, Time};
use primacy_sim::world::World;
use primacy_sim::world::event::HostId;
use primacy_sim::world::host::{Agent, Message, SimGuard};
use std::collections::BTreeMap;
use std::hash::Hash;
use std::sync::Arc;

#[cfg(test)]
mod tests;

/// The current time on every host's clock in a canonical world.
const NOW: u64 = 1_000;
/// A distance in ticks beyond any timeout. A time further ahead than this is never reached.
const NEVER: u64 = 10_000;
/// A revision higher than any that canonicalization assigns to a record.
const NEWEST: u64 = 1_000;

/// Rewrites a world into its canonical form.
pub(crate) fn canonicalise(world: &mut World) {
    let mut revisions = Revisions::default();
    walk(world, &mut revisions);
    let mut names = Names::new(world, revisions);
    walk(world, &mut names);
    normalize_rest(world);
}

/// The hash that identifies a canonical world.
pub(crate) fn fingerprint(world: &World) -> u64 {
    number(world)
}

/// A hash with fixed keys. It must be the same in every run, because it orders the messages in flight and so
/// decides which timed-out request is dropped.
fn number(value: &impl Hash) -> u64 {
    RandomState::with_seeds(1, 2, 3, 4).hash_one(value)
}

/// A [`StateVisitor`] that can also traverse the parts of the world outside the nodes.
trait Walker: StateVisitor {
    /// Called before the values that belong to this host, whose clock shows `now`.
    fn enter(&mut self, host: HostId, now: Time);
    /// Visits a kill deadline of the guard.
    fn kill_deadline(&mut self, until: &mut Time);
}

fn walk(world: &mut World, t: &mut dyn Walker) {
    visit_shared(&mut world.store.view, t);
    for host in 0..world.hosts.len() as HostId {
        t.enter(host, world.local(host));
        walk_host(world, host, t);
    }
    for at in 0..world.flights.len() {
        // The timestamp in a failsafe request is on the sender's clock.
        let host = if let Message::FailsafeRequest { by, .. } = world.flights[at].message {
            by
        } else {
            world.flights[at].host
        };
        let counts = world.setup.configs[usize::from(host)].lease_duration();
        t.enter(host, world.local(host));
        match &mut world.flights[at].message {
            Message::Ask(op, request) => {
                t.op(op);
                visit_request(request, t);
            }
            Message::Answer(op, response) => {
                t.op(op);
                visit_response(response, t);
            }
            Message::News(news) => visit_watch_event(news, t),
            Message::Done(op, result) => {
                t.op(op);
                result.found.saved.iter_mut().for_each(|saved| visit_persistent_state(saved, t));
            }
            Message::Arm(_, until) => t.kill_deadline(until),
            Message::Guard(primacy_core::Guard::Armed { until, .. }) => t.kill_deadline(until),
            Message::Guard(primacy_core::Guard::Idle | primacy_core::Guard::Lost) => {}
            Message::FailsafeRequest { asked, command, .. } => {
                t.past(asked, counts);
                if let Command::FailsafeRequest { nonce, .. } = command {
                    t.nonce(nonce);
                }
            }
            Message::Grant(grant) => t.past(&mut grant.asked, counts),
            Message::Pause(_) => {}
        }
    }
}

fn walk_host(world: &mut World, host: HostId, t: &mut dyn Walker) {
    let machine = world.host(host);
    for (op, until) in &mut machine.waiting {
        t.op(op);
        t.due(until);
    }
    if let Some((op, operation)) = &mut machine.order {
        t.op(op);
        t.due(&mut operation.start_by);
        t.due(&mut operation.until);
        visit_persistent_state(&mut operation.saved, t);
    }
    if let SimGuard::Running(fence) = &mut machine.guard {
        fence.visit_deadlines(&mut |deadline| t.kill_deadline(deadline));
    }
    visit_persistent_state(&mut machine.saved, t);
    match &mut machine.agent {
        Agent::Up(node) | Agent::Frozen(node) => node.visit(t),
        Agent::Down => {}
    }
}

/// Normalizes the values that the traversal does not visit.
fn normalize_rest(world: &mut World) {
    world.now = 0;
    for (host, machine) in (1u64..).zip(&mut world.hosts) {
        machine.clock.offset = NOW as i64;
        machine.clock.rests = if machine.clock_affects_lease() { machine.clock.rests } else { 0 };
        // Ensure that the next agent gets an unused incarnation.
        machine.boot = Incarnation(1_000_000 * host);
    }
    world.flights.sort_by_cached_key(|envelope| {
        // Messages within a host keep their order.
        let local = matches!(envelope.message, Message::Done(..) | Message::Guard(_) | Message::Arm(..));
        (envelope.host, !local, if local { 0 } else { number(&envelope.message) })
    });
    for (id, envelope) in (0..).zip(&mut world.flights) {
        envelope.id = id;
    }
    world.next_flight = world.flights.len() as u32;
}

/// The first pass: collects the revisions of each record.
///
/// A write's response carries one revision for several records, which may have been overwritten since. That
/// revision therefore gets its own rank, above all older and below all newer revisions of any record.
/// Revisions between two such writes are ranked per record.
#[derive(Default)]
struct Revisions {
    of: BTreeMap<Key, Vec<u64>>,
    committed: Vec<u64>,
    /// The canonical revision (rank) of each write in `committed`, in the same order.
    ranks: Vec<u64>,
    /// The views already visited.
    views: Vec<Arc<View>>,
}

/// The key under which this record's revisions are ranked. WAL seals are ranked together with the quorum
/// record, because elections compare their revisions.
fn compared_with(key: &Key) -> &Key {
    if matches!(key, Key::WalSeal(_)) { &Key::Quorum } else { key }
}

impl Revisions {
    fn sort(mut self) -> Revisions {
        for of in self.of.values_mut().chain([&mut self.committed]) {
            of.sort_unstable();
            of.dedup();
        }
        for at in 0..self.committed.len() {
            let below = self.of.values().map(|of| self.above_last(of, self.committed[at] - 1)).max();
            self.ranks.push(1 + below.unwrap_or(0));
        }
        self
    }

    /// The rank of a revision, starting at 1. Revision 0 (absent) has rank 0.
    fn rank(&self, key: &Key, revision: u64) -> u64 {
        self.above_last(self.of.get(compared_with(key)).map_or(&[], Vec::as_slice), revision)
    }

    /// The rank of the last answered write up to `revision`, plus one for each later revision in `of` up to
    /// `revision`. Only writes that are already ranked are considered.
    fn above_last(&self, of: &[u64], revision: u64) -> u64 {
        let ranked = self.committed.iter().zip(&self.ranks);
        let (last, rank) = ranked.take_while(|(write, _)| **write <= revision).last().unwrap_or((&0, &0));
        rank + of.iter().filter(|other| (last + 1..=revision).contains(other)).count() as u64
    }
}

impl StateVisitor for Revisions {
    fn past(&mut self, _: &mut Time, _: Span) {}
    fn seen(&mut self, _: &mut Time, _: &mut [&mut Time], _: Option<&mut Time>, _: &[Span]) {}
    fn armed(&mut self, _: &mut Epoch, _: &mut Time) {}
    fn due(&mut self, _: &mut Time) {}
    fn revision(&mut self, key: &Key, revision: &mut Revision) {
        let key = compared_with(key);
        match self.of.get_mut(key) {
            Some(of) => of.push(revision.0),
            None => drop(self.of.insert(key.clone(), vec![revision.0])),
        }
    }
    fn committed(&mut self, revision: &mut Revision) {
        self.committed.push(revision.0);
    }
    fn known(&mut self, _: &mut Revision) {}
    fn answered(&mut self, _: &mut Revision) {}
    fn floor(&mut self, _: &mut Revision) {}
    fn nonce(&mut self, _: &mut Nonce) {}
    fn boot(&mut self, _: &mut Incarnation) {}
    fn copy(&mut self, _: &mut DataDirId) {}
    fn op(&mut self, _: &mut OpId) {}
    fn last_op(&self) -> u32 {
        0
    }
    /// Visits a clone of the view. This pass changes nothing, so shared views must stay shared.
    fn met(&mut self, view: &mut Arc<View>) -> bool {
        if !self.views.iter().any(|other| Arc::ptr_eq(other, view)) {
            self.views.push(Arc::clone(view));
            visit_view(&mut View::clone(view), self);
        }
        true
    }
    fn became(&mut self, _: Arc<View>, _: &mut Arc<View>) {}
}

impl Walker for Revisions {
    fn enter(&mut self, _: HostId, _: Time) {}
    fn kill_deadline(&mut self, _: &mut Time) {}
}

/// The second pass: replaces each value with its canonical one.
struct Names {
    revisions: Revisions,
    nonces: Vec<u64>,
    boots: Vec<u64>,
    copies: Vec<u64>,
    /// The views already rewritten, each before and after.
    views: Vec<(Arc<View>, Arc<View>)>,
    /// The operation IDs seen so far on each host.
    ops: Vec<Vec<u32>>,
    host: usize,
    now: u64,
    late: u64,
}

impl Names {
    fn new(world: &World, revisions: Revisions) -> Names {
        Names {
            revisions: revisions.sort(),
            nonces: Vec::new(),
            boots: Vec::new(),
            copies: Vec::new(),
            views: Vec::new(),
            ops: vec![Vec::new(); world.hosts.len()],
            host: 0,
            now: 0,
            late: world.setup.bounds.late,
        }
    }

    /// Shifts a time so that the host's current time becomes `NOW`, but not to before `floor`.
    fn moved(&self, time: Time, floor: u64) -> Time {
        if time == pause::NEVER {
            return time;
        }
        let moved = (NOW + time.0).saturating_sub(self.now);
        Time(if moved > NOW + NEVER { NOW + 2 * NEVER } else { moved.max(floor) })
    }

    /// The number of ticks beyond which all overdue deadlines are equivalent: one more than the maximum timer
    /// delay. It is 0 if delays are unbounded, because it then does not matter how overdue a deadline is.
    fn lateness(&self) -> u64 {
        if self.late > NEVER { 0 } else { self.late + 1 }
    }
}

/// Numbers values from 1 in order of first appearance, and maps 0 to 0.
fn number_in_order(known: &mut Vec<u64>, value: u64) -> u64 {
    if value == 0 {
        return 0;
    }
    let at = known.iter().position(|other| *other == value).unwrap_or_else(|| {
        known.push(value);
        known.len() - 1
    });
    at as u64 + 1
}

impl StateVisitor for Names {
    fn past(&mut self, time: &mut Time, longest: Span) {
        *time = self.moved(*time, NOW - longest.0 - self.lateness());
    }

    fn seen(
        &mut self,
        seen: &mut Time,
        asked: &mut [&mut Time],
        awaited: Option<&mut Time>,
        moments: &[Span],
    ) {
        let longest = moments.last().map_or(0, |span| span.0);
        let moved = NOW - self.now.saturating_sub(seen.0).min(longest + 1 + self.lateness());
        let by_moment = |asked: Time| {
            let passed = moments.iter().rev().find(|moment| asked >= *seen + **moment);
            match passed {
                _ if asked.0 >= self.now => Time(NOW),
                Some(moment) => Time(moved + moment.0),
                None => Time(moved - 1),
            }
        };
        for asked in asked {
            **asked = by_moment(**asked);
        }
        if let Some(sent) = awaited {
            // A read is overdue after one tick.
            let is_recent = sent.0 + self.lateness() >= self.now;
            *sent = if is_recent { self.moved(*sent, 0) } else { by_moment(*sent) };
        }
        *seen = Time(moved);
    }

    fn armed(&mut self, epoch: &mut Epoch, until: &mut Time) {
        if until.0 <= self.now {
            (*epoch, *until) = (Epoch(0), Time(0));
        } else {
            *until = self.moved(*until, 0);
        }
    }

    fn due(&mut self, time: &mut Time) {
        *time = self.moved(*time, NOW - self.lateness());
    }

    fn revision(&mut self, key: &Key, revision: &mut Revision) {
        revision.0 = self.revisions.rank(key, revision.0);
    }

    fn committed(&mut self, revision: &mut Revision) {
        revision.0 = self.revisions.above_last(&[], revision.0);
    }

    fn known(&mut self, revision: &mut Revision) {
        revision.0 = NEWEST;
    }

    fn answered(&mut self, revision: &mut Revision) {
        revision.0 = 0;
    }

    fn floor(&mut self, revision: &mut Revision) {
        revision.0 = 0;
    }

    fn nonce(&mut self, nonce: &mut Nonce) {
        nonce.0 = number_in_order(&mut self.nonces, nonce.0);
    }

    fn boot(&mut self, boot: &mut Incarnation) {
        boot.0 = number_in_order(&mut self.boots, boot.0);
    }

    fn copy(&mut self, copy: &mut DataDirId) {
        copy.0 = number_in_order(&mut self.copies, copy.0);
    }

    fn op(&mut self, op: &mut OpId) {
        let known = &mut self.ops[self.host];
        if op.0 == 0 {
            return;
        }
        let at = known.iter().position(|other| *other == op.0).unwrap_or_else(|| {
            known.push(op.0);
            known.len() - 1
        });
        op.0 = at as u32 + 1;
    }

    fn last_op(&self) -> u32 {
        self.ops[self.host].len() as u32
    }

    fn met(&mut self, view: &mut Arc<View>) -> bool {
        let known = self.views.iter().find(|(before, _)| Arc::ptr_eq(before, view));
        known.map(|(_, after)| *view = Arc::clone(after)).is_some()
    }

    /// Shares the rewritten view with an equal one: its original if it is unchanged, or another rewritten
    /// view. This saves most of the search's memory, and work in the next traversal.
    fn became(&mut self, before: Arc<View>, view: &mut Arc<View>) {
        let same = [&before]
            .into_iter()
            .chain(self.views.iter().map(|(_, after)| after))
            .find(|other| *other == view);
        if let Some(same) = same {
            *view = Arc::clone(same);
        }
        self.views.push((before, Arc::clone(view)));
    }
}

impl Walker for Names {
    fn enter(&mut self, host: HostId, now: Time) {
        (self.host, self.now) = (usize::from(host), now.0);
    }

    fn kill_deadline(&mut self, until: &mut Time) {
        *until = self.moved(*until, 0);
    }
}
