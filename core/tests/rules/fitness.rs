//! Members whose servers would answer wrongly.

use crate::host::*;
use crate::switchover::target;
use primacy_core::store::{Member, Record, Refusal};
use primacy_core::{Event, Finding, Fitness, Input};

fn publish(host: &mut Host, name: &str, fitness: Fitness) {
    host.write_watched([Record::Member(Member { fitness, ..member(name, 1) })]);
}

/// The successor or the refusal of a switchover, if `b` has this fitness and `c` streams or not.
fn switchover(fitness: Fitness, to: Option<&str>, followers: &[(&str, u64)]) -> Result<String, Refusal> {
    let mut a = Host::primary_of(followers);
    publish(&mut a, "b", fitness);
    a.settle();
    target(&mut a, to)
}

#[test]
fn switchover_prefers_a_fit_standby() {
    let both = [("b", 200), ("c", 200)];
    assert_eq!(switchover(Fitness::Fit, None, &both), Ok("b".to_owned()));
    for fitness in [Fitness::OtherCollations, Fitness::CorruptPages, Fitness::MissingSoftware] {
        assert_eq!(switchover(fitness, None, &both), Ok("c".to_owned()), "{fitness}");
    }
}

#[test]
fn switchover_to_the_only_standby_needs_a_fault_that_is_repaired_or_accepted() {
    let only = [("b", 200)];
    assert_eq!(switchover(Fitness::OtherCollations, None, &only), Ok("b".to_owned()));
    assert_eq!(switchover(Fitness::CorruptPages, None, &only), Err(Refusal::Unfit));
    assert_eq!(switchover(Fitness::CorruptPages, Some("b"), &only), Ok("b".to_owned()));
    assert_eq!(switchover(Fitness::MissingSoftware, Some("b"), &only), Err(Refusal::Unfit));
}

#[test]
fn reads_need_a_fit_standby_and_indexes_in_its_order() {
    use Fitness::{CorruptPages, Fit, MissingSoftware, OtherCollations};
    for (own, leader, serves) in [
        (Fit, Fit, true),
        (Fit, CorruptPages, true),
        (Fit, OtherCollations, false),
        (OtherCollations, Fit, false),
        (MissingSoftware, Fit, false),
        (CorruptPages, Fit, false),
        (CorruptPages, CorruptPages, true),
    ] {
        let mut b = Host::standby();
        b.input(Input::Found(Finding::Fitness(own)));
        publish(&mut b, "a", leader);
        assert_eq!(b.node.serves_reads(), serves, "{own}, with a leader that has {leader}");
    }
}

#[test]
fn unfit_new_primary_hands_over_only_to_a_fitter_standby() {
    for (theirs, hands_over) in [(Fitness::Fit, true), (Fitness::OtherCollations, false)] {
        let mut a = Host::elected();
        a.input(Input::Found(Finding::Fitness(Fitness::OtherCollations)));
        publish(&mut a, "b", theirs);
        a.settle();
        a.observe(writable(at(2, 200), &[("b", 200)]));
        a.settle();
        assert_eq!(a.take_events().contains(&Event::PrimaryUnfit { to: "b".into() }), hands_over, "{theirs}");
    }
}

#[test]
fn running_primary_that_finds_corrupt_pages_stays() {
    let mut a = Host::primary_of(&[("b", 200)]);
    a.input(Input::Found(Finding::Fitness(Fitness::CorruptPages)));
    a.observe(writable(at(2, 200), &[("b", 200)]));
    a.settle();
    assert!(a.node.is_primary(a.now));
}
