//! Sends the same requests to a real etcd and to the simulator's store, and compares everything that the core sees.
//!
//! The test is the only writer, so even the revisions must match. etcd is compacted periodically, which the simulated
//! store does not model; no response or watch event may differ because of it.

use super::testing::TestStore;
use super::tests::{TIMEOUT, lease_record, next_event};
use crate::membership::lease::SharedLease;
use crate::membership::record_store::RecordStore;
use primacy_core::quorum::Quorum;
use primacy_core::store::{
    EpochRecord, Heartbeat, Initialize, Key, Leader, Member, QuorumRecord, Record, Released, Request,
    Response, Switchover, Txn, TxnResult, View, WalSeal, WatchEvent,
};
use primacy_core::{DataDirId, Epoch, Incarnation, Lsn, Name, Nonce, Position, Revision, Span, SystemId};
use primacy_driver::Store;
use primacy_etcd::Instant;
use primacy_member::host::clock::now;
use primacy_sim::world::store::Store as Fake;
use proptest::prelude::*;
use proptest::strategy::ValueTree as _;
use proptest::test_runner::TestRunner;
use proptest::{collection, option, sample};
use std::collections::BTreeMap;

const REQUESTS: u32 = 300;

fn name() -> impl Strategy<Value = Name> {
    sample::select(&["a", "b", "c"][..]).prop_map(Name::from)
}

/// A record of any kind. Names and epochs come from small ranges, so that keys are often written again.
fn record() -> impl Strategy<Value = Record> {
    let epoch = || (0..4_u32).prop_map(Epoch);
    let lsn = || (0..1_u64 << 40).prop_map(Lsn);
    let position = move || (epoch(), lsn()).prop_map(|(epoch, lsn)| Position { epoch, lsn });
    let data_dir = || (0..9_u64).prop_map(DataDirId);
    let nonce = || any::<u64>().prop_map(Nonce);
    prop_oneof![
        Just(lease_record(None)),
        option::of(lsn()).prop_map(|end| lease_record(Some(Released { end, to: None }))),
        (epoch(), lsn(), nonce())
            .prop_map(|(epoch, end, mark)| Record::Heartbeat(Heartbeat::new(epoch, end, mark))),
        (epoch(), name(), name(), data_dir()).prop_map(|(epoch, leader, standby, leader_copy)| {
            let quorum = Quorum { members: BTreeMap::from([(standby, leader_copy)]), acks: 0 };
            Record::Quorum(QuorumRecord { epoch, leader, leader_copy, quorum })
        }),
        (epoch(), name(), nonce(), option::of(position()), any::<bool>()).prop_map(
            |(epoch, holder, nonce, fork, checkpointed)| {
                Record::Epoch(EpochRecord { epoch, holder, nonce, fork, checkpointed })
            }
        ),
        (name(), any::<bool>(), position(), data_dir()).prop_map(|(member, held, position, copy)| {
            Record::WalSeal(WalSeal { member, epoch: position.epoch, held, position, copy })
        }),
        (name(), data_dir()).prop_map(|(name, copy)| Record::Member(Member {
            name,
            copy,
            priority: 1,
            sync_priority: 1,
            fitness: Default::default()
        })),
        (epoch(), option::of(name())).prop_map(|(epoch, to)| Record::Switchover(Switchover::new(epoch, to))),
        (name(), option::of(any::<u64>().prop_map(SystemId))).prop_map(|(by, system)| {
            Record::Initialize(Initialize { by, boot: Incarnation(3), system, foreign: false })
        }),
    ]
}

/// A transaction that writes one to three records and compares some keys, usually with their revisions in `view`.
fn transaction(view: &View) -> impl Strategy<Value = Txn> {
    let staleness = prop_oneof![92 => Just(0), 8 => 0..3_u64];
    let comparisons = collection::vec(option::weighted(0.6, staleness), 5);
    (collection::vec(record(), 1..=3), [record(), record()], comparisons).prop_map(
        |(put, others, comparisons)| {
            let put: BTreeMap<Key, Record> = put.into_iter().map(|record| (record.key(), record)).collect();
            let keys = put.keys().cloned().chain(others.iter().map(Record::key));
            // A bootstrap transaction also compares Patroni's `initialize` key, which the simulated store lacks.
            let compare = keys.zip(comparisons).filter(|(key, _)| *key != Key::Initialize).filter_map(
                |(key, stale)| {
                    let revision = Revision(view.revision(&key).0.saturating_sub(stale?));
                    Some((key, revision))
                },
            );
            Txn { compare: compare.collect(), put: put.into_values().collect() }
        },
    )
}

/// Reduces Patroni's `leader` key to the name in it. Its revision is not compared, because the publisher task, which
/// does not run here, is responsible for recreating the key.
fn comparable(view: &View) -> (View, Option<Name>) {
    let leader = view.leader.as_ref().and_then(|leader| leader.name.clone());
    (View { leader: None, ..view.clone() }, leader)
}

fn without_leader(mut records: Vec<Record>) -> Vec<Record> {
    records.retain(|record| !matches!(record, Record::Leader(Leader { .. })));
    records.sort_by_key(Record::key);
    records
}

/// Waits for the next change. Interruptions are skipped: they only request a read, and every write of the
/// `initialize` record causes one.
async fn change(store: &RecordStore) -> (Revision, Vec<Record>) {
    loop {
        if let WatchEvent::Changed(at, records) = next_event(store).await {
            return (at, records);
        }
    }
}

#[tokio::test]
async fn simulated_store_matches_etcd() {
    let etcd = TestStore::start().await;
    let lease = SharedLease::default();
    let granted = etcd.raw().lease_grant(TIMEOUT * 10, None, Instant::now() + TIMEOUT).await;
    lease.set(granted.expect("a lease").id.get());
    let store = etcd.store_with(lease);
    let mut fake = Fake::default();
    let mut runner = TestRunner::deterministic();
    assert_eq!(next_event(&store).await, WatchEvent::Interrupted, "the watch has started");
    let mut committed = 0;
    let mut refused = 0;
    for number in 0..REQUESTS {
        let txn = transaction(&fake.view).new_tree(&mut runner).expect("a transaction").current();
        let request = Request::Transact(txn);
        let (expected, written) = fake.answer(&request);
        match (store.ask(request.clone(), now() + Span::secs(2)).await, expected) {
            (
                Response::Transact(TxnResult::Committed(at)),
                Response::Transact(TxnResult::Committed(expected)),
            ) => {
                assert_eq!(at, expected, "{number}: {request:?}");
                committed += 1;
            }
            (
                Response::Transact(TxnResult::Refused(view)),
                Response::Transact(TxnResult::Refused(expected)),
            ) => {
                assert_eq!(comparable(&view), comparable(&expected), "{number}: {request:?}");
                refused += 1;
            }
            (answer, expected) => panic!("{number}: {request:?}: {answer:?} instead of {expected:?}"),
        }
        if let Some((at, records)) = written {
            let (seen_at, seen) = change(&store).await;
            assert_eq!(
                (seen_at, without_leader(seen)),
                (at, without_leader(records)),
                "{number}: {request:?}"
            );
        }
        let Response::Read(Some(view)) = store.ask(Request::Read, now() + Span::secs(2)).await else {
            panic!("{number}: no view")
        };
        assert_eq!(comparable(&view), comparable(&fake.view), "{number}: {request:?}");
        if number % 20 == 19 {
            let all = i64::try_from(view.as_of.0).expect("a revision");
            etcd.raw().compact(all, Instant::now() + TIMEOUT).await.expect("compacted");
        }
    }
    assert!(committed > 100 && refused > 20, "{committed} committed, {refused} refused");
}
