//! Synchronous replication: which standbys must acknowledge commits, and which may then be elected.

use crate::host::*;
use primacy_core::event::Eligibility;
use primacy_core::instance::{Failure, Instance, Op, PersistentState};
use primacy_core::policy::disk_space::Level;
use primacy_core::quorum::SyncStandbys;
use primacy_core::store::{Key, Member, QuorumRecord, Record, WalSeal};
use primacy_core::{Command, Config, DataDirId, Epoch, Event, Output, Strict, Timer};
use primacy_core::{Conditions, Input};

/// The configuration of `a` with one synchronous standby.
pub(crate) fn sync_config() -> Config {
    Config { acks: 1, ..config("a") }
}

pub(crate) fn sync_standbys(needed: usize, members: &[&str]) -> SyncStandbys {
    SyncStandbys { members: members.iter().map(|name| (*name).into()).collect(), needed }
}

/// The quorum record of leader `a` in epoch 2, in which `acks` of `members` must acknowledge each commit.
pub(crate) fn sync_quorum(acks: usize, members: &[&str]) -> QuorumRecord {
    let mut quorum_record = quorum_record(2, "a", members);
    quorum_record.quorum.acks = acks;
    quorum_record
}

/// A primary whose WAL ends at `end`, with these streaming standbys and `wanted` as its synchronous standbys.
pub(crate) fn sync_primary(end: u64, followers: &[(&str, u64)], wanted: SyncStandbys) -> Instance {
    let mut instance = writable(at(2, end), followers);
    if let Instance::Primary { acks, .. } = &mut instance {
        *acks = wanted;
    }
    instance
}

/// Member `a`, promoted for epoch 2 at byte 100 but not yet activated.
pub(crate) fn promoted(config: Config) -> Host {
    let mut a = Host::last_leader(config);
    a.settle();
    assert_eq!(a.role(), "promoting");
    a
}

/// Primary `a`, whose commits wait for one of `b` and `c`. Both are fully caught up.
fn active_primary() -> Host {
    let mut a = promoted(sync_config());
    a.observe(sync_primary(100, &[("b", 100), ("c", 100)], SyncStandbys::block_commits()));
    a.settle();
    assert_eq!(a.role(), "primary");
    a
}

/// A restarted agent of leader `a` that finds this quorum record and this PostgreSQL.
pub(crate) fn restarted_leader(config: Config, quorum_record: QuorumRecord, instance: Instance) -> Host {
    let mut store = store_led_by_a(2);
    write(&mut store, [Record::Quorum(quorum_record)]);
    Host::started(config, persistent_state("a", &[1, 2]), store, instance)
}

pub(crate) fn stored_quorum(host: &Host) -> QuorumRecord {
    QuorumRecord::clone(&host.store.quorum_record.as_ref().expect("a quorum record").value)
}

#[test]
fn activation_waits_until_standby_has_epoch_start() {
    let mut a = promoted(sync_config());
    assert_eq!(stored_quorum(&a).epoch, Epoch(1));
    a.observe(sync_primary(100, &[("b", 99)], SyncStandbys::block_commits()));
    a.settle();
    assert_eq!(a.role(), "promoting");
    a.observe(sync_primary(100, &[("b", 100)], SyncStandbys::block_commits()));
    a.settle_until("primary");
    assert_eq!(stored_quorum(&a), sync_quorum(1, &["b"]));
    assert_eq!(
        a.op(),
        Some(&Op::Require(sync_standbys(1, &["b"]))),
        "commits are unblocked only after the quorum record is written"
    );
}

#[test]
fn turning_synchronous_mode_off_waits_for_an_unconfirmed_activation() {
    for is_applied in [true, false] {
        let mut a = promoted(sync_config());
        a.observe(sync_primary(100, &[("b", 100)], SyncStandbys::block_commits()));
        let activation = a.take_heartbeat();
        assert!(activation.put().contains(&Record::Quorum(sync_quorum(1, &["b"]))));
        a.reconfigure(config("a"));
        assert_eq!(a.op(), None, "b could replace a early while a acknowledges commits on its own");
        if is_applied {
            a.respond(&activation);
        } else {
            a.time_out(&activation);
            assert_eq!(a.op(), None, "the write may still be applied");
        }
        a.pass_retry_delay();
        a.settle();
        assert_eq!((a.role(), stored_quorum(&a).quorum.acks), ("primary", 0));
        assert_eq!(a.postgres, sync_primary(100, &[("b", 100)], SyncStandbys::default()));
    }
}

#[test]
fn falls_back_to_async_unless_strict() {
    let mut a = promoted(sync_config());
    a.wake_at(START + secs(1) - us(1));
    a.settle();
    assert_eq!(a.role(), "promoting");
    a.wake_at(START + secs(1));
    a.settle();
    assert_eq!((a.role(), stored_quorum(&a)), ("primary", sync_quorum(0, &[])));
    assert_eq!(a.postgres, sync_primary(100, &[], SyncStandbys::default()).clone());

    let mut strict = promoted(Config { strict: Strict::On, ..sync_config() });
    strict.wake_at(START + secs(1));
    assert_eq!(strict.op(), Some(&Op::Checkpoint), "a standby may need the checkpoint for pg_rewind");
    strict.settle();
    assert_eq!((strict.role(), stored_quorum(&strict).epoch), ("promoting", Epoch(1)));
}

#[test]
fn rewinds_wait_for_activation_or_grace_period() {
    let allows_rewind = |a: &Host| a.store.epochs[&Epoch(2)].checkpointed;
    let checkpointed = |followers| sync_primary(100, followers, SyncStandbys::block_commits());
    let mut a = promoted(Config { strict: Strict::On, ..sync_config() });
    a.observe(checkpointed(&[]));
    a.wake_at(START + secs(1) - us(1));
    a.settle();
    assert!(!allows_rewind(&a), "the standbys may hold the only copy of some commits");
    a.wake_at(START + secs(1));
    a.settle();
    assert_eq!((a.role(), allows_rewind(&a)), ("promoting", true), "no standby has connected");

    let mut a = promoted(sync_config());
    a.observe(checkpointed(&[("b", 100)]));
    a.settle();
    assert_eq!((a.role(), allows_rewind(&a)), ("primary", true), "b has all WAL");
}

#[test]
fn removed_standby_leaves_postgres_setting_before_quorum() {
    let mut a = active_primary();
    a.advance(secs(1));
    a.observe(sync_primary(120, &[("c", 110)], sync_standbys(1, &["b", "c"])));
    let require = a.take_operation();
    assert_eq!(require.operation.op, Op::Require(sync_standbys(1, &["c"])));
    assert_eq!(stored_quorum(&a), sync_quorum(1, &["b", "c"]));
    a.complete(&require);
    a.settle();
    assert_eq!(
        stored_quorum(&a),
        sync_quorum(1, &["b", "c"]),
        "b may be the only standby with the WAL up to 120"
    );
    a.observe(sync_primary(130, &[("c", 120)], sync_standbys(1, &["c"])));
    a.settle();
    assert_eq!(stored_quorum(&a), sync_quorum(1, &["c"]));
}

/// A restart makes commits visible that were still waiting for a standby, so clients must wait until a
/// standby has them.
#[test]
fn restarted_primary_blocks_clients_until_standby_catches_up() {
    let restarted = |config: Config, followers: &[(&str, u64)]| {
        let mut a = restarted_leader(
            config,
            sync_quorum(1, &["b", "c"]),
            sync_primary(120, followers, SyncStandbys::block_commits()),
        );
        a.settle_until("primary");
        let block = a.take_operation();
        assert_eq!(block.operation.op, Op::Require(SyncStandbys::block_commits()));
        a.complete(&block);
        a.settle();
        a
    };
    let mut a = restarted(sync_config(), &[("b", 119), ("c", 100)]);
    assert_eq!((a.role(), a.node.is_primary(a.now)), ("primary", false));
    a.observe(sync_primary(130, &[("b", 120), ("c", 100)], SyncStandbys::block_commits()));
    let opens = a.take_operation();
    assert_eq!(opens.operation.op, Op::Require(sync_standbys(1, &["b", "c"])));
    assert!(!a.node.is_primary(a.now));
    a.complete(&opens);
    assert!(a.node.is_primary(a.now));

    let mut a = restarted(sync_config(), &[("b", 119), ("c", 100)]);
    a.wake_at(START + secs(9));
    a.settle();
    assert_eq!(
        (a.node.is_primary(a.now), stored_quorum(&a)),
        (false, sync_quorum(1, &["b", "c"])),
        "commits would block too"
    );

    let asynchronous = sync_quorum(0, &["b", "c"]);
    let mut a =
        restarted_leader(sync_config(), asynchronous, sync_primary(120, &[], SyncStandbys::block_commits()));
    a.settle();
    assert!(!a.node.is_primary(a.now), "b is electable and may lack the WAL");
    a.observe(sync_primary(120, &[("b", 120)], SyncStandbys::block_commits()));
    let heartbeat = a.take_heartbeat();
    assert!(heartbeat.txn().put.contains(&Record::Quorum(sync_quorum(1, &["b", "c"]))));
    assert!(!a.node.is_primary(a.now), "c is electable until the record is stored, and may lack the WAL");
    a.respond(&heartbeat);
    a.settle();
    assert!(a.node.is_primary(a.now));

    for (strict, alone) in [(false, true), (true, false)] {
        let mut a = restarted(Config { strict: Some(strict).into(), ..sync_config() }, &[]);
        a.wake_at(START + secs(1));
        a.settle();
        assert_eq!(a.node.is_primary(a.now), alone, "no standby connects");
    }

    for quorum_record in [sync_quorum(1, &["b"]), sync_quorum(0, &[])] {
        let mut a = restarted_leader(
            Config { strict: Strict::On, ..sync_config() },
            quorum_record,
            sync_primary(120, &[], SyncStandbys::block_commits()),
        );
        a.settle();
        a.wake_at(START + secs(2));
        a.observe(sync_primary(120, &[("c", 119)], SyncStandbys::block_commits()));
        a.settle();
        assert!(!a.node.is_primary(a.now), "no standby has all WAL");
        a.observe(sync_primary(120, &[("c", 120)], SyncStandbys::block_commits()));
        a.settle();
        assert_eq!((a.node.is_primary(a.now), stored_quorum(&a)), (true, sync_quorum(1, &["c"])));
    }
}

#[test]
fn clients_are_admitted_when_sync_mode_is_off() {
    let off = Config { acks: 0, ..sync_config() };
    let mut a = restarted_leader(
        off,
        sync_quorum(0, &["b", "c"]),
        sync_primary(120, &[], SyncStandbys::block_commits()),
    );
    a.settle();
    assert!(a.node.is_primary(a.now));
}

#[test]
fn strict_mode_blocks_commits_without_standbys() {
    for acks in [1, 2] {
        let strict = Config { strict: Strict::On, acks, ..sync_config() };
        let mut a =
            restarted_leader(strict, sync_quorum(0, &[]), sync_primary(100, &[], SyncStandbys::default()));
        a.settle();
        assert_eq!(
            (a.role(), &a.postgres),
            ("primary", &sync_primary(100, &[], SyncStandbys::block_commits()))
        );
    }
}

#[test]
fn standby_absent_when_strict_mode_begins_is_not_electable() {
    let strict = Config { strict: Strict::On, ..sync_config() };
    let mut a =
        restarted_leader(strict, sync_quorum(0, &["b"]), sync_primary(100, &[], SyncStandbys::default()));
    a.settle();
    assert_eq!(stored_quorum(&a), sync_quorum(0, &["b"]), "b may be about to connect");
    a.wake_at(START + secs(1));
    a.settle();
    assert_eq!(
        (&a.postgres, stored_quorum(&a)),
        (&sync_primary(100, &[], sync_standbys(1, &["b"])), sync_quorum(0, &[]))
    );
    a.observe(sync_primary(120, &[("b", 120)], sync_standbys(1, &["b"])));
    a.settle();
    assert_eq!(stored_quorum(&a), sync_quorum(1, &["b"]));

    let two = Config { strict: Strict::On, acks: 2, ..sync_config() };
    for setting in [sync_standbys(2, &["c"]), SyncStandbys::block_commits()] {
        let mut a = restarted_leader(
            two.clone(),
            sync_quorum(0, &["b", "c"]),
            sync_primary(100, &[("c", 100)], setting.clone()),
        );
        a.settle();
        a.wake_at(START + secs(1));
        a.settle();
        assert_eq!(stored_quorum(&a), sync_quorum(0, &[]), "{setting}");
    }
}

#[test]
fn strict_primary_keeps_waiting_for_absent_standby() {
    let mut a = restarted_leader(
        Config { strict: Strict::On, ..sync_config() },
        sync_quorum(1, &["b"]),
        sync_primary(100, &[("b", 100)], sync_standbys(1, &["b"])),
    );
    a.settle();
    a.observe(sync_primary(120, &[], sync_standbys(1, &["b"])));
    a.wake_at(START + secs(1));
    a.settle();
    assert_eq!((a.op(), stored_quorum(&a)), (None, sync_quorum(1, &["b"])));
    assert!(a.node.is_primary(a.now), "readers see nothing that could be lost");
}

#[test]
fn recloned_standby_forces_new_sync_position() {
    let mut a = active_primary();
    a.advance(secs(1));
    let copy = DataDirId(9);
    a.write_watched([Record::Member(Member { copy, ..member("b", 1) })]);
    assert_eq!(
        a.op(),
        Some(&Op::Require(sync_standbys(1, &["b", "c"]))),
        "reapplied to learn the position from which standbys have all commits"
    );
    assert_eq!(stored_quorum(&a), sync_quorum(1, &["b", "c"]));
}

#[test]
fn quorum_write_compares_member_data_dirs() {
    let mut a = promoted(sync_config());
    a.observe(sync_primary(100, &[("b", 100)], SyncStandbys::block_commits()));
    let heartbeat = a.take_heartbeat();
    assert!(heartbeat.txn().put.contains(&Record::Quorum(sync_quorum(1, &["b"]))));
    a.write_unwatched([Record::Member(Member { copy: DataDirId(9), ..member("b", 1) })]);
    a.respond(&heartbeat);
    assert_eq!(stored_quorum(&a).epoch, Epoch(1), "the transaction was rejected");
}

#[test]
fn primary_with_waiting_commits_is_killed_not_stopped() {
    let mut a = active_primary();
    let end = a.kill_deadline() - secs(1);
    a.wake_at(end);
    assert_eq!(a.op(), Some(&Op::Kill));
}

/// A candidate at the moment when the lease of `a` has expired, in a cluster with one synchronous standby.
fn candidate(name: &str, change: impl Fn(Config) -> Config) -> Host {
    candidate_under(sync_quorum(1, &["b", "c"]), name, change)
}

fn candidate_under(quorum_record: QuorumRecord, name: &str, change: impl Fn(Config) -> Config) -> Host {
    let mut store = store_led_by_a(2);
    write(&mut store, [Record::Quorum(quorum_record)]);
    let config = change(Config { acks: 1, ..config(name) });
    let mut host = Host::new(config, persistent_state(name, &[1, 2]), store, stopped(at(2, 200)));
    host.start();
    host.wake_at(START + secs(5));
    let read = host.take_read();
    host.respond(&read);
    assert_eq!(host.role(), "candidate");
    host
}

/// Like [`candidate`], after its WAL seal has been stored.
fn sealed_candidate(name: &str, change: impl Fn(Config) -> Config) -> Host {
    store_seal(candidate(name, change))
}

fn store_seal(mut host: Host) -> Host {
    let close = host.take_operation();
    assert_eq!((close.operation.op.clone(), close.operation.saved.sealed), (Op::CloseSources, Epoch(2)));
    host.complete(&close);
    let write = host.take_write();
    host.take_events();
    host.respond(&write);
    host
}

#[test]
fn claim_requires_enough_wal_seals() {
    let mut b = sealed_candidate("b", |config| config);
    b.wake_at(START + secs(60));
    assert!(b.requests.is_empty());
    b.write_watched([Record::WalSeal(wal_seal("c", 2, at(2, 190)))]);
    let claim = b.take_claim();
    for name in ["b", "c"] {
        let key = Key::WalSeal(name.into());
        assert!(claim.txn().compare.contains(&(key.clone(), b.store.revision(&key))));
    }
    assert!(matches!(
        b.take_events()[..],
        [Event::LacksWalSeals { have: 1, needed: 2 }, Event::ClaimsLease { right: Eligibility::Sealed, .. }]
    ));
    // The seal of `c` is withdrawn before the claim reaches the store.
    b.write_unwatched([Record::WalSeal(WalSeal { held: false, ..wal_seal("c", 2, at(2, 190)) })]);
    b.respond(&claim);
    assert_eq!((b.role(), b.store.epoch()), ("candidate", Epoch(2)));
}

#[test]
fn candidate_behind_another_seal_does_not_claim() {
    let mut b = sealed_candidate("b", |config| config);
    b.write_watched([Record::WalSeal(wal_seal("c", 2, at(2, 210)))]);
    b.wake_at(START + secs(60));
    assert!(b.requests.is_empty());
}

#[test]
fn sufficient_seals_report_no_shortage() {
    let mut b = candidate("b", |config| config);
    b.write_watched([Record::WalSeal(wal_seal("c", 2, at(2, 190)))]);
    let mut b = store_seal(b);
    b.take_claim();
    assert!(matches!(b.take_events()[..], [Event::ClaimsLease { right: Eligibility::Sealed, .. }]));
}

#[test]
fn eligible_candidate_waits_for_better_one() {
    let mut b = candidate_under(sync_quorum(2, &["b", "c", "d"]), "b", |config| config);
    b.write_watched(
        [("c", 210), ("d", 190)].map(|(name, lsn)| Record::WalSeal(wal_seal(name, 2, at(2, lsn)))),
    );
    let mut b = store_seal(b);
    assert!(b.requests.is_empty());
    b.wake_for(Timer::Election);
    assert_eq!(b.now, START + secs(6));
    b.take_claim();
}

#[test]
fn async_candidate_waits_only_for_positions() {
    let b = store_seal(candidate_under(sync_quorum(0, &["b", "c"]), "b", |config| config));
    assert!(matches!(b.node.deadline(b.now), Some((_, Timer::Election))));
}

#[test]
fn async_quorum_write_ignores_member_records() {
    let mut a = Host::primary();
    a.write_watched([Record::Member(Member { copy: DataDirId(9), ..member("b", 1) })]);
    a.observe(writable(at(2, 200), &[("b", 200)]));
    let heartbeat = a.take_heartbeat();
    assert!(heartbeat.txn().put.iter().any(|record| matches!(record, Record::Quorum(_))));
    assert!(heartbeat.txn().compare.iter().all(|(key, _)| !matches!(key, Key::Member(_))));
}

/// Member `b` with a full disk or priority 0, after it and `c` have sealed their WAL.
fn unfit_candidate(change: impl Fn(Config) -> Config, full: bool) -> Host {
    let mut b = candidate("b", change);
    if full {
        // The disk of a standby counts as full at once if that of the leader is filling.
        b.write_watched([Record::Member(member("c", 1))]);
        let others = [("a".into(), Level::Low), ("c".into(), Level::Ample)].into();
        b.input(Input::Conditions(Conditions { space: Level::Low, others, ..Conditions::default() }));
    }
    let close = b.take_operation();
    b.complete(&close);
    let write = b.take_write();
    b.respond(&write);
    b.write_watched([Record::WalSeal(wal_seal("c", 2, at(2, 190)))]);
    b
}

#[test]
fn member_with_full_disk_seals_and_claims_last() {
    let mut b = unfit_candidate(|config| config, true);
    assert!(b.requests.is_empty());
    b.wake_for(Timer::Retry);
    assert_eq!(b.now, START + secs(9));
    b.take_claim();
}

#[test]
fn nofailover_member_still_seals() {
    let mut b = unfit_candidate(|config| Config { priority: 0, ..config }, false);
    b.wake_at(START + secs(60));
    assert!(b.requests.is_empty());
}

#[test]
fn seal_older_than_quorum_record_does_not_count() {
    let mut b = sealed_candidate("b", |config| config);
    b.write_unwatched([Record::WalSeal(wal_seal("c", 2, at(2, 190)))]);
    let quorum_record = QuorumRecord::clone(&b.store.quorum_record.as_ref().unwrap().value);
    b.write_watched([Record::Quorum(quorum_record)]);
    assert!(
        matches!(b.take_write().txn().put[..], [Record::WalSeal(_)]),
        "the candidate writes its own seal again"
    );
}

/// A re-cloned member may acknowledge commits again, so the WAL seal of its previous data directory no longer
/// counts in an election.
#[test]
fn seal_of_previous_data_dir_does_not_count() {
    let mut b = sealed_candidate("b", |config| config);
    b.write_watched([Record::Member(Member { copy: DataDirId(9), ..member("c", 1) })]);
    b.write_watched([Record::WalSeal(wal_seal("c", 2, at(2, 190)))]);
    b.wake_at(START + secs(9));
    assert_eq!((b.role(), b.requests.len()), ("candidate", 0));
}

#[test]
fn leader_waiting_for_standbys_can_shut_down() {
    let mut a = promoted(Config { strict: Strict::On, ..sync_config() });
    a.command(Command::Shutdown);
    a.settle();
    assert_eq!(a.role(), "stopped");
}

#[test]
fn restarted_agent_never_empties_quorum() {
    for (needed, members) in [(2, &["b", "c"][..]), (1, &["b"][..])] {
        let mut a = restarted_leader(
            sync_config(),
            sync_quorum(needed, members),
            sync_primary(200, &[("b", 200), ("c", 200)], sync_standbys(needed, members)),
        );
        run_until(&mut a, |a| {
            assert!(!stored_quorum(a).quorum.members.is_empty());
            stored_quorum(a) == sync_quorum(1, &["b", "c"])
        });
    }
}

/// Lets all effects succeed, advancing time whenever the node is idle, until `done` returns true.
pub(crate) fn run_until(a: &mut Host, done: impl Fn(&Host) -> bool) {
    for _ in 0..300 {
        a.acknowledge_arms();
        if done(a) {
            return;
        }
        if !a.requests.is_empty() {
            let pending = a.requests.remove(0);
            a.respond(&pending);
        } else if a.in_flight.is_some() {
            let operation = a.take_operation();
            a.complete(&operation);
        } else {
            a.wake_at(a.now + ms(20));
        }
    }
    panic!("the expected state was not reached: {:?}", a.take_events());
}

#[test]
fn mode_change_takes_effect_on_running_primary() {
    let instance =
        |needed, members| sync_primary(200, &[("b", 200), ("c", 150)], sync_standbys(needed, members));
    let both = &["b", "c"][..];
    let mut on = restarted_leader(sync_config(), sync_quorum(0, both), instance(0, &[]));
    run_until(&mut on, |a| stored_quorum(a) == sync_quorum(1, both));

    let mut off = restarted_leader(config("a"), sync_quorum(0, both), instance(1, both));
    run_until(&mut off, |a| a.postgres == instance(0, &[]));

    let mut guaranteed = restarted_leader(config("a"), sync_quorum(1, both), instance(0, &[]));
    run_until(&mut guaranteed, |a| stored_quorum(a).quorum.acks == 0);
    assert_eq!(stored_quorum(&guaranteed), sync_quorum(0, &["b"]), "c may lack what b has acknowledged");
}

#[test]
fn the_asynchronous_rule_is_withdrawn_before_the_first_synchronous_commit() {
    let mut a = restarted_leader(
        sync_config(),
        sync_quorum(0, &["b", "c"]),
        sync_primary(100, &[("b", 100), ("c", 50)], SyncStandbys::default()),
    );
    a.settle_until("primary");
    let proof = a.take_operation();
    a.complete(&proof);
    assert_eq!(stored_quorum(&a), sync_quorum(0, &["b", "c"]));
    assert!(
        !matches!(a.op(), Some(Op::Require(_))),
        "c could be elected without commits that b acknowledges"
    );
    a.settle();
    assert_eq!(stored_quorum(&a), sync_quorum(1, &["b", "c"]));
}

#[test]
fn a_standby_that_lacks_synchronous_commits_is_not_listed_in_asynchronous_mode() {
    // In the second case the agent has restarted half-way through the change.
    for (quorum_record, in_force) in [
        (sync_quorum(1, &["b", "c"]), sync_standbys(1, &["b", "c"])),
        (sync_quorum(0, &[]), SyncStandbys::default()),
    ] {
        let mut a = restarted_leader(
            config("a"),
            quorum_record,
            sync_primary(150, &[("b", 150), ("c", 120)], in_force),
        );
        a.settle();
        assert_eq!(stored_quorum(&a), sync_quorum(0, &["b"]));
        a.observe(sync_primary(190, &[("b", 190), ("c", 150)], SyncStandbys::default()));
        a.settle();
        assert_eq!(stored_quorum(&a), sync_quorum(0, &["b", "c"]));
    }
}

#[test]
fn listed_standby_gets_grace_period() {
    let (both, one_connected) = (["b", "c"], [("b", 200)]);
    let mut a = restarted_leader(
        sync_config(),
        sync_quorum(1, &both),
        sync_primary(200, &one_connected, sync_standbys(1, &both)),
    );
    run_until(&mut a, |a| a.postgres == sync_primary(200, &one_connected, sync_standbys(1, &["b"])));
    assert!(a.now >= START + secs(1));
}

/// The leader's heartbeats were late enough that the standbys may have become candidates and stopped
/// streaming.
#[test]
fn standby_that_suspected_leader_gets_grace_period() {
    let instance = |followers: &[_]| sync_primary(200, followers, sync_standbys(1, &["b", "c"]));
    for (late, given) in [(ms(900), false), (secs(1), true)] {
        let config = Config { suspect_after: secs(1), ..sync_config() };
        let mut a =
            restarted_leader(config, sync_quorum(1, &["b", "c"]), instance(&[("b", 200), ("c", 200)]));
        run_until(&mut a, |a| a.now >= START + secs(2) && a.requests.is_empty());
        let last_heartbeat = a.lease_deadline() - ms(4_990);
        a.now = last_heartbeat + late;
        a.observe(instance(&[]));
        let heartbeat = a.take_heartbeat();
        a.respond(&heartbeat);
        let back = a.now;
        run_until(&mut a, |a| a.in_flight.is_some() || stored_quorum(a) != sync_quorum(1, &["b", "c"]));
        assert_eq!(a.now >= back + secs(1), given);
    }
}

#[test]
fn nofailover_member_is_not_synchronous() {
    let mut store = store_led_by_a(2);
    write(&mut store, [Record::Member(member("c", 0))]);
    let instance = sync_primary(200, &[("b", 200), ("c", 200)], sync_standbys(0, &[]));
    let mut a = Host::started(sync_config(), persistent_state("a", &[1, 2]), store, instance);
    run_until(&mut a, |a| stored_quorum(a).quorum.acks > 0);
    assert_eq!(stored_quorum(&a), sync_quorum(1, &["b"]));
}

#[test]
fn async_successor_of_sync_leader_lists_only_complete_standbys() {
    let mut store = store_led_by_a(1);
    let mut quorum_record = sync_quorum(1, &["b", "c"]);
    quorum_record.epoch = Epoch(1);
    write(&mut store, [Record::Quorum(quorum_record)]);
    let strict = Config { strict: Strict::On, ..config("a") };
    let mut a = Host::new(strict, persistent_state("a", &[1]), store, stopped(at(1, 100)));
    a.start();
    a.observe(sync_primary(100, &[("b", 50)], SyncStandbys::default()));
    a.settle();
    assert_eq!((a.role(), stored_quorum(&a).quorum.acks), ("promoting", 1));
    a.wake_at(START + secs(1));
    a.settle_until("primary");
    assert_eq!(
        (stored_quorum(&a), &a.postgres),
        (sync_quorum(0, &[]), &sync_primary(100, &[("b", 50)], SyncStandbys::default()))
    );
}

#[test]
fn commits_are_blocked_until_activation() {
    for open in [sync_standbys(0, &[]), sync_standbys(1, &["b"])] {
        let mut a = promoted(sync_config());
        a.observe(sync_primary(100, &[("b", 100)], open));
        assert_eq!(a.op(), Some(&Op::Require(SyncStandbys::block_commits())));
    }
}

#[test]
fn restarted_agent_blocks_commits_before_activation() {
    let mut a = restarted_leader(
        sync_config(),
        quorum_record(1, "a", &["b", "c"]),
        sync_primary(200, &[("b", 200)], SyncStandbys::block_commits()),
    );
    run_until(&mut a, |a| a.op() == Some(&Op::Require(SyncStandbys::block_commits())));
    assert_eq!((a.role(), stored_quorum(&a).epoch), ("promoting", Epoch(1)));
    assert!(a.now < START + secs(1));
}

#[test]
fn sync_standbys_are_fixed_while_quorum_write_is_pending() {
    let mut a = active_primary();
    a.advance(secs(1));
    a.observe(sync_primary(120, &[("c", 120)], sync_standbys(1, &["b", "c"])));
    let require = a.take_operation();
    a.complete(&require);
    a.observe(sync_primary(130, &[("c", 130)], sync_standbys(1, &["c"])));
    let heartbeat = a.take_heartbeat();
    assert!(heartbeat.txn().put.contains(&Record::Quorum(sync_quorum(1, &["c"]))));
    a.observe(sync_primary(140, &[("b", 140), ("c", 140)], sync_standbys(1, &["c"])));
    assert_eq!(a.op(), None);
    a.time_out(&heartbeat);
    assert_eq!(a.op(), None, "the write may have been applied");
    run_until(&mut a, |a| stored_quorum(a) == sync_quorum(1, &["b", "c"]));
}

#[test]
fn switchover_waits_until_returned_standby_is_listed() {
    let mut a = promoted(sync_config());
    a.wake_at(START + secs(1));
    a.settle_until("primary");
    a.advance(secs(1));
    a.observe(sync_primary(120, &[("b", 120)], SyncStandbys::default()));
    a.switchover(Some("b"));
    let Some(Op::Require(wanted)) = a.op().cloned() else { panic!("{:?}", a.op()) };
    let require = a.take_operation();
    a.postgres = sync_primary(120, &[("b", 120)], wanted);
    a.complete(&require);
    a.settle();
    assert!(a.take_events().iter().any(|event| matches!(event, Event::HandsOver { .. })));
}

#[test]
fn switchover_defers_sync_standby_changes() {
    let mut a = restarted_leader(
        sync_config(),
        sync_quorum(1, &["b", "c"]),
        sync_primary(200, &[("b", 200)], sync_standbys(1, &["b", "c"])),
    );
    a.settle();
    a.switchover(Some("b"));
    let switchover_request = a.requests.remove(0);
    // By the time of the response, the grace period of `c` has ended too.
    a.advance(secs(2));
    let effects = a.respond(&switchover_request);
    let operations = effects.iter().filter_map(|effect| match effect {
        Output::Postgres(_, operation) => Some(&operation.op),
        _ => None,
    });
    assert!(operations.eq([&Op::Checkpoint]), "{effects:?}");
}

#[test]
fn pending_sync_change_does_not_block_shutdown() {
    let mut a = active_primary();
    a.advance(secs(1));
    a.observe(sync_primary(120, &[("c", 110)], sync_standbys(1, &["b", "c"])));
    assert!(matches!(a.op(), Some(Op::Require(_))));
    a.command(Command::Shutdown);
    assert_eq!(a.op(), Some(&Op::Checkpoint));
}

#[test]
fn failing_sync_change_does_not_block_finishing_promotion() {
    let mut a = promoted(sync_config());
    a.observe(sync_primary(100, &[("b", 100)], SyncStandbys::block_commits()));
    a.settle_until("primary");
    for _ in 0..3 {
        let require = a.take_operation();
        a.fail(&require, Failure::TimedOut);
        a.pass_retry_delay();
    }
    assert_eq!(a.op(), Some(&Op::FinishPromotion), "runs during the growing retry delay");
}

#[test]
fn failed_sync_change_restores_previous_setting_first() {
    let mut a = active_primary();
    a.advance(secs(1));
    a.observe(sync_primary(120, &[("c", 110)], sync_standbys(1, &["b", "c"])));
    let require = a.take_operation();
    assert_eq!(require.operation.op, Op::Require(sync_standbys(1, &["c"])));
    a.fail(&require, Failure::TimedOut);
    a.pass_retry_delay();
    assert_eq!(
        a.op(),
        Some(&Op::Require(sync_standbys(1, &["b", "c"]))),
        "otherwise three settings could be in effect at once"
    );
    a.settle();
    assert_eq!(a.postgres, sync_primary(120, &[("c", 110)], sync_standbys(1, &["c"])));
}

#[test]
fn settles_for_fewer_sync_standbys_after_grace_period() {
    let mut a = promoted(Config { acks: 2, ..sync_config() });
    a.observe(sync_primary(100, &[("b", 100)], SyncStandbys::block_commits()));
    a.settle();
    assert_eq!(a.role(), "promoting");
    a.wake_at(START + secs(1));
    a.settle_until("primary");
    assert_eq!(stored_quorum(&a), sync_quorum(1, &["b"]));
}

#[test]
fn follower_of_unactivated_leader_needs_no_seals() {
    let mut store = store_led_by_a(2);
    write(&mut store, [Record::Quorum(QuorumRecord { epoch: Epoch(1), ..sync_quorum(1, &["c"]) })]);
    let mut b = Host::new(
        Config { acks: 1, ..config("b") },
        persistent_state("b", &[1, 2]),
        store,
        stopped(at(2, 200)),
    );
    b.start();
    b.wake_at(START + secs(5));
    let read = b.take_read();
    b.respond(&read);
    assert_eq!(b.take_claim().lease_record().epoch, Epoch(3));
    assert!(
        b.take_events()
            .iter()
            .any(|event| matches!(event, Event::ClaimsLease { right: Eligibility::Complete, .. }))
    );
}

#[test]
fn wal_received_before_sealing_can_make_candidate_complete() {
    let mut store = store_led_by_a(2);
    write(&mut store, [Record::Quorum(QuorumRecord { epoch: Epoch(1), ..sync_quorum(1, &["b", "c"]) })]);
    let mut b = Host::new(
        Config { acks: 1, ..config("b") },
        persistent_state("b", &[1, 2]),
        store,
        stopped(at(1, 100)),
    );
    b.start();
    b.wake_at(START + secs(5));
    let read = b.take_read();
    b.respond(&read);
    assert_eq!(b.role(), "candidate");
    let close = b.take_operation();
    b.postgres = in_recovery(at(2, 200));
    b.complete(&close);
    assert_eq!(b.take_claim().lease_record().epoch, Epoch(3), "no WAL seal is needed");
}

#[test]
fn possibly_pending_seal_is_withdrawn_before_following() {
    let saved = PersistentState { sealed: Epoch(2), ..persistent_state("b", &[1, 2]) };
    let mut b = Host::started(config("b"), saved, store_led_by_a(2), in_recovery(at(2, 150)));
    assert_eq!(b.op(), None);
    let withdrawal = b.take_write();
    assert!(matches!(
        &withdrawal.txn().put[..],
        [Record::WalSeal(WalSeal { held: false, epoch: Epoch(2), .. })]
    ));
    let lease_record = (Key::Lease, b.store.revision(&Key::Lease));
    assert!(
        withdrawal.txn().compare.contains(&lease_record),
        "after a new election the withdrawal must fail"
    );
    b.time_out(&withdrawal);
    b.pass_retry_delay();
    let read = b.take_read();
    b.respond(&read);
    assert_eq!(b.op(), None, "the outcome of the withdrawal is unknown");
    let again = b.take_write();
    b.respond(&again);
    assert_eq!(b.op(), Some(&Op::Follow("a".into())));
    assert_eq!(b.take_operation().operation.saved.sealed, Epoch(0));
}

#[test]
fn data_dir_id_is_published_before_streaming() {
    let mut store = store_led_by_a(2);
    write(&mut store, [Record::Member(Member { copy: DataDirId(9), ..member("b", 1) })]);
    let mut b = Host::started(config("b"), persistent_state("b", &[1, 2]), store, in_recovery(at(2, 150)));
    assert_eq!(b.op(), None);
    let member = b.take_write();
    b.respond(&member);
    assert_eq!(b.op(), Some(&Op::Follow("a".into())));
}

#[test]
fn restarted_agent_reapplies_sync_standbys() {
    let mut a = Host::started(
        sync_config(),
        persistent_state("a", &[1, 2]),
        store_led_by_a(2),
        sync_primary(200, &[("b", 200)], sync_standbys(1, &["b"])),
    );
    a.settle_until("primary");
    assert_eq!(a.node.deadline(a.now).map(|(_, why)| why == Timer::Election), Some(false));
    assert!(matches!(a.op(), Some(Op::Require(_))));
}
