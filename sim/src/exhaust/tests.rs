use super::*;

fn switchover() -> Scenario {
    let text = "# x\nlasts 9s\n8s switchover requested at primary, to standby\n";
    primacy_scenarios::parse("x", text).unwrap()
}

fn options(pairs: u64, every: u64, seed: u64) -> Options {
    Options { scenarios: Vec::new(), pairs, every, seed, no_resume: false, only: Vec::new(), out: None }
}

#[test]
fn extra_fault_round_trips() {
    let extra = ExtraFault { step: 217, kind: "host dies a".parse().unwrap(), for_ms: 12_500 };
    assert_eq!(extra.to_string(), "217: host dies a for 12.500s");
    assert_eq!(extra.to_string().parse::<ExtraFault>().unwrap(), extra);
    assert!(format!("{:#}", "217".parse::<ExtraFault>().unwrap_err()).contains("STEP: FAULT"));
    assert!(
        format!("{:#}", "x: store down".parse::<ExtraFault>().unwrap_err())
            .contains("\"x\" is not a step number")
    );
}

/// Injecting a fault into a cloned run gives the same result as running from the start.
#[test]
fn cloned_run_equals_fresh_run() {
    let scenario = switchover();
    let search = Search::new(&scenario, &options(0, 1, 0));
    let mut play = Playback::of(&scenario, false);
    for _ in 0..search.first {
        play.next();
    }
    assert_eq!(play.clone().finish(search.first, &[]).fingerprint, search.plain_fingerprint);
    let extra = ExtraFault { step: search.first + 9, kind: "host dies a".parse().unwrap(), for_ms: 3_000 };
    let from_clone = play.finish(search.first, &[extra]);
    let from_the_beginning = Playback::of(&scenario, true).finish(0, &[extra]);
    assert_eq!(from_clone.fingerprint, from_the_beginning.fingerprint);
    assert_ne!(from_clone.fingerprint, search.plain_fingerprint);
    assert!(from_the_beginning.trace.contains("host a dies"), "{}", from_the_beginning.trace);
}

#[test]
fn covers_every_fault_at_every_step() {
    let scenario = switchover();
    let search = Search::new(&scenario, &options(50, 1, 7));
    assert!(
        search.faults.len() > 80 && search.end - search.first > 30,
        "{} {}",
        search.faults.len(),
        search.end
    );
    assert_eq!(search.runs(), (search.end - search.first) * search.faults.len() as u64 + 50);
    let pairs: Vec<_> = search.pairs.values().flatten().collect();
    assert_eq!(pairs.len(), 50);
    let in_order = |pair: &[ExtraFault; 2]| {
        search.first <= pair[0].step && pair[0].step <= pair[1].step && pair[1].step < search.end
    };
    assert!(pairs.iter().all(|pair| in_order(pair)));
}

#[test]
fn seeds_partition_the_steps() {
    let scenario = switchover();
    let turns = |seed| {
        let search = Search::new(&scenario, &options(0, 7, seed));
        (search.first..search.end).filter(|step| search.gets_single_faults(*step)).collect::<Vec<_>>()
    };
    let all = Search::new(&scenario, &options(0, 1, 0));
    let mut steps = (0..7).flat_map(turns).collect::<Vec<_>>();
    steps.sort_unstable();
    assert_eq!(steps, (all.first..all.end).collect::<Vec<_>>());
}

/// All faults are repaired when the scenario ends, so a later fault would be reported as a liveness failure.
#[test]
fn injects_nothing_after_the_fault_phase() {
    let scenario = switchover();
    let search = Search::new(&scenario, &options(0, 1, 0));
    let late = ExtraFault { step: search.end + 1_000, kind: "store down".parse().unwrap(), for_ms: 12_500 };
    let outcome = Playback::of(&scenario, false).finish(0, &[late]);
    assert_eq!((outcome.violation, outcome.fingerprint), (None, search.plain_fingerprint));
}

/// The node takes the manual promotion for its own, so the proved model must let it be elected again.
#[test]
fn election_winner_may_be_promoted_manually() {
    let text =
        "# x\nsynchronous standbys 1\nlasts 24s\n8s host dies primary for 12s\n12.447s manual promotion b\n";
    let outcome = Playback::of(&primacy_scenarios::parse("x", text).unwrap(), true).finish(0, &[]);
    assert_eq!(outcome.violation, None);
    assert!(outcome.trace.contains("as a member with all acknowledged commits"), "{}", outcome.trace);
}
