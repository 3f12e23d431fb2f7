use super::{Walker, canonicalise, walk};
use crate::worlds::{WORLDS, WorldSpec};
use primacy_core::pause;
use primacy_core::store::{Key, View};
use primacy_core::visit::StateVisitor;
use primacy_core::{DataDirId, Epoch, Incarnation, Nonce, OpId, Revision, Span, Time};
use primacy_sim::rng::Rng;
use primacy_sim::world::event::{Event, HostId};
use primacy_sim::world::{StepOutput, World};
use std::collections::HashSet;
use std::sync::Arc;

/// The number of steps in each random walk.
const STEPS: usize = 300;

/// The number of ticks by which `Disguise` shifts this host's clock forward.
fn ahead(host: HostId) -> u64 {
    5_000 + 321 * u64::from(host)
}

/// Rewrites a world into an equivalent one with shifted clocks, gaps between revisions, and other nonces and
/// IDs.
struct Disguise {
    /// The clock shift of the host being visited.
    ahead: u64,
}

impl Disguise {
    fn apply(world: &World) -> World {
        let mut other = world.clone();
        walk(&mut other, &mut Disguise { ahead: 0 });
        for (host, machine) in (0..).zip(&mut other.hosts) {
            machine.clock.offset += ahead(host) as i64;
            machine.boot.0 += 77;
        }
        for envelope in &mut other.flights {
            envelope.id += 40;
        }
        other.next_flight += 40;
        other
    }
}

/// Maps a number to another one, preserving equality, 0 and the order of counters. An incarnation can be any number.
fn gap(number: u64) -> u64 {
    if number == 0 { 0 } else { number.wrapping_mul(3).wrapping_add(50) }
}

impl Disguise {
    fn shift(&self, time: &mut Time) {
        time.0 += if *time == pause::NEVER { 0 } else { self.ahead };
    }
}

impl StateVisitor for Disguise {
    fn past(&mut self, time: &mut Time, _: Span) {
        self.shift(time);
    }
    fn seen(&mut self, seen: &mut Time, asked: &mut [&mut Time], awaited: Option<&mut Time>, _: &[Span]) {
        awaited.into_iter().for_each(|time| self.shift(time));
        self.shift(seen);
        asked.iter_mut().for_each(|time| self.shift(time));
    }
    fn armed(&mut self, _: &mut Epoch, until: &mut Time) {
        self.shift(until);
    }
    fn due(&mut self, time: &mut Time) {
        self.shift(time);
    }
    fn revision(&mut self, _: &Key, revision: &mut Revision) {
        revision.0 = gap(revision.0);
    }
    fn committed(&mut self, revision: &mut Revision) {
        revision.0 = gap(revision.0);
    }
    fn known(&mut self, revision: &mut Revision) {
        revision.0 = gap(revision.0);
    }
    fn answered(&mut self, revision: &mut Revision) {
        revision.0 = gap(revision.0);
    }
    fn floor(&mut self, revision: &mut Revision) {
        revision.0 = gap(revision.0);
    }
    fn nonce(&mut self, nonce: &mut Nonce) {
        nonce.0 = gap(nonce.0);
    }
    fn boot(&mut self, boot: &mut Incarnation) {
        boot.0 = gap(boot.0);
    }
    fn copy(&mut self, copy: &mut DataDirId) {
        copy.0 = gap(copy.0);
    }
    fn op(&mut self, op: &mut OpId) {
        op.0 += if op.0 == 0 { 0 } else { 9 };
    }
    fn last_op(&self) -> u32 {
        1_000_000
    }
    fn met(&mut self, _: &mut Arc<View>) -> bool {
        false
    }
    fn became(&mut self, _: Arc<View>, _: &mut Arc<View>) {}
}

impl Walker for Disguise {
    fn enter(&mut self, host: HostId, _: Time) {
        self.ahead = ahead(host);
    }
    fn kill_deadline(&mut self, until: &mut Time) {
        self.shift(until);
    }
}

fn canonical(world: &World) -> World {
    let mut canonical = world.clone();
    canonicalise(&mut canonical);
    canonical
}

/// The world after an event, not canonicalized.
fn after(world: &World, event: &Event) -> Option<World> {
    let mut after = world.clone();
    let happened = after.apply(event, &mut StepOutput::default());
    after.count_event(event);
    happened.then_some(after)
}

/// All successor states, in canonical form.
fn future(world: &World) -> HashSet<World> {
    let following = world.events().into_iter().filter_map(|event| after(world, &event));
    following.map(|world| canonical(&world)).collect()
}

/// The worlds along a random walk, none of which is canonicalized.
fn walked(spec: &WorldSpec) -> Vec<World> {
    let begin = Disguise::apply(&spec.initial_state());
    let (mut rng, mut met) = (Rng::new(7), vec![begin.clone()]);
    while met.len() < STEPS {
        let world = &met[met.len() - 1];
        let mut next: Vec<_> = world.events().iter().filter_map(|event| after(world, event)).collect();
        let chosen = rng.next_u64() as usize % next.len().max(1);
        met.push(if next.is_empty() { begin.clone() } else { next.swap_remove(chosen) });
    }
    met
}

#[test]
fn ids_and_clock_offsets_are_irrelevant() {
    for world in WORLDS.iter().flat_map(walked) {
        let disguised = Disguise::apply(&world);
        assert_ne!(disguised, world);
        assert_eq!(canonical(&disguised), canonical(&world));
    }
}

#[test]
fn canonicalization_is_idempotent() {
    for world in WORLDS.iter().flat_map(walked) {
        let once = canonical(&world);
        assert_eq!(canonical(&once), once);
    }
}

#[test]
fn a_world_and_its_canonical_form_have_the_same_future() {
    let mut different = HashSet::new();
    // Skip worlds with slow clocks. Canonicalization lets a clock that times no lease lose its next tick at
    // once, so the canonical form has more successors there.
    for spec in WORLDS.iter().filter(|spec| spec.initial_state().setup.bounds.drift_every == 0) {
        for world in &walked(spec) {
            let canonical = canonical(world);
            assert_eq!(future(&canonical), future(world), "{}", spec.name);
            different.insert(canonical);
        }
    }
    assert!(different.len() > STEPS / 3, "the walks visited only {} states", different.len());
}

#[test]
fn equal_views_are_shared() {
    let begin = WorldSpec::find("any-single-fault").expect("the world").initial_state();
    let disguised = Disguise::apply(&begin);
    let shared = |world: &World| {
        let nodes = world.hosts.iter().filter_map(|machine| machine.node());
        nodes.filter(|node| std::ptr::eq(node.view(), &*world.store.view)).count()
    };
    assert_eq!(shared(&disguised), 0, "each node has its own view");
    assert_eq!(shared(&canonical(&disguised)), 3);
    let once = canonical(&begin);
    assert!(
        Arc::ptr_eq(&once.store.view, &begin.store.view),
        "an unchanged view is shared with the original world"
    );
}

/// Whether a change to a world's initial state changes its canonical form.
fn is_visible(change: impl Fn(&mut World)) -> bool {
    let begin = WORLDS[0].initial_state();
    let mut changed = begin.clone();
    change(&mut changed);
    canonical(&changed) != canonical(&begin)
}

#[test]
fn remaining_lease_time_matters() {
    assert!(is_visible(|world| world.host(0).clock.offset += 1), "the leader has one tick less");
    assert!(is_visible(|world| world.host(1).clock.offset += 1), "the candidate has waited a tick longer");
}

#[test]
fn leader_and_nonce_matter() {
    let change = |world: &mut World, change: fn(&mut primacy_core::store::LeaseRecord)| {
        let lease = Arc::make_mut(&mut world.store.view).lease.as_mut().expect("a lease record");
        change(Arc::make_mut(&mut lease.value));
    };
    assert!(is_visible(|world| change(world, |lease| lease.holder = "b".into())));
    assert!(is_visible(|world| change(world, |lease| lease.nonce.0 += 1_000)), "no node knows this nonce");
}

#[test]
fn unseen_revision_matters() {
    assert!(is_visible(|world| {
        let view = Arc::make_mut(&mut world.store.view);
        view.heartbeat.as_mut().expect("a heartbeat").revision.0 += 1;
    }));
}

#[test]
fn messages_in_flight_matter() {
    let mut seen = 0;
    for world in walked(&WORLDS[0]) {
        for lost in 0..world.flights.len() {
            let mut without = world.clone();
            without.flights.remove(lost);
            assert_ne!(canonical(&without), canonical(&world));
            seen += 1;
        }
    }
    assert!(seen > 0, "no message was in flight");
}
