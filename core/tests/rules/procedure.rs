//! The record of a procedure, and a node that is held for a restore.

use crate::host::*;
use primacy_core::policy::procedure::{Facts, Goal, Procedure, Report, Restart, Restore, Stage, Step, next};
use primacy_core::{Message, Name, Span};
use std::collections::BTreeSet;

fn restore() -> Goal {
    Goal::Restore(Restore::new("b".into(), "copy".into()))
}

fn restart(is_automatic: bool) -> Goal {
    let mut restart = Restart::default();
    (restart.is_automatic, restart.timeout) = (is_automatic, 60);
    Goal::Restart(restart)
}

fn in_stage(goal: Goal, stage: Stage) -> Procedure {
    let mut procedure = Procedure::begin(None, goal).unwrap();
    procedure.enter(stage);
    procedure
}

fn step(procedure: &Procedure, host: &Host, running: &[&str], age: Span) -> Step {
    let running: BTreeSet<Name> = running.iter().map(|name| (*name).into()).collect();
    next(procedure, &Facts::new(&host.node, host.now + age, &running, host.now))
}

fn is_abort(step: &Step) -> bool {
    matches!(step, Step::Enter(Stage::Aborted { .. }))
}

#[test]
fn only_an_idle_automatic_restart_and_a_stuck_restore_give_way() {
    let restarting = Stage::Restart { member: "b".into(), started: None, is_leader: false };
    for (last, goal, is_permitted) in [
        (in_stage(restart(false), Stage::Choose), restore(), false),
        (in_stage(restart(true), Stage::Choose), Goal::Rotation, true),
        (in_stage(restart(true), restarting), Goal::Rotation, false),
        (in_stage(Goal::Rotation, Stage::Rotate), restart(false), false),
        (in_stage(Goal::Rotation, Stage::Complete), restart(true), true),
        (in_stage(restore(), Stage::Stop), restore(), false),
        (in_stage(restore(), Stage::Start), restore(), true),
        (in_stage(restore(), Stage::Start), restart(false), false),
        (in_stage(Goal::Unknown, Stage::Unknown), restore(), false),
    ] {
        assert_eq!(
            Procedure::begin(Some(&last), goal.clone()).is_some(),
            is_permitted,
            "{goal:?} after {last:?}"
        );
    }
}

#[test]
fn missing_report_is_not_a_passed_check() {
    let (b, mut procedure) = (Host::standby(), in_stage(restore(), Stage::Check));
    assert_eq!(step(&procedure, &b, &["a", "b"], secs(0)), Step::Work);
    procedure.reports.insert("b".into(), Report::Done);
    assert_eq!(step(&procedure, &b, &["a", "b"], secs(0)), Step::Wait);
    assert!(is_abort(&step(&procedure, &b, &["a", "b"], secs(61))));
    assert_eq!(step(&procedure, &b, &["b"], secs(0)), Step::Enter(Stage::Prepare));
}

#[test]
fn failure_or_loss_of_the_source_aborts_only_before_the_switch() {
    let b = Host::standby();
    for (stage, aborts) in [(Stage::Prepare, true), (Stage::Stop, true), (Stage::Start, false)] {
        let mut procedure = in_stage(restore(), stage);
        assert_eq!(is_abort(&step(&procedure, &b, &["a"], secs(0))), aborts);
        procedure.reports.insert("a".into(), Report::Failed { reason: "full".into(), is_uncertain: false });
        assert_eq!(is_abort(&step(&procedure, &b, &["a", "b"], secs(0))), aborts);
    }
}

#[test]
fn held_standby_is_not_elected_and_waits_for_the_lease() {
    let mut b = Host::standby();
    assert!(b.node.eligibility().is_some());
    b.step(Message::Hold(true));
    assert_eq!(b.node.eligibility(), None);
    assert_eq!(step(&in_stage(restore(), Stage::Stop), &b, &["b"], secs(0)), Step::Wait);
    b.step(Message::Hold(false));
    assert!(b.node.eligibility().is_some());
}

#[test]
fn held_primary_releases_its_lease_and_leads_again_after_an_abort() {
    let mut a = Host::primary();
    a.step(Message::Hold(true));
    a.settle();
    assert!(a.node.has_stood_down(a.now), "{}", a.role());
    assert!(a.node.view().reign.as_ref().unwrap().released.is_some());
    a.step(Message::Hold(false));
    crate::sync_replication::run_until(&mut a, |a| a.role() == "primary");
}
