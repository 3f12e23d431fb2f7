//! The record of a procedure, and a node that is held for a restore or an upgrade.

use crate::host::*;
use primacy_core::instance::Data;
use primacy_core::policy::procedure::{
    Cleanup, Facts, Goal, Procedure, Report, Restart, Restore, Stage, Step, Upgrade, next, switch,
};
use primacy_core::{DataDirId, Input, Lsn, Name, Position, Revision, Span, SystemId};
use std::collections::BTreeSet;
use std::sync::Arc;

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
    b.step(Input::Hold(true));
    assert_eq!(b.node.eligibility(), None);
    assert_eq!(step(&in_stage(restore(), Stage::Stop), &b, &["b"], secs(0)), Step::Wait);
    b.step(Input::Hold(false));
    assert!(b.node.eligibility().is_some());
}

#[test]
fn held_primary_releases_its_lease_and_leads_again_after_an_abort() {
    let mut a = Host::primary();
    a.step(Input::Hold(true));
    a.settle();
    assert!(a.node.has_stood_down(a.now), "{}", a.role());
    assert!(a.node.view().lease.as_ref().unwrap().released.is_some());
    a.step(Input::Hold(false));
    crate::sync_replication::run_until(&mut a, |a| a.role() == "primary");
}

fn upgrade(source: &str) -> Goal {
    Goal::Upgrade(Upgrade::new(source.into(), "18".into()))
}

/// A primary that has stopped for an upgrade, in the stage in which the members link their files, and the upgraded data.
fn stopped_for_upgrade() -> (Host, Procedure, Data) {
    let mut a = Host::primary();
    a.step(Input::Hold(true));
    a.settle();
    let stopped = step(&in_stage(upgrade("a"), Stage::Stop), &a, &["a", "b", "c"], secs(0));
    let Step::Enter(Stage::Convert { lease, end }) = stopped else { panic!("{stopped:?}") };
    let (old, timeline) = (a.node.instance().data().unwrap(), end.epoch.next());
    let forks = old.forks.iter().map(|(epoch, fork)| (*epoch, *fork)).chain([(timeline, end)]).collect();
    let copy =
        Data { system: SystemId(99), position: Position { epoch: timeline, ..end }, forks: Arc::new(forks) };
    (a, in_stage(upgrade("a"), Stage::Link { lease, end }), copy)
}

#[test]
fn upgrade_needs_every_member_and_the_same_primary() {
    let a = Host::primary();
    let all: Vec<_> = a.node.view().members.keys().map(Name::as_str).collect();
    assert_eq!(step(&in_stage(upgrade("a"), Stage::Check), &a, &all, secs(0)), Step::Work);
    let b = Host::standby();
    assert!(is_abort(&step(&in_stage(upgrade("b"), Stage::Prepare), &b, &["a", "b"], secs(0))));
    assert!(is_abort(&step(&in_stage(upgrade("a"), Stage::Prepare), &b, &["b"], secs(0))));
}

#[test]
fn upgrade_switches_only_to_data_that_continues_the_released_lease() {
    let (a, procedure, copy) = stopped_for_upgrade();
    let switches = |mut procedure: Procedure, copy: &Data| {
        switch(&mut procedure, &a.node, copy, DataDirId(7)).is_ok() && !procedure.may_abort()
    };
    assert!(switches(procedure.clone(), &copy));
    let Stage::Link { lease, end } = procedure.stage else { unreachable!() };
    let outdated = in_stage(upgrade("a"), Stage::Link { lease: Revision(lease.0 - 1), end });
    assert!(is_abort(&step(&outdated, &a, &["a"], secs(0))) && !switches(outdated, &copy));
    let later = Position { lsn: Lsn(end.lsn.0 + 1), ..end };
    assert!(!switches(in_stage(upgrade("a"), Stage::Link { lease, end: later }), &copy));
}

#[test]
fn only_the_source_of_an_upgrade_is_released_at_its_start() {
    let holds =
        |stage| ["a", "b"].map(|name| in_stage(upgrade("a"), Stage::clone(&stage)).holds(&name.into()));
    assert_eq!(
        [Stage::Prepare, Stage::Stop, Stage::Start, Stage::Finish].map(holds),
        [[false; 2], [true; 2], [false, true], [false; 2]]
    );
}

#[test]
fn source_without_a_verified_directory_resumes_before_the_upgrade_ends() {
    let (mut a, mut procedure, _) = stopped_for_upgrade();
    procedure.reports.insert("a".into(), Report::Done);
    let Step::Enter(resume @ Stage::Resume { .. }) = step(&procedure, &a, &["a"], secs(0)) else {
        panic!("the upgrade continues")
    };
    procedure.enter(resume);
    assert!(!procedure.holds(&"a".into()) && procedure.holds(&"b".into()) && !procedure.may_abort());
    assert_eq!(step(&procedure, &a, &["a"], secs(0)), Step::Work);
    assert!(
        is_abort(&step(&procedure, &a, &["a"], secs(16))) && is_abort(&step(&procedure, &a, &["b"], secs(0)))
    );
    a.step(Input::Hold(false));
    crate::sync_replication::run_until(&mut a, |a| a.role() == "primary");
    assert!(is_abort(&step(&procedure, &a, &["a"], secs(0))));
}

#[test]
fn removed_member_does_not_block_an_upgrade_or_its_cleanup() {
    let a = Host::primary();
    let running = BTreeSet::from([Name::from("a")]);
    let others: Vec<Name> =
        a.node.view().members.keys().filter(|name| !running.contains(*name)).cloned().collect();
    assert!(!others.is_empty());
    for goal in [upgrade("a"), Goal::Cleanup(Cleanup::default())] {
        let procedure = in_stage(goal, Stage::Check);
        let mut facts = Facts::new(&a.node, a.now, &running, a.now);
        assert!(is_abort(&next(&procedure, &facts)));
        facts.removed = &others;
        assert_eq!(next(&procedure, &facts), Step::Work);
    }
}

#[test]
fn source_of_an_upgrade_is_held_after_its_standbys_or_a_timeout() {
    let a = Host::primary();
    let mut goal = Upgrade::new("a".into(), "18".into());
    goal.checksums = [("a".into(), true), ("b".into(), true)].into();
    let mut procedure = in_stage(Goal::Upgrade(goal), Stage::Stop);
    assert!(!procedure.holds(&"a".into()) && procedure.holds(&"b".into()));
    assert_eq!(step(&procedure, &a, &["a", "b"], secs(0)), Step::Wait);
    assert_eq!(step(&procedure, &a, &["a", "b"], secs(6)), Step::Report(Report::Done));
    procedure.reports.insert("b".into(), Report::Done);
    assert!(procedure.holds(&"a".into()));
}
