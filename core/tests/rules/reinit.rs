//! Re-cloning a standby at an operator's request.

use crate::host::*;
use primacy_core::instance::{Failure, Foreign, Instance, Op};
use primacy_core::output::Reply;
use primacy_core::store::{EpochRecord, LeaseRecord, Record, Refusal};
use primacy_core::{Command, Epoch, Event, Finding, Input};

fn request_reinit(b: &mut Host, consent: bool) -> Reply {
    b.command(Command::Reinit { consent });
    let mut replies = b.take_replies();
    assert_eq!(replies.len(), 1, "{replies:?}");
    replies.remove(0).1
}

/// An idle standby that streams from `a`.
fn following() -> Host {
    let mut b = Host::standby();
    let source = Some(("a".into(), Epoch(2)));
    b.observe(Instance::Standby {
        data: data(at(2, 150)),
        source,
        streaming: true,
        ready: true,
        starved: false,
    });
    b.take_events();
    b
}

#[test]
fn reinit_without_loss_needs_no_acceptance() {
    let mut b = following();
    assert_eq!(request_reinit(&mut b, false), Reply::Reinitializes);
    assert_eq!(b.take_events(), [Event::Reinitializes { source: "a".into(), position: at(2, 150) }]);
    let stop = b.take_operation();
    assert_eq!(stop.operation.op, Op::Stop);
    b.complete(&stop);
    let quarantine = b.take_operation();
    assert_eq!(
        (&quarantine.operation.op, quarantine.operation.left),
        (&Op::Quarantine, None),
        "no WAL is lost"
    );
    b.complete(&quarantine);
    let copy = b.take_operation();
    assert_eq!(copy.operation.op, Op::Clone("a".into()));
    b.complete(&copy);
    b.settle();
    assert_eq!(b.op(), None, "re-cloned only once");
}

#[test]
fn reinit_after_the_stream_has_ended_needs_a_later_heartbeat() {
    let mut b = following();
    b.write_watched([heartbeat(2, 140)]);
    let source = Some(("a".into(), Epoch(2)));
    b.observe(Instance::Standby {
        data: data(at(2, 150)),
        source,
        streaming: false,
        ready: true,
        starved: false,
    });
    assert_eq!(request_reinit(&mut b, false), Reply::MayLose { ours: at(2, 150), published: at(2, 140) });
    b.write_watched([heartbeat(2, 150)]);
    assert_eq!(request_reinit(&mut b, false), Reply::Reinitializes);
}

#[test]
fn quarantine_is_cancelled_by_new_leader() {
    let mut b = following();
    assert_eq!(request_reinit(&mut b, false), Reply::Reinitializes);
    let stop = b.take_operation();
    b.complete(&stop);
    let quarantine = b.take_operation().operation;
    assert_eq!(quarantine.op, Op::Quarantine);
    assert!(b.node.may_quarantine(&quarantine, b.now));
    b.write_watched([
        Record::Lease(lease_record(3, "c")),
        Record::Epoch(epoch_record(3, "c", Some(at(2, 160)))),
    ]);
    assert!(!b.node.may_quarantine(&quarantine, b.now));
}

/// A standby that has diverged: its WAL extends past byte 200, where `a` began epoch 3.
fn diverged() -> Host {
    Host::started(config("b"), persistent_state("b", &[1, 2]), store_led_by_a(3), in_recovery(at(2, 300)))
}

#[test]
fn reinit_with_unique_wal_requires_acceptance() {
    let mut b = diverged();
    let stop = b.take_operation();
    assert_eq!(request_reinit(&mut b, false), Reply::MayLose { ours: at(2, 300), published: at(3, 300) });
    b.complete(&stop);
    assert_eq!(b.op(), Some(&Op::Rewind("a".into())), "the refused request has no effect");

    let mut b = diverged();
    let stop = b.take_operation();
    assert_eq!(request_reinit(&mut b, true), Reply::Reinitializes);
    b.complete(&stop);
    let quarantine = b.take_operation();
    assert_eq!(
        (&quarantine.operation.op, quarantine.operation.left),
        (&Op::Quarantine, Some(at(2, 200))),
        "the loss is reported"
    );
}

#[test]
fn unlisted_member_of_a_demoted_cluster_requires_acceptance() {
    let reply = |listed: &[&str]| {
        let mut store = store_led_by_a(3);
        write(&mut store, [Record::Quorum(quorum_record(0, "a", listed))]);
        let mut b =
            Host::started(config("b"), persistent_state("b", &[1, 2]), store, in_recovery(at(2, 300)));
        request_reinit(&mut b, false)
    };
    assert_eq!(reply(&[]), Reply::MayLose { ours: at(2, 300), published: at(3, 300) });
    assert_eq!(reply(&["b"]), Reply::Reinitializes);
}

#[test]
fn diverged_member_of_a_demoted_cluster_keeps_its_commits() {
    let diverged = || {
        let mut store = store_led_by_a(3);
        write(&mut store, [Record::Quorum(quorum_record(0, "a", &[]))]);
        let (data, source) = (data(at(2, 300)), Some(("a".into(), Epoch(3))));
        let instance = Instance::Standby { data, source, streaming: false, ready: true, starved: true };
        Host::started(config("b"), persistent_state("b", &[1, 2]), store, instance)
    };
    let mut b = diverged();
    assert_eq!((b.op(), b.node.status(b.now).kept_wal.map(|wal| wal.end)), (None, Some(at(2, 300))));
    assert_eq!((request_reinit(&mut b, true), b.op()), (Reply::Reinitializes, Some(&Op::Stop)));
    let is_kept = |examined_to| {
        let finding = Finding::CommitFreeWal(at(2, 100), at(2, examined_to));
        diverged().effects(Input::Found(finding)).is_empty()
    };
    assert_eq!([is_kept(299), is_kept(300)], [true, false]);
}

#[test]
fn commits_from_before_a_demotion_are_kept_after_the_next_promotion() {
    let is_kept = |timeline| {
        let mut store = store_led_by_a(2);
        let (lease, record) = (store.lease.as_ref().expect("a lease"), &store.epochs[&Epoch(2)]);
        let lease = LeaseRecord { epoch: Epoch(timeline), ..LeaseRecord::clone(lease) };
        let record =
            EpochRecord { epoch: Epoch(timeline), fork: Some(at(2, 250)), ..EpochRecord::clone(record) };
        let quorum = Record::Quorum(quorum_record(timeline, "a", &[]));
        write(&mut store, [Record::Lease(lease), Record::Epoch(record), quorum, heartbeat(timeline, 400)]);
        let instance = Instance::Stopped { data: data(at(2, 300)), clean: true, signal: false };
        let b = Host::started(config("b"), persistent_state("b", &[1, 2]), store, instance);
        assert_eq!(b.node.status(b.now).kept_wal.is_some(), b.op().is_none());
        b.op().is_none()
    };
    assert_eq!([is_kept(3), is_kept(150)], [false, true], "only a promotion skips that many timelines");
}

#[test]
fn reinit_requires_live_primary() {
    let mut b = following();
    b.advance(secs(5));
    assert_eq!(request_reinit(&mut b, true), Reply::NoPrimary);

    let mut b = following();
    assert_eq!(request_reinit(&mut b, false), Reply::Reinitializes);
    let stop = b.take_operation();
    b.advance(secs(5));
    b.complete(&stop);
    let start = b.take_operation();
    assert_eq!(start.operation.op, Op::StartStandby, "the data may be needed for a failover");
    b.write_watched([heartbeat(2, 260)]);
    b.complete(&start);
    assert_eq!(b.op(), Some(&Op::Stop), "the primary was only slow");
}

#[test]
fn reinit_request_ends_with_epoch() {
    let mut b = following();
    request_reinit(&mut b, false);
    let stop = b.take_operation();
    b.write_watched([
        Record::Lease(lease_record(3, "c")),
        Record::Epoch(epoch_record(3, "c", Some(fork_of(3)))),
    ]);
    b.complete(&stop);
    assert_eq!(b.op(), Some(&Op::StartStandby));
}

#[test]
fn busy_or_blocked_member_refuses_reinit() {
    assert_eq!(request_reinit(&mut Host::primary(), true), Reply::AlreadyPrimary);

    let mut b = diverged();
    let stop = b.take_operation();
    b.complete(&stop);
    assert_eq!(b.op(), Some(&Op::Rewind("a".into())));
    assert_eq!(request_reinit(&mut b, true), Reply::Busy, "it is being rewound");
    let rewind = b.take_operation();
    b.fail(&rewind, Failure::TimedOut);
    assert_eq!(request_reinit(&mut b, true), Reply::Reinitializes);

    let mut b = following();
    b.command(Command::switchover(None));
    b.take_replies();
    assert_eq!(request_reinit(&mut b, true), Reply::Busy, "a switchover is pending");

    let mut b = following();
    b.command(Command::Shutdown);
    assert_eq!(request_reinit(&mut b, true), Reply::Busy, "it is about to exit");

    let foreign = Instance::Foreign(Foreign::NotPostgres);
    let mut b = Host::started(config("b"), persistent_state("b", &[1, 2]), store_led_by_a(2), foreign);
    assert_eq!(request_reinit(&mut b, true), Reply::Refused(Refusal::NotEligible));
}

#[test]
fn reinit_of_empty_member_clones() {
    let mut b = Host::started(config("b"), persistent_state("b", &[]), store_led_by_a(2), Instance::Absent);
    assert_eq!(b.op(), Some(&Op::Clone("a".into())));
    assert_eq!(request_reinit(&mut b, false), Reply::Busy, "a clone is already running");
    let copy = b.take_operation();
    b.fail(&copy, Failure::TimedOut);
    assert_eq!(request_reinit(&mut b, false), Reply::Reinitializes);
    assert_eq!(
        b.take_events().iter().filter(|event| matches!(event, Event::Reinitializes { .. })).count(),
        0
    );
}
