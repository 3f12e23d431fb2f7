//! Tests of the etcd backend. Each starts its own etcd.

use super::client::{ATTEMPT_TIMEOUT, EtcdClient};
use super::testing::{TestStore, client_with};
use super::{health, maintenance};
use crate::StoreClient;
use crate::membership::lease::SharedLease;
use crate::membership::publisher::Publisher;
use crate::membership::record_store::RecordStore;
use crate::paths::{Meaning, Paths};
use crate::records::directory::{Directory, Member};
use crate::records::node::{InvalidRecordLog, decode, encode};
use crate::records::patroni_keys::{HISTORY_BYTES_MAX, Published};
use primacy_core::quorum::Quorum;
use primacy_core::store::{
    EpochRecord, Heartbeat, Initialize, Key, LeaseRecord, QuorumRecord, Record, Released, Request, Response,
    Switchover, Txn, TxnResult, View, WatchEvent,
};
use primacy_core::{
    DataDirId, Epoch, Incarnation, Lsn, MachineId, Name, Nonce, Position, Revision, Span, SystemId,
};
use primacy_driver::Store;
use primacy_etcd::{Config, Instant, Keys};
use primacy_member::host::clock::now;
use primacy_member::settings::live::LiveSettings;
use primacy_member::settings::{Section, Settings};
use std::collections::BTreeMap;
use std::net::TcpListener;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The settings of member `a`, with a lease of `ttl` seconds.
fn settings(ttl: u64) -> Settings {
    let yaml = format!(
        "{{scope: c, namespace: s, name: a, restapi: {{listen: '127.0.0.1:1'}}, etcd3: {{host: '127.0.0.1:1'}}, \
         bootstrap: {{dcs: {{ttl: {ttl}}}}}, postgresql: {{listen: '127.0.0.1:1', data_dir: /data}}}}"
    );
    let dynamic = Section::from_iter([("ttl".to_owned(), 5.into())]);
    Settings { dynamic, ..Settings::parse(&yaml).expect("valid settings") }
}

fn store_on(client: EtcdClient, lease: SharedLease) -> RecordStore {
    RecordStore::new(client.into(), LiveSettings::new(settings(5)), Directory::default(), lease)
}

impl TestStore {
    fn store(&self) -> RecordStore {
        self.store_with(SharedLease::default())
    }

    pub(super) fn store_with(&self, lease: SharedLease) -> RecordStore {
        store_on(client_with(self.config()), lease)
    }

    async fn get(&self, key: &str) -> Option<String> {
        let read = self.raw().read(Keys::one(format!("/s/c/{key}")), Instant::now() + TIMEOUT).await;
        let entry = read.expect("a read").entries.pop()?;
        Some(String::from_utf8(entry.value).expect("text"))
    }

    async fn put(&self, key: &str, value: &str) {
        // A put is attempted only once, and a large one is slow on a busy machine.
        let client = client_with(Config { try_timeout: TIMEOUT * 5, ..self.config() }).etcd;
        let put = client.put(format!("/s/c/{key}"), value, None, Instant::now() + TIMEOUT * 5).await;
        put.expect("a put");
    }
}

pub(super) const TIMEOUT: Duration = Duration::from_secs(2);

fn paths() -> Paths {
    Paths { prefix: "/s/c/".to_owned() }
}

pub(super) fn lease_record(released: Option<Released>) -> Record {
    let ttl = Span::secs(5);
    let nonce = Nonce(u64::MAX);
    let machine = MachineId(9);
    let epoch = Epoch(2);
    let holder = "a".into();
    let boot = Incarnation(7);
    let suspect_after = Span::secs(1);
    Record::Lease(LeaseRecord { epoch, holder, boot, machine, nonce, ttl, suspect_after, released })
}

fn heartbeat() -> Record {
    Record::Heartbeat(Heartbeat::new(Epoch(2), Lsn(117_440_728), Nonce(5)))
}

async fn transact(store: &RecordStore, compare: &[(Key, u64)], put: Vec<Record>) -> TxnResult {
    let compare = compare.iter().map(|(key, revision)| (key.clone(), Revision(*revision))).collect();
    let request = Request::Transact(Txn { compare, put });
    match store.ask(request, now() + Span::secs(1)).await {
        Response::Transact(answer) => answer,
        Response::Read(_) => panic!("a read in place of a transaction"),
    }
}

async fn read(store: &RecordStore) -> Option<View> {
    match store.ask(Request::Read, now() + Span::secs(1)).await {
        Response::Read(view) => view,
        Response::Transact(_) => panic!("a transaction in place of a read"),
    }
}

pub(super) async fn next_event(store: &RecordStore) -> WatchEvent {
    tokio::time::timeout(TIMEOUT, store.news()).await.expect("a watch event")
}

#[test]
fn records_round_trip() {
    let name = Name::from;
    let fork = Some(Position { epoch: Epoch(1), lsn: Lsn(5) });
    let epoch =
        EpochRecord { epoch: Epoch(2), holder: name("a"), nonce: Nonce(1 << 63), fork, checkpointed: true };
    let initialize = Initialize {
        by: name("a"),
        boot: Incarnation(1),
        system: Some(SystemId(7_400_000_000_000_000_000)),
        foreign: false,
    };
    let switchover = Switchover::new(Epoch(2), Some(name("b")));
    let released = Some(Released { end: Some(Lsn(9)), to: None });
    let records = [
        lease_record(released),
        heartbeat(),
        Record::Epoch(epoch),
        Record::Initialize(initialize),
        Record::Switchover(switchover),
        Record::Quorum(QuorumRecord {
            epoch: Epoch(2),
            leader: name("a"),
            leader_copy: DataDirId(1),
            quorum: Quorum { members: BTreeMap::from([(name("b"), DataDirId(2))]), acks: 1 },
        }),
    ];
    for record in records {
        let path = paths().of(&record.key());
        assert_eq!(paths().meaning(path.as_bytes()), Meaning::Record(record.key()));
        assert_eq!(decode(&record.key(), path.as_bytes(), &encode(&record)), Ok(record));
    }
}

#[test]
fn rejects_record_under_wrong_key() {
    let epoch =
        EpochRecord { epoch: Epoch(2), holder: "a".into(), nonce: Nonce(1), fork: None, checkpointed: false };
    let value = encode(&Record::Epoch(epoch));
    let error =
        decode(&Key::Epoch(Epoch(3)), b"/s/c/primacy/epochs/3", &value).expect_err("an invalid record");
    let text = "invalid value of /s/c/primacy/epochs/3 in the store: the record belongs under another key";
    assert_eq!(error.to_string(), text);
}

#[tokio::test]
async fn transaction_commits_at_one_revision() {
    let etcd = TestStore::start().await;
    let store = etcd.store();
    let answer =
        transact(&store, &[(Key::Lease, 0), (Key::Heartbeat, 0)], vec![lease_record(None), heartbeat()])
            .await;
    let TxnResult::Committed(revision) = answer else { panic!("{answer:?}") };
    let view = read(&store).await.expect("a view");
    assert_eq!(view.revision(&Key::Lease), revision);
    assert_eq!(view.revision(&Key::Heartbeat), revision);
    assert_eq!(
        Record::Lease(LeaseRecord::clone(&view.lease.expect("a lease record").value)),
        lease_record(None)
    );
    assert_eq!(etcd.get("status").await.as_deref(), Some("{\"optime\":117440728}"));
}

#[tokio::test]
async fn unchanged_status_is_not_rewritten() {
    let etcd = TestStore::start().await;
    let store = etcd.store();
    transact(&store, &[], vec![heartbeat()]).await;
    etcd.put("status", "marker").await;
    assert!(matches!(transact(&store, &[], vec![heartbeat()]).await, TxnResult::Committed(_)));
    assert_eq!(etcd.get("status").await.as_deref(), Some("marker"));
    transact(&store, &[], vec![lease_record(None), heartbeat()]).await;
    assert_eq!(etcd.get("status").await.as_deref(), Some("{\"optime\":117440728}"));
}

#[tokio::test]
async fn idle_watch_reports_nothing() {
    let etcd = TestStore::start().await;
    etcd.put("leader", "a").await;
    let store =
        store_on(client_with(Config { try_timeout: TIMEOUT, ..etcd.config() }), SharedLease::default());
    assert_eq!(next_event(&store).await, WatchEvent::Interrupted);
    assert_eq!(tokio::time::timeout(TIMEOUT * 2, store.news()).await.ok(), None);
}

#[tokio::test]
async fn refused_transaction_returns_current_view() {
    let etcd = TestStore::start().await;
    let store = etcd.store();
    transact(&store, &[(Key::Lease, 0)], vec![lease_record(None)]).await;
    let answer = transact(&store, &[(Key::Lease, 0)], vec![lease_record(None), heartbeat()]).await;
    let TxnResult::Refused(view) = answer else { panic!("{answer:?}") };
    assert!(view.lease.is_some() && view.heartbeat.is_none());
    assert_eq!(view.as_of, view.revision(&Key::Lease));
}

#[tokio::test]
async fn publishes_patroni_keys() {
    let etcd = TestStore::start().await;
    let lease = SharedLease::default();
    let store = etcd.store_with(lease.clone());
    let (published, receiver) = tokio::sync::watch::channel(Published::default());
    let publisher = Publisher::new(
        client_with(etcd.config()),
        LiveSettings::new(settings(3)),
        Directory::default(),
        lease,
    );
    let running = tokio::spawn(publisher.run(receiver));
    while etcd.get("members/a").await.is_none() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    transact(&store, &[(Key::Lease, 0)], vec![lease_record(None)]).await;
    assert_eq!(etcd.get("leader").await.as_deref(), Some("a"));
    let fork = Some(Position { epoch: Epoch(1), lsn: Lsn(117_440_672) });
    let epoch =
        EpochRecord { epoch: Epoch(2), holder: "a".into(), nonce: Nonce(1), fork, checkpointed: false };
    transact(&store, &[], vec![Record::Epoch(epoch)]).await;
    let history = etcd.get("history").await.expect("a history");
    assert!(history.starts_with("[[1,117440672,\"no recovery target specified\",\"2"), "{history}");
    assert!(history.ends_with(",\"a\"]]"), "{history}");
    // A new leader may have to record several earlier epochs in one transaction.
    let later = [2, 3].map(|before| {
        let fork = Some(Position { epoch: Epoch(before), lsn: Lsn(117_440_800) });
        let epoch = Epoch(before + 1);
        let holder = "b".into();
        Record::Epoch(EpochRecord { epoch, holder, nonce: Nonce(1), fork, checkpointed: false })
    });
    transact(&store, &[], later.to_vec()).await;
    let history = etcd.get("history").await.expect("a history");
    assert!(history.contains("[2,117440800,") && history.contains("[3,117440800,"), "{history}");
    assert_eq!(etcd.get("config").await, None, "only a primary writes it");
    transact(&store, &[], vec![lease_record(Some(Released { end: None, to: None }))]).await;
    assert_eq!(etcd.get("leader").await, None);
    let note = |words: &str| BTreeMap::from([("losses/1-a-F0".to_owned(), serde_json::json!(words))]);
    published.send_replace(Published { notes: note("lost"), ..Published::default() });
    while etcd.get("primacy/losses/1-a-F0").await.as_deref() != Some("\"lost\"") {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert!(read(&store).await.is_some(), "a note is no record");
    assert_eq!(store.directory.get().notes, note("lost"));
    published.send_replace(Published {
        lease_revision: Some(Revision(1)),
        notes: note("lost"),
        ..Published::default()
    });
    while etcd.get("config").await.as_deref() != Some("{\"ttl\":5}") {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let member = Member { state: "stopped".to_owned(), ..Member::default() };
    published.send_replace(Published { member, ..Published::default() });
    drop(published);
    running.await.expect("an orderly end");
    assert!(etcd.get("members/a").await.expect("the final state").contains("stopped"));
}

#[tokio::test]
async fn member_key_follows_changed_ttl() {
    let etcd = TestStore::start().await;
    let client = client_with(etcd.config());
    let live = LiveSettings::new(settings(5));
    let _membership = StoreClient::from(client.clone()).join(&live, &Directory::default(), Member::default());
    let granted_ttl = async || {
        let read = client.etcd.read(Keys::one("/s/c/members/a"), Instant::now() + TIMEOUT).await.ok()?;
        match client.etcd.lease_keepalive(read.entries.first()?.lease?, Instant::now() + TIMEOUT).await {
            Ok(primacy_etcd::Renewal::Alive { ttl, .. }) => Some(ttl.as_secs()),
            _ => None,
        }
    };
    for ttl in [5, 30] {
        live.replace(settings(ttl));
        let deadline = Instant::now() + Duration::from_secs(10);
        while granted_ttl().await != Some(ttl) {
            assert!(Instant::now() < deadline, "the member key is not attached to a lease of {ttl} s");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

#[tokio::test]
async fn publishes_sync_key() {
    let etcd = TestStore::start().await;
    let store = etcd.store();
    let rule = |acks| {
        let members = BTreeMap::from([("b".into(), DataDirId(2)), ("c".into(), DataDirId(3))]);
        Record::Quorum(QuorumRecord {
            epoch: Epoch(1),
            leader: "a".into(),
            leader_copy: DataDirId(1),
            quorum: Quorum { members, acks },
        })
    };
    for (acks, expected) in [
        (1, Some(r#"{"leader":"a","quorum":1,"sync_standby":"b,c"}"#)),
        (2, Some(r#"{"leader":"a","quorum":0,"sync_standby":"b,c"}"#)),
        (0, Some(r#"{"leader":"a","quorum":0,"sync_standby":null}"#)),
    ] {
        transact(&store, &[], vec![rule(acks)]).await;
        assert_eq!(etcd.get("sync").await.as_deref(), expected);
    }
}

#[tokio::test]
async fn sync_key_follows_the_mode_without_standbys() {
    let etcd = TestStore::start().await;
    let client = client_with(etcd.config());
    let live = LiveSettings::new(settings(5));
    let membership = StoreClient::from(client.clone()).join(&live, &Directory::default(), Member::default());
    let alone = |leader: &str| {
        let leader = leader.into();
        let quorum = Quorum::default();
        vec![Record::Quorum(QuorumRecord { epoch: Epoch(1), leader, leader_copy: DataDirId(1), quorum })]
    };
    transact(&membership.store, &[], alone("a")).await;
    let quorum = read(&membership.store).await.expect("a view").quorum_record;
    membership.published.send_replace(Published { quorum, ..Published::default() });
    let named = Some(r#"{"leader":"a","quorum":0,"sync_standby":null}"#);
    for (acks, expected) in [(1, named), (0, None), (1, named)] {
        let mut changed = settings(5);
        changed.core.acks = acks;
        live.replace(changed);
        let deadline = Instant::now() + Duration::from_secs(10);
        while etcd.get("sync").await.as_deref() != expected {
            assert!(Instant::now() < deadline, "the sync key is not {expected:?}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
    transact(&membership.store, &[], alone("b")).await;
    assert_eq!(etcd.get("sync").await.as_deref(), Some(r#"{"leader":"b","quorum":0,"sync_standby":null}"#));
}

#[tokio::test]
async fn expired_etcd_lease_does_not_block_records() {
    let etcd = TestStore::start().await;
    let lease = SharedLease::default();
    let store = etcd.store_with(lease.clone());
    let gone = etcd.raw().lease_grant(TIMEOUT, None, Instant::now() + TIMEOUT).await.expect("a lease").id;
    lease.set(gone.get());
    etcd.raw().lease_revoke(gone, Instant::now() + TIMEOUT).await.expect("an end");
    let answer = transact(&store, &[(Key::Lease, 0)], vec![lease_record(None)]).await;
    assert!(matches!(answer, TxnResult::Committed(_)), "{answer:?}");
    assert_eq!(etcd.get("leader").await, None);
    assert_eq!(lease.get(), None);
}

#[tokio::test]
async fn detects_foreign_cluster() {
    let etcd = TestStore::start().await;
    let store = etcd.store();
    etcd.put("initialize", "7400000000000000000").await;
    let initialize = read(&store).await.expect("a view").initialize.expect("an owner");
    assert!(initialize.foreign);
    assert_eq!(initialize.system, Some(SystemId(7_400_000_000_000_000_000)));
    let ours = Initialize { by: "a".into(), boot: Incarnation(1), system: None, foreign: false };
    let answer = transact(&store, &[(Key::Initialize, 0)], vec![Record::Initialize(ours)]).await;
    assert!(
        matches!(answer, TxnResult::Refused(view) if view.initialize.as_ref().is_some_and(|at| at.foreign))
    );
}

#[tokio::test]
async fn bootstrap_writes_empty_initialize_key() {
    let etcd = TestStore::start().await;
    let store = etcd.store();
    let ours = Initialize { by: "a".into(), boot: Incarnation(1), system: None, foreign: false };
    transact(&store, &[(Key::Initialize, 0)], vec![Record::Initialize(ours.clone())]).await;
    assert_eq!(etcd.get("initialize").await.as_deref(), Some(""));
    let revision = read(&store).await.expect("a view").revision(&Key::Initialize).0;
    let done = Initialize { system: Some(SystemId(5)), ..ours };
    transact(&store, &[(Key::Initialize, revision)], vec![Record::Initialize(done)]).await;
    assert_eq!(etcd.get("initialize").await.as_deref(), Some("5"));
}

#[tokio::test]
async fn invalid_essential_record_fails_read() {
    let etcd = TestStore::start().await;
    let store = etcd.store();
    for key in ["reign", "beat", "rule", "initialize", "epochs/7"] {
        let key = format!("primacy/{key}");
        etcd.put(&key, "{").await;
        assert_eq!(read(&store).await, None, "{key}");
        etcd.raw().delete(format!("/s/c/{key}"), Instant::now() + TIMEOUT).await.expect("a deletion");
    }
    assert!(read(&store).await.is_some());
}

#[tokio::test]
async fn other_invalid_records_are_ignored() {
    let etcd = TestStore::start().await;
    let store = etcd.store();
    assert_eq!(next_event(&store).await, WatchEvent::Interrupted);
    for key in ["pledge/b", "members/b", "switchover"] {
        etcd.put(&format!("primacy/{key}"), "{\"of\": \"a newer version\"}").await;
    }
    etcd.put("members/b", "{").await;
    transact(&store, &[(Key::Lease, 0)], vec![lease_record(None)]).await;
    assert!(matches!(next_event(&store).await, WatchEvent::Changed(..)), "no interruption");
    let view = read(&store).await.expect("a view");
    assert!(view.lease.is_some() && view.switchover.is_none());
    assert!(view.wal_seals.is_empty() && view.members.is_empty());
}

#[test]
fn invalid_record_is_logged_once() {
    let log = InvalidRecordLog::default();
    let invalid =
        |value: &[u8]| decode(&Key::Switchover, b"/s/c/primacy/switchover", value).expect_err("invalid");
    let logged = [&b"{"[..], b"{", b"[", b"["].map(|value| log.report(invalid(value)));
    assert_eq!(logged, [true, false, true, false]);
}

#[tokio::test]
async fn watch_reports_writes_and_interrupts_on_deletion() {
    let etcd = TestStore::start().await;
    let store = etcd.store();
    assert_eq!(
        next_event(&store).await,
        WatchEvent::Interrupted,
        "writes from before the watch must be read"
    );
    let answer = transact(&store, &[(Key::Lease, 0)], vec![lease_record(None), heartbeat()]).await;
    let TxnResult::Committed(revision) = answer else { panic!("{answer:?}") };
    let mut expected = vec![lease_record(None), heartbeat()];
    let WatchEvent::Changed(at, mut records) = next_event(&store).await else { panic!("no records") };
    expected.sort_by_key(Record::key);
    records.sort_by_key(Record::key);
    assert_eq!((at, records), (revision, expected));
    etcd.raw().delete("/s/c/primacy/reign", Instant::now() + TIMEOUT).await.expect("a deletion");
    assert_eq!(next_event(&store).await, WatchEvent::Interrupted);
}

#[tokio::test]
async fn unresponsive_member_costs_one_attempt() {
    let etcd = TestStore::start().await;
    let silent = TcpListener::bind("127.0.0.1:0").expect("a port");
    let endpoints = [silent.local_addr().expect("an address").to_string(), etcd.address.to_string()];
    let client = client_with(Config { try_timeout: ATTEMPT_TIMEOUT, ..Config::new(endpoints) });
    let store = store_on(client, SharedLease::default());
    let begun = now();
    let first = store
        .ask(Request::Transact(Txn { compare: vec![], put: vec![heartbeat()] }), begun + Span::millis(400));
    assert_eq!(first.await, Response::Transact(TxnResult::Unknown));
    assert!(now() < begun + Span::millis(400));
    let answer = transact(&store, &[], vec![heartbeat()]).await;
    assert!(matches!(answer, TxnResult::Committed(_)), "{answer:?}");
    assert!(now() < begun + Span::millis(600), "{}", now().since(begun));
}

/// A client that has all these separate etcd clusters as endpoints, and has saved the ID of the first.
async fn client_with_foreign_endpoints(etcds: &[&TestStore]) -> EtcdClient {
    let cluster = etcds[0].raw().cluster(Instant::now() + TIMEOUT).await.expect("an id");
    let endpoints = etcds.iter().map(|etcd| etcd.address.to_string());
    let config = Config { try_timeout: ATTEMPT_TIMEOUT, cluster: Some(cluster), ..Config::new(endpoints) };
    client_with(config)
}

#[tokio::test]
async fn ignores_foreign_etcd_cluster() {
    let ours = TestStore::start().await;
    let foreign = TestStore::start().await;
    // Only the foreign etcd has a lease record, so any answer from it can be recognized.
    transact(&foreign.store(), &[(Key::Lease, 0)], vec![lease_record(None)]).await;
    let client = client_with_foreign_endpoints(&[&ours, &foreign]).await;
    let store = store_on(client.clone(), SharedLease::default());
    let client = client.etcd;
    for _ in 0..10 {
        client.rotate("one slow answer");
        let answer = transact(&store, &[(Key::Lease, 0)], vec![heartbeat()]).await;
        assert!(
            matches!(answer, TxnResult::Unknown | TxnResult::Committed(_)),
            "an answer from the foreign etcd: {answer:?}"
        );
        client.rotate("one slow answer");
        let view = read(&store).await.expect("a read is retried on the right etcd");
        assert!(view.lease.is_none());
    }
    assert_eq!(foreign.get("primacy/beat").await, None);
    let answers =
        [transact(&store, &[], vec![heartbeat()]).await, transact(&store, &[], vec![heartbeat()]).await];
    assert!(answers.iter().any(|answer| matches!(answer, TxnResult::Committed(_))), "{answers:?}");
    assert_eq!(foreign.get("primacy/beat").await, None);
}

#[tokio::test]
async fn oversized_history_is_truncated() {
    let etcd = TestStore::start().await;
    let store = etcd.store();
    // The largest history that etcd accepts in one request.
    let entry = format!("[1,5,{:?},\"\"]", "x".repeat(1000));
    let entries = vec![entry; (1_572_864 - 100) / 1013];
    etcd.put("history", &format!("[{}]", entries.join(","))).await;
    assert!(read(&store).await.is_some());
    let fork = Some(Position { epoch: Epoch(2), lsn: Lsn(7) });
    let epoch =
        EpochRecord { epoch: Epoch(3), holder: "a".into(), nonce: Nonce(1), fork, checkpointed: false };
    let answer = transact(&store, &[(Key::Lease, 0)], vec![lease_record(None), Record::Epoch(epoch)]).await;
    assert!(matches!(answer, TxnResult::Committed(_)), "{answer:?}");
    let history = etcd.get("history").await.expect("a history");
    assert!(history.len() <= HISTORY_BYTES_MAX + 2, "{} bytes", history.len());
    assert!(history.starts_with("[[1,5,") && history.contains(",[2,7,"), "the newest are there");
}

/// Captures the log output of the current thread.
#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<u8>>>);

impl Log {
    /// Captures until the returned guard is dropped.
    fn start() -> (Log, tracing::subscriber::DefaultGuard) {
        let log = Log::default();
        let writer = log.clone();
        let subscriber =
            tracing_subscriber::fmt().with_ansi(false).with_writer(move || writer.clone()).finish();
        (log, tracing::subscriber::set_default(subscriber))
    }

    fn count(&self, words: &str) -> usize {
        String::from_utf8_lossy(&self.0.lock().expect("a log")).matches(words).count()
    }
}

impl std::io::Write for Log {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().expect("a log").write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

#[tokio::test]
async fn full_etcd_is_logged_once() {
    let etcd = TestStore::start_with(&["--quota-backend-bytes", "4194304"]).await;
    let store = etcd.store();
    let (log, _guard) = Log::start();
    let megabyte = "x".repeat(1 << 20);
    let client = etcd.raw();
    for _ in 0..20 {
        client.put("/much", megabyte.clone(), None, Instant::now() + TIMEOUT).await.err();
    }
    let error = client.put("/much", "", None, Instant::now() + TIMEOUT).await.expect_err("it is full");
    assert!(error.is_out_of_space(), "{error}");
    for _ in 0..5 {
        assert_eq!(transact(&store, &[], vec![heartbeat()]).await, TxnResult::Unknown);
        assert!(read(&store).await.is_some(), "it can still be read");
    }
    assert_eq!(log.count("has reached its quota"), 1);
    assert_eq!(log.count("etcd writes") + log.count("etcd reads"), 0, "no other availability message");
    let status = client.status(&client.current_endpoint(), Instant::now() + TIMEOUT).await.expect("a status");
    maintenance::report_database_size(&client.current_endpoint(), &status);
    assert_eq!(log.count("has reached its quota"), 2, "the alarm gives the same message");
}

#[tokio::test]
async fn warns_of_large_database() {
    let etcd = TestStore::start().await;
    let (log, _guard) = Log::start();
    let client = etcd.raw();
    let endpoint = etcd.raw().current_endpoint();
    let mut status = client.status(&endpoint, Instant::now() + TIMEOUT).await.expect("a status");
    maintenance::report_database_size(&endpoint, &status);
    assert_eq!(log.count("etcd's database"), 0);
    status.db_size_bytes = 1 << 30;
    status.db_size_in_use_bytes = 700 << 20;
    maintenance::report_database_size(&endpoint, &status);
    assert_eq!(log.count("etcd's database is large"), 1);
    assert_eq!(log.count("size_mib=1024 in_use_mib=700"), 1);
}

#[tokio::test]
async fn saves_cluster_id() {
    let etcd = TestStore::start().await;
    let run_dir = etcd.dir.path().join("run");
    std::fs::create_dir_all(&run_dir).expect("a directory");
    assert_eq!(maintenance::saved_cluster_id(&run_dir), None);
    let cluster = etcd.raw().cluster(Instant::now() + TIMEOUT).await.expect("an id");
    let monitor = tokio::spawn(maintenance::monitor(etcd.raw(), run_dir.clone()));
    let deadline = Instant::now() + Duration::from_secs(30);
    while maintenance::saved_cluster_id(&run_dir) != Some(cluster) {
        assert!(Instant::now() < deadline, "the cluster ID was not saved");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    monitor.abort();
    std::fs::write(run_dir.join("etcd-cluster"), "?").expect("written");
    assert_eq!(maintenance::saved_cluster_id(&run_dir), None, "an invalid file counts as absent");
}

#[tokio::test]
async fn watch_updates_last_contact() {
    let etcd = TestStore::start().await;
    let store = etcd.store();
    assert_eq!(next_event(&store).await, WatchEvent::Interrupted);
    etcd.put("x", "").await;
    let contact = async {
        while store.directory.get().last_contact == 0 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, contact).await.expect("the watch records the contact");
}

#[tokio::test]
async fn a_change_of_leader_is_not_reported_as_a_lost_quorum() {
    let mut members = Vec::from(TestStore::start_members::<3>(&[]).await);
    let endpoints = members.iter().map(|member| member.address.to_string());
    let client = client_with(Config::new(endpoints)).etcd;
    let settings = settings(5);
    let before = health::query_all(&client, &settings).await;
    let leader = before.members.iter().find(|member| member.is_leader()).expect("a leader");
    members.retain(|member| member.address.to_string() != leader.endpoint);
    assert_eq!(members.len(), 2);
    assert!(health::query_all(&client, &settings).await.has_quorum);
    members.pop();
    assert!(!health::query_all(&client, &settings).await.has_quorum);
}
