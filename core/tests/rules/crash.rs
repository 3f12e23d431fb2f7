//! The choice between crash recovery and a failover.

use crate::health::heartbeat_until;
use crate::host::*;
use crate::sync_replication::{restarted_leader, sync_config, sync_primary, sync_quorum, sync_standbys};
use primacy_core::event::RecoveryReason;
use primacy_core::inquiry::{Answer, Inventory};
use primacy_core::instance::{Instance, Op};
use primacy_core::policy::crash::SAVING_MIN;
use primacy_core::store::Record;
use primacy_core::successor::Candidacy;
use primacy_core::{Command, Event, Input, Lsn};

const RESTART: Event = Event::PrimaryDied { restart: 1 };

fn crash_at(end: u64) -> Instance {
    Instance::Stopped { data: data(at(2, end)), clean: false, signal: false }
}

fn leader() -> Host {
    let server = sync_primary(200, &[("b", 200), ("c", 200)], sync_standbys(1, &["b", "c"]));
    let mut a = restarted_leader(sync_config(), sync_quorum(1, &["b", "c"]), server);
    a.settle();
    a.take_events();
    a.with_config(|config| config.crash_failover = true)
}

/// Crashes the server with a long recovery ahead. Both standbys answer, and only the inventory is missing.
fn examined(mut a: Host) -> Host {
    a.observe(crash_at(200));
    a.answer(Answer::ReplayBytes(SAVING_MIN));
    for _ in ["b", "c"] {
        a.answer(Answer::Candidacy(Some(Candidacy::new(Lsn(200)))));
    }
    assert_eq!(a.op(), None);
    a
}

fn inventory(commits_end: Option<u64>) -> Answer {
    let found = Inventory {
        commits_end: commits_end.map(Lsn),
        slots: Some([].into()),
        flushed: ["b", "c"].map(|name| (name.into(), Lsn(190))).into(),
        ..Inventory::default()
    };
    Answer::Inventory(found)
}

#[test]
fn a_lossless_failover_is_reported_with_its_reason() {
    let mut a = examined(leader());
    assert_eq!(
        a.answer(inventory(Some(190))),
        [Event::CrashFailover { replay_bytes: SAVING_MIN }, Event::PrimaryGivenUp]
    );
    assert_eq!(a.role(), "leaving");
}

#[test]
fn an_outdated_position_does_not_prevent_a_failover() {
    let mut a = leader();
    a.observe(crash_at(200));
    a.write_watched([primacy_core::store::Record::Member(member("b", 0))]);
    a.answer(Answer::ReplayBytes(SAVING_MIN));
    // Only c may lead. Its agent has not yet seen that it has as much WAL as b.
    for end in [190, 180] {
        a.answer(Answer::Candidacy(Some(Candidacy::new(Lsn(end)))));
    }
    assert_eq!(
        a.answer(inventory(Some(190))),
        [Event::CrashFailover { replay_bytes: SAVING_MIN }, Event::PrimaryGivenUp]
    );
}

#[test]
fn a_missing_or_unknown_commit_leads_to_recovery() {
    for (answer, reason) in [
        (inventory(Some(191)), RecoveryReason::Commit),
        (inventory(None), RecoveryReason::Unknown),
        (Answer::Unknown, RecoveryReason::Unknown),
    ] {
        let mut a = examined(leader());
        assert_eq!(a.answer(answer), [Event::CrashRecovery { reason }, RESTART]);
        assert_eq!(a.op(), Some(&Op::StartInPlace));
    }
}

#[test]
fn an_unconfirmed_quorum_leads_to_recovery() {
    let mut a = leader();
    a.write_watched([primacy_core::store::Record::Member(member("d", 1))]);
    a.observe(sync_primary(200, &[("b", 200), ("c", 200), ("d", 200)], sync_standbys(1, &["b", "c"])));
    let reason = RecoveryReason::QuorumChanges;
    assert_eq!(examined(a).answer(inventory(Some(190))), [Event::CrashRecovery { reason }, RESTART]);
}

#[test]
fn a_short_recovery_starts_without_asking_the_standbys() {
    let mut a = leader();
    a.observe(crash_at(200));
    assert_eq!(a.answer(Answer::ReplayBytes(SAVING_MIN - 1)), [RESTART]);
    assert_eq!((a.op(), a.node.inquiries().count()), (Some(&Op::StartInPlace), 0));
}

#[test]
fn without_the_option_recovery_starts_at_once() {
    let mut a = leader().with_config(|config| config.crash_failover = false);
    a.observe(crash_at(200));
    assert_eq!(a.op(), Some(&Op::StartInPlace));
}

#[test]
fn an_expired_inquiry_leads_to_recovery() {
    for is_answered in [false, true] {
        let mut a = examined(leader());
        let expiry = a.now + secs(6);
        heartbeat_until(&mut a, expiry - us(1));
        a.now = expiry;
        let notices = if is_answered { a.answer(inventory(Some(190))) } else { a.step(Input::Wake) };
        assert_eq!(notices, [Event::CrashRecovery { reason: RecoveryReason::Unknown }, RESTART]);
    }
}

#[test]
fn more_wal_or_an_operator_ends_the_examination() {
    let changes: [fn(&mut Host) -> Vec<_>; 3] =
        [|a| a.observe(crash_at(201)), |a| a.command(Command::Pause(true)), |a| a.command(Command::Restart)];
    for change in changes {
        let mut a = examined(leader());
        let id = a.node.inquiries().next().unwrap().id;
        change(&mut a);
        assert_eq!((a.step(Input::Answer(id, inventory(Some(190)))), a.role()), (vec![], "primary"));
    }
}

#[test]
fn an_exit_after_a_crash_recovers_and_waits_for_a_standby() {
    for streams in [true, false] {
        let mut a = examined(leader());
        a.command(Command::Shutdown);
        assert_eq!(
            a.answer(inventory(Some(191))),
            [Event::CrashRecovery { reason: RecoveryReason::Commit }, RESTART]
        );
        let start = a.take_operation();
        assert_eq!((&start.operation.op, a.role()), (&Op::StartInPlace, "primary"));
        a.postgres = sync_primary(201, &[], sync_standbys(1, &["b", "c"]));
        a.complete(&start);
        assert_eq!(a.op(), None, "a shutdown now would send the WAL to nobody");
        if streams {
            a.observe(sync_primary(201, &[("c", 190)], sync_standbys(1, &["b", "c"])));
        } else {
            a.now = a.now + secs(1);
            for _ in 0..6 {
                let next = a.now + secs(1);
                heartbeat_until(&mut a, next);
                a.observe(a.postgres.clone());
            }
        }
        assert_eq!(a.op(), Some(&Op::Checkpoint));
    }
}

#[test]
fn an_exit_after_a_crash_recovers_while_an_unconfirmed_heartbeat_lists_a_standby() {
    let mut a = Host::primary_of(&[]);
    a.write_watched([Record::Quorum(quorum_record(2, "a", &[]))]);
    a.observe(writable(at(2, 200), &[("b", 200)]));
    assert!(a.take_heartbeat().put().contains(&Record::Quorum(quorum_record(2, "a", &["b"]))));
    a.observe(crash_at(200));
    a.command(Command::Shutdown);
    assert_eq!((a.role(), a.op()), ("primary", Some(&Op::StartInPlace)));
}

#[test]
fn a_shutdown_that_keeps_crashing_ends_in_a_failover() {
    let mut a = leader().with_config(|config| config.crash_failover = false);
    let running = a.postgres.clone();
    a.command(Command::Shutdown);
    let mut starts = 0;
    while let Some(op) = a.op().filter(|op| **op != Op::Kill) {
        assert!(starts <= sync_config().restarts_max, "{op:?} after {starts} starts");
        let next = a.take_operation();
        starts += u8::from(next.operation.op == Op::StartInPlace);
        a.postgres = if next.operation.op == Op::Stop { crash_at(200) } else { running.clone() };
        a.complete(&next);
        a.acknowledge_arms();
        if a.op().is_none() {
            a.observe(running.clone());
        }
    }
    assert_eq!((a.op(), a.role()), (Some(&Op::Kill), "leaving"));
    assert_eq!(starts, sync_config().restarts_max);
    assert!(a.take_events().contains(&Event::PrimaryGivenUp));
}

#[test]
fn a_server_is_not_restarted_once_the_release_may_have_been_sent() {
    let mut a = leader();
    a.command(Command::Shutdown);
    let checkpoint = a.take_operation();
    a.complete(&checkpoint);
    let stop = a.take_operation();
    assert_eq!(stop.operation.op, Op::Stop);
    a.postgres = Instance::Stopped { data: data(at(2, 201)), clean: true, signal: false };
    a.complete(&stop);
    // An operator has started the server, and it has crashed.
    a.observe(crash_at(202));
    assert_eq!((a.role(), a.op()), ("leaving", None));
}
