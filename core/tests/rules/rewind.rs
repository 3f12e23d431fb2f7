//! Rejoining a diverged standby with `pg_rewind`, and falling back to a re-clone.

use crate::host::*;
use primacy_core::instance::{Data, Failure, Instance, Op, PersistentState};
use primacy_core::output::Reply;
use primacy_core::store::{EpochRecord, Record, View, WatchEvent};
use primacy_core::{Command, Config, DataDirId, Epoch, Event, Input, Nonce, Position, RequestId};
use std::sync::Arc;

/// Member `b`, which followed epoch 1 up to `position`. `a` was elected for epoch 2 at 1/100.
fn diverged_at(position: Position) -> Host {
    Host::started(config("b"), persistent_state("b", &[1]), store_led_by_a(2), stopped(position))
}

fn rewinds(left: Position, position: Position) -> Event {
    Event::Rewinds { to: "a".into(), left, position }
}

/// The history record of epoch 2, before or after the leader's first checkpoint.
fn second_epoch(checkpointed: bool) -> Record {
    Record::Epoch(EpochRecord { checkpointed, ..epoch_record(2, "a", Some(fork_of(2))) })
}

#[test]
fn diverged_data_dir_is_rewound_and_gets_new_id() {
    let mut b = diverged_at(at(1, 101));
    assert_eq!(b.take_events(), [rewinds(at(1, 100), at(1, 101))]);
    let rewind = b.take_operation();
    assert_eq!(rewind.operation.op, Op::Rewind("a".into()));
    assert_eq!(rewind.operation.left, Some(at(1, 100)), "needed for the loss report");
    let new = rewind.operation.saved.clone();
    assert!(new.rewinding, "the marker identifies an interrupted rewind");
    assert!(
        new.copy != DataDirId(0) && new.copy != data_dir_id("b"),
        "a rewound data directory has a new ID"
    );
    assert_eq!(new.lineage, [(Epoch(1), nonce_of(1)), (Epoch(2), nonce_of(2))]);
    let known = PersistentState { highest: Epoch(2), ..persistent_state("b", &[1]) };
    assert_eq!(b.node.persistent_state(), &known, "the state is unchanged until the rewind begins");
    b.complete(&rewind);
    assert_eq!(b.take_events(), [Event::Rewound { epoch: Epoch(2) }]);
    assert_eq!(b.op(), Some(&Op::StartStandby));
    b.settle();
    assert_eq!(b.node.persistent_state(), &PersistentState { rewinding: false, ..new.clone() });
    assert_eq!(b.store.members[&"b".into()].copy, new.copy, "the new ID is published");
    assert!(matches!(b.postgres, Instance::Standby { streaming: true, .. }));
}

#[test]
fn postgres_stops_before_rewind() {
    let mut b =
        Host::started(config("b"), persistent_state("b", &[1]), store_led_by_a(2), in_recovery(at(1, 101)));
    let stop = b.take_operation();
    assert_eq!((&stop.operation.op, stop.operation.left), (&Op::Stop, None));
    b.complete(&stop);
    assert_eq!(b.op(), Some(&Op::Rewind("a".into())));
}

#[test]
fn rewind_waits_for_primary_checkpoint() {
    let mut store = store_led_by_a(2);
    write(&mut store, [second_epoch(false)]);
    let mut b = Host::started(config("b"), persistent_state("b", &[1]), store, stopped(at(1, 101)));
    assert_eq!((b.op().cloned(), b.take_events()), (None, vec![]), "it waits");
    b.write_watched([second_epoch(true)]);
    assert_eq!(b.op(), Some(&Op::Rewind("a".into())));
}

#[test]
fn ambiguous_timelines_are_recloned() {
    let op = |lineage: &[(u32, u64)], position: Position, store: View| {
        let lineage = lineage.iter().map(|(epoch, nonce)| (Epoch(*epoch), Nonce(*nonce))).collect();
        let copy = PersistentState { lineage, ..persistent_state("b", &[1]) };
        Host::started(config("b"), copy, store, stopped(position)).take_operation().operation.op
    };
    let rewind = Op::Rewind("a".into());
    assert_eq!(op(&[(1, 10), (2, 20)], at(2, 250), store_led_by_a(3)), rewind);
    assert_eq!(
        op(&[(1, 10), (2, 21)], at(2, 250), store_led_by_a(3)),
        Op::Quarantine,
        "the same epoch number with another nonce"
    );
    assert_eq!(
        op(&[(1, 10), (2, 21)], at(1, 150), store_led_by_a(3)),
        Op::Quarantine,
        "WAL of that epoch may be present"
    );
    assert_eq!(op(&[(1, 10), (2, 0)], at(2, 150), store_led_by_a(3)), Op::Quarantine, "manually promoted");
    assert_eq!(op(&[(1, 11)], at(1, 50), store_led_by_a(3)), Op::Quarantine, "nothing in common");
    assert_eq!(op(&[(1, 10), (9, 90)], at(1, 150), store_led_by_a(3)), Op::Quarantine, "an unknown epoch");
}

/// `pg_rewind` would see the same timeline on both servers, and change nothing.
#[test]
fn unlisted_timeline_with_the_leaders_number_is_recloned() {
    let op = |timeline: u32| {
        let forks = Arc::new([(Epoch(1), fork_of(1)), (Epoch(timeline), at(1, 120))].into());
        let data = Data { position: at(timeline, 150), forks, ..data(at(1, 150)) };
        let postgres = Instance::Stopped { data, clean: true, signal: true };
        let mut store = store_led_by_a(3);
        store.epochs.remove(&Epoch(2));
        write(&mut store, [Record::Epoch(epoch_record(1, "d", Some(fork_of(1))))]);
        write(&mut store, [Record::Epoch(epoch_record(3, "a", Some(at(1, 100))))]);
        Host::started(config("b"), persistent_state("b", &[1]), store, postgres).take_operation().operation.op
    };
    assert_eq!(op(3), Op::Quarantine);
    assert_eq!(op(2), Op::Rewind("a".into()));
}

#[test]
fn timeline_that_precedes_its_epoch_is_not_the_leaders() {
    let is_accepted = |is_seen_before_the_read: bool| {
        let mut b = Host::standby();
        let forks = Arc::new([(Epoch(1), fork_of(1)), (Epoch(2), fork_of(2)), (Epoch(3), fork_of(3))].into());
        let data = Data { position: at(3, 350), forks, ..data(at(2, 150)) };
        let ahead = Instance::Standby { data, source: None, streaming: false, ready: true, starved: false };
        b.input(Input::Watch(WatchEvent::Interrupted));
        let mut read = b.take_read();
        b.observe(ahead);
        if is_seen_before_the_read {
            b.time_out(&read);
            b.pass_retry_delay();
            read = b.take_read();
        }
        b.respond(&read);
        let record = epoch_record(3, "c", Some(fork_of(3)));
        let elected = (record.epoch, record.nonce);
        b.write_watched([Record::Epoch(record), Record::Lease(lease_record(3, "c"))]);
        if b.node.is_store_stale() {
            let read = b.take_read();
            b.respond(&read);
        }
        let last = *b.node.persistent_state().lineage.last().unwrap();
        assert_eq!(last.0, Epoch(3));
        last == elected
    };
    assert!(!is_accepted(true));
    assert!(is_accepted(false), "the read may be older than the promotion");
}

#[test]
fn loss_of_unactivated_epoch_starts_at_its_switch_point() {
    let mut store = store_led_by_a(2);
    write(&mut store, [Record::Epoch(EpochRecord { fork: None, ..epoch_record(3, "b", None) })]);
    write(
        &mut store,
        [Record::Epoch(epoch_record(4, "a", Some(at(2, 260)))), Record::Lease(lease_record(4, "a"))],
    );
    let b = Host::started(config("b"), persistent_state("b", &[1, 2, 3]), store, stopped(at(3, 300)));
    let rewind = b.in_flight.expect("an operation").operation;
    assert_eq!((rewind.op, rewind.left), (Op::Rewind("a".into()), Some(at(2, 200))));
}

#[test]
fn unrecoverable_rewind_leads_to_quarantine() {
    let mut b = diverged_at(at(1, 101));
    let rewind = b.take_operation();
    b.fail(&rewind, Failure::Hopeless);
    b.take_events();
    b.pass_retry_delay();
    let quarantine = b.take_operation();
    assert_eq!((&quarantine.operation.op, quarantine.operation.left), (&Op::Quarantine, Some(at(1, 100))));
    let left = Some(at(1, 100));
    assert_eq!(b.take_events(), [Event::CannotRewind { epoch: Epoch(2), position: at(1, 101), left }]);
}

#[test]
fn rewind_that_never_began_is_retried() {
    let mut b = diverged_at(at(1, 101));
    let rewind = b.take_operation();
    b.fail(&rewind, Failure::TimedOut);
    b.take_events();
    b.input(Input::Wake);
    assert_eq!((b.op().cloned(), b.take_events()), (None, vec![]), "not during the retry delay");
    b.pass_retry_delay();
    assert_eq!(b.op(), Some(&Op::Rewind("a".into())));
}

#[test]
fn interrupted_rewind_leads_to_quarantine() {
    let mut b = diverged_at(at(1, 101));
    let rewind = b.take_operation();
    b.durable = rewind.operation.saved.clone();
    b.fail(&rewind, Failure::TimedOut);
    assert_eq!(b.node.instance(), &Instance::Incomplete);
    b.pass_retry_delay();
    assert_eq!(b.op(), Some(&Op::Quarantine), "by the agent that began it");

    let mut later =
        Host::started(config("b"), rewind.operation.saved, store_led_by_a(2), stopped(at(2, 150)));
    let quarantine = later.take_operation();
    assert_eq!(quarantine.operation.op, Op::Quarantine, "by a restarted agent");
    assert_eq!(
        quarantine.operation.saved,
        PersistentState { highest: Epoch(2), ..PersistentState::default() }
    );
    later.complete(&quarantine);
    assert_eq!(later.op(), Some(&Op::Clone("a".into())));
}

#[test]
fn stale_rewind_marker_does_not_block_clone() {
    let marked = PersistentState { rewinding: true, copy: DataDirId(9), ..persistent_state("b", &[1, 2]) };
    let b = Host::started(config("b"), marked, store_led_by_a(2), Instance::Absent);
    assert_eq!(b.op(), Some(&Op::Clone("a".into())));
}

#[test]
fn disabled_rewind_leads_to_reclone() {
    let without = Config { rewind: false, ..config("b") };
    let mut b = Host::started(without, persistent_state("b", &[1]), store_led_by_a(2), stopped(at(1, 101)));
    assert_eq!(b.take_operation().operation.op, Op::Quarantine);
}

#[test]
fn diverged_data_dir_is_kept_while_leader_is_unresponsive() {
    let config = Config { rewind: false, ..config("b") };
    let mut b =
        Host::started(config, persistent_state("b", &[1]), store_led_by_a(2), in_recovery(at(1, 101)));
    let stop = b.take_operation();
    assert_eq!(stop.operation.op, Op::Stop);
    b.advance(secs(5));
    b.complete(&stop);
    let start = b.take_operation();
    assert_eq!(start.operation.op, Op::StartStandby);
    b.complete(&start);
    assert_eq!(b.op(), None);
    b.command(Command::Failover { consent: false });
    let (ours, published) = (at(1, 101), at(2, 200));
    assert_eq!(
        b.take_replies(),
        [(RequestId(1), Reply::MayLose { ours, published })],
        "an operator may choose it"
    );
    b.write_watched([heartbeat(2, 210)]);
    assert_eq!(b.op(), Some(&Op::Stop), "the primary was only slow");
}

#[test]
fn new_primary_finishes_promotion_once_and_publishes_checkpoint() {
    let mut a = Host::last_leader(config("a"));
    a.settle_until("primary");
    let settle = a.take_operation();
    assert_eq!(settle.operation.op, Op::FinishPromotion);
    assert!(!a.store.epochs[&Epoch(2)].checkpointed);
    assert_eq!(a.store.epochs[&Epoch(2)].fork, Some(at(1, 100)));
    a.fail(&settle, Failure::TimedOut);
    a.pass_retry_delay();
    let again = a.take_operation();
    assert_eq!(again.operation.op, Op::FinishPromotion, "until it has been done");
    let postgres = a.postgres.clone();
    a.complete(&again);
    a.observe(postgres);
    assert_eq!(a.op(), None, "not repeated while the checkpoint is still running");
    a.observe(writable(at(2, 200), &[]));
    a.settle();
    let record = a.store.epochs[&Epoch(2)].clone();
    assert_eq!((record.checkpointed, record.fork), (true, Some(at(1, 100))));
    assert!(!a.store.epochs[&Epoch(1)].checkpointed || epoch_record(1, "a", Some(fork_of(1))).checkpointed);
}

#[test]
fn restart_in_place_finishes_promotion_again() {
    let mut a = Host::primary();
    a.observe(Instance::Stopped { data: data(at(2, 200)), clean: false, signal: false });
    let restart = a.take_operation();
    assert_eq!(restart.operation.op, Op::StartInPlace);
    a.complete(&restart);
    assert_eq!(a.op(), Some(&Op::FinishPromotion));
}

#[test]
fn standby_refusing_connections_follows_but_is_no_candidate() {
    let standby = |ready| {
        let source = Some(("a".into(), Epoch(2)));
        Instance::Standby { data: data(at(2, 200)), source, streaming: false, ready, starved: false }
    };
    let unready = Instance::Standby {
        data: data(at(2, 150)),
        source: None,
        streaming: false,
        ready: false,
        starved: false,
    };
    let mut b = Host::started(config("b"), persistent_state("b", &[1, 2]), store_led_by_a(2), unready);
    assert_eq!(b.take_operation().operation.op, Op::Follow("a".into()));

    let mut b = Host::standby();
    b.observe(standby(false));
    assert_eq!(b.node.deadline(b.now), None, "no election to wait for");
    b.observe(standby(true));
    assert!(b.node.deadline(b.now).is_some());
}

#[test]
fn missing_wal_leads_to_reclone() {
    let starved = |source: (&str, u32)| {
        let source = Some((source.0.into(), Epoch(source.1)));
        Instance::Standby { data: data(at(2, 150)), source, streaming: false, ready: true, starved: true }
    };
    let mut b = Host::standby();
    b.observe(starved(("a", 2)));
    assert_eq!(b.take_events(), [Event::WalMissing { source: "a".into(), position: at(2, 150) }]);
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
    assert_eq!(b.op(), Some(&Op::Clone("a".into())));

    let mut b = Host::standby();
    b.observe(starved(("c", 1)));
    assert_eq!(b.op(), Some(&Op::Follow("a".into())), "another source may have it");
}

#[test]
fn recovered_wal_shortage_does_not_reclone() {
    let mut b = Host::standby();
    let observe = |b: &mut Host, lsn, starved: bool| {
        let source = Some(("a".into(), Epoch(2)));
        let data = data(at(2, lsn));
        b.observe(Instance::Standby { data, source, streaming: !starved, ready: true, starved });
    };
    b.advance(secs(6));
    observe(&mut b, 150, true);
    assert!(!b.take_events().iter().any(|event| matches!(event, Event::WalMissing { .. })));
    observe(&mut b, 200, false);
    b.write_watched([heartbeat(2, 260)]);
    assert_ne!(b.op(), Some(&Op::Stop), "the archive supplied the WAL");
}

#[test]
fn new_leader_cancels_reclone_for_missing_wal() {
    let mut b = Host::standby();
    let (data, source) = (data(at(2, 150)), Some(("a".into(), Epoch(2))));
    b.observe(Instance::Standby { data, source, streaming: false, ready: true, starved: true });
    let stop = b.take_operation();
    b.write_watched([
        Record::Lease(lease_record(3, "c")),
        Record::Epoch(epoch_record(3, "c", Some(fork_of(3)))),
    ]);
    b.complete(&stop);
    assert_eq!(b.op(), Some(&Op::StartStandby));
}
