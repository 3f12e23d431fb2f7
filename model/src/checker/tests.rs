use super::Checker;
use crate::adapter::Adapter;
use crate::limits::{Limit, Limits};
use crate::outcome::Search;
use crate::step::Next;
use crate::worlds::{WORLDS, WorldSpec};
use primacy_sim::invariants::{first_violation, state_invariants};
use stateright::{Checker as _, Expectation, Model as _};
use std::time::Instant;

const BOTH: [Checker; 2] = [Checker::Stateright, Checker::Builtin];

fn search(spec: &'static WorldSpec, threads: usize) -> Search {
    Search { spec, threads, limits: Limits::default(), liveness_interval: None }
}

fn named(name: &str) -> &'static WorldSpec {
    WorldSpec::find(name).expect("the world")
}

#[test]
fn both_checkers_agree_on_a_whole_world() {
    let spec = named("bootstrap");
    let run = |checker: Checker, threads| {
        checker.explore(&Search { liveness_interval: Some(50), ..search(spec, threads) })
    };
    let builtin = run(Checker::Builtin, 2);
    assert_eq!(builtin.states, spec.states());
    assert!(builtin.ends.len() > 10 && builtin.reached.iter().all(Option::is_some));
    for threads in [1, 2] {
        let found = run(Checker::Stateright, threads);
        assert!(found.limit.is_none() && found.counterexample.is_none());
        assert_eq!((found.states, found.transitions), (builtin.states, builtin.transitions));
        assert_eq!(
            (found.ends.len(), found.coverage.missing()),
            (builtin.ends.len(), builtin.coverage.missing())
        );
        assert!(found.reached.iter().all(Option::is_some));
        assert!(threads > 1 || found.reached == builtin.reached);
    }
}

#[test]
fn both_checkers_agree_on_the_first_levels_of_every_world() {
    for spec in WORLDS {
        let limits = Limits { states: 500, ..Limits::default() };
        let builtin = Checker::Builtin.explore(&Search { limits, ..search(spec, 2) });
        let depth = builtin.depth.expect("the built-in checker knows the depth");
        assert!(builtin.counterexample.is_none() && depth > 2, "{}: depth {depth}", spec.name);
        // stateright counts the initial state as depth 1.
        let model = Adapter::for_explorer(search(spec, 1));
        let checker = model.checker().target_max_depth(depth + 1).spawn_bfs().join();
        assert_eq!(checker.unique_state_count(), builtin.states, "{}", spec.name);
    }
}

#[test]
fn every_invariant_and_goal_is_a_property() {
    for spec in WORLDS {
        let properties = Adapter::new(search(spec, 1), spec.initial_state()).properties();
        let count = |name, kind: Expectation| {
            properties.iter().filter(|it| it.name == name && it.expectation == kind).count()
        };
        assert!(state_invariants().all(|invariant| count(invariant.name, Expectation::Always) == 1));
        assert!(spec.situations().all(|goal| count(goal.name, Expectation::Sometimes) == 1), "{}", spec.name);
    }
}

#[test]
fn counterexample_is_shortest_and_replays() {
    let spec = WorldSpec::without_margin();
    let lengths = BOTH.map(|checker| {
        let found = checker.explore(&search(spec, 2)).counterexample.expect("a violation");
        let end =
            found.events.iter().fold(spec.initial_state(), |world, event| match spec.next(&world, event) {
                Next::World(after, _) => *after,
                Next::Nothing | Next::Assertion(_) => panic!("event is not enabled: {event}"),
            });
        assert_eq!(first_violation(&end).map(|it| (it.id, it.what)), Some((found.id, found.what)));
        assert!(found.is_shortest);
        found.events.len()
    });
    assert_eq!(lengths[0], lengths[1]);
}

#[test]
fn each_limit_stops_both_checkers() {
    let (spec, none) = (named("sync-failover"), Limits::default());
    for (limits, limit) in [
        (Limits { deadline: Some(Instant::now()), ..none }, Limit::Time),
        (Limits { memory_mib: Some(1), ..none }, Limit::Memory),
        (Limits { states: 300, ..none }, Limit::States),
    ] {
        for checker in BOTH {
            let outcome = checker.explore(&Search { limits, ..search(spec, 2) });
            assert_eq!(outcome.limit, Some(limit), "{checker:?}");
            assert!(outcome.states < spec.states());
        }
    }
}
