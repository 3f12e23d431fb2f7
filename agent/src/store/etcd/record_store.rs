//! Serves the core's store requests from etcd, and keeps Patroni's keys in step with the core's records.

use super::client::{EtcdClient, entry};
use super::lease::SharedLease;
use super::maintenance::QUOTA_EXCEEDED;
use super::v2::BootstrapCheck;
use super::watch::Watcher;
use crate::config::live::LiveSettings;
use crate::host::clock::{calendar_now, instant, unix_seconds};
use crate::store::directory::Directory;
use crate::store::paths::Paths;
use crate::store::patroni_keys::{self, PROMOTED};
use crate::store::records::{self, InvalidRecordLog};
use primacy_core::store::{Key, Record, Request, Response, Txn, TxnResult, View, WatchEvent};
use primacy_core::{Lsn, Name, Span, Time};
use primacy_driver::Store;
use primacy_etcd::{Client, Code, Compare, Error, Instant, Is, KeyValue, Keys, LeaseId, Op};
use serde_json::{Value, json};
use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;
use tokio::sync::mpsc;

/// A request ends this long before the core's deadline, so that the client sees the timeout and changes endpoint.
const DEADLINE_MARGIN: Span = Span::millis(20);

/// The minimum interval at which heartbeats also write Patroni's `status` key. etcd keeps every revision until it is
/// compacted, so each write costs space.
const STATUS_INTERVAL: Duration = Duration::from_secs(2);

/// An unchanged `status` is rewritten after this long, in case it was deleted.
const STATUS_REFRESH: Duration = Duration::from_secs(60);

/// The outcome of the last read or write. Only changes of it are logged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Availability {
    #[default]
    Available,
    Failing,
    OutOfSpace,
}

/// The driver's [`Store`] on etcd.
pub struct EtcdStore {
    client: Client,
    paths: Paths,
    me: Name,
    settings: LiveSettings,
    pub(super) directory: Directory,
    lease: SharedLease,
    watch_events: RefCell<mpsc::UnboundedReceiver<WatchEvent>>,
    /// Tracked apart from `writes`, because a full etcd still serves reads.
    reads: Cell<Availability>,
    writes: Cell<Availability>,
    invalid_records: InvalidRecordLog,
    /// The position last written to `status`, and when.
    status: Cell<Option<(Lsn, Instant)>>,
    v2_check: Option<BootstrapCheck>,
}

impl EtcdStore {
    /// Creates the store and spawns its watch task.
    pub(super) fn new(
        client: EtcdClient,
        settings: LiveSettings,
        directory: Directory,
        lease: SharedLease,
    ) -> EtcdStore {
        let (events, watch_events) = mpsc::unbounded_channel();
        let store = EtcdStore {
            client: client.etcd.strict(),
            paths: client.paths.clone(),
            me: settings.get().name.clone(),
            settings: settings.clone(),
            directory: directory.clone(),
            lease,
            watch_events: RefCell::new(watch_events),
            reads: Cell::default(),
            writes: Cell::default(),
            invalid_records: InvalidRecordLog::default(),
            status: Cell::default(),
            v2_check: BootstrapCheck::new(&settings.get()),
        };
        let invalid_records = store.invalid_records.clone();
        tokio::spawn(Watcher { client, settings, directory, invalid_records, events }.run());
        store
    }

    async fn read(&self, deadline: Instant) -> Option<View> {
        let read = self.client.read(Keys::prefix(self.paths.prefix.clone()), deadline).await;
        self.log_availability("reads", &self.reads, read.as_ref().err());
        let range = read.ok()?;
        self.view(&range.entries, range.header.revision)
    }

    async fn transact(&self, txn: &Txn, deadline: Instant) -> TxnResult {
        let bootstraps = txn.compare.iter().any(|(key, revision)| *key == Key::Initialize && revision.0 == 0);
        if bootstraps && self.v2_check.as_ref().is_some_and(|check| !check.has_passed()) {
            return TxnResult::Unknown;
        }
        let lease = self.lease.get();
        let first = self.send(txn, lease, deadline).await;
        let result = match first {
            // The etcd lease has expired, so nothing was written. The record matters more than Patroni's `leader` key,
            // which the publisher restores once it has a new lease.
            Err(Error::Refused { code: Code::NotFound, .. }) if lease.is_some() => {
                self.lease.clear(lease);
                self.send(txn, None, deadline).await
            }
            first => first,
        };
        self.log_availability("writes", &self.writes, result.as_ref().err());
        if !result.as_ref().is_ok_and(|done| done.succeeded) {
            self.status.set(None);
        }
        match result {
            Ok(done) if done.succeeded => TxnResult::Committed(records::revision(done.header.revision)),
            Ok(done) => {
                let entries = done.results.first().and_then(|result| result.as_get()).unwrap_or_default();
                self.view(entries, done.header.revision).map_or(TxnResult::Unknown, TxnResult::Refused)
            }
            Err(_) => TxnResult::Unknown,
        }
    }

    async fn send(
        &self,
        txn: &Txn,
        lease: Option<LeaseId>,
        deadline: Instant,
    ) -> Result<primacy_etcd::Txn, Error> {
        let (mut compares, mut puts) = (Vec::new(), Vec::new());
        for (key, revision) in &txn.compare {
            let revision = i64::try_from(revision.0).unwrap_or(i64::MAX);
            compares.push(Compare::mod_revision(self.paths.of(key), Is::Equal, revision));
        }
        for record in &txn.put {
            if !matches!(record, Record::Leader(_)) {
                puts.push(Op::put(self.paths.of(&record.key()), records::encode(record)));
            }
            self.add_patroni_keys(record, txn, lease, &mut compares, &mut puts);
        }
        // `history` is written once for all epoch records: etcd rejects a transaction that writes one key twice.
        if let Some(history) = self.extended_history(&txn.put) {
            puts.push(Op::put(self.paths.patroni("history"), patroni_keys::history(history).to_string()));
        }
        let everything = vec![Op::get(Keys::prefix(self.paths.prefix.clone()))];
        self.client.txn(compares, puts, everything, deadline).await
    }

    /// Adds the changes of Patroni's keys that correspond to `record` to the transaction.
    fn add_patroni_keys(
        &self,
        record: &Record,
        txn: &Txn,
        lease: Option<LeaseId>,
        compares: &mut Vec<Compare>,
        puts: &mut Vec<Op>,
    ) {
        match record {
            Record::Initialize(initialize) => {
                let path = self.paths.patroni("initialize");
                if txn.compare.iter().any(|(key, revision)| *key == Key::Initialize && revision.0 == 0) {
                    // Patroni claims a new cluster by creating only its own `initialize` key, so a bootstrap
                    // requires that key to be absent, too.
                    compares.push(Compare::absent(path.clone()));
                }
                let system = initialize.system.map(|system| system.to_string()).unwrap_or_default();
                puts.push(Op::put(path, system));
            }
            Record::Reign(record) if record.released.is_some() => {
                puts.push(Op::delete(self.paths.of(&Key::Leader)));
            }
            Record::Reign(record) => {
                if let (Some(lease), true) = (lease, record.holder == self.me) {
                    puts.push(Op::put_with_lease(self.paths.of(&Key::Leader), self.me.as_str(), lease));
                }
            }
            Record::Beat(heartbeat) => {
                let due = self.status.get().is_none_or(|(end, at)| {
                    at.elapsed() >= if end == heartbeat.end { STATUS_REFRESH } else { STATUS_INTERVAL }
                });
                if due || txn.put.len() > 1 {
                    self.status.set(Some((heartbeat.end, Instant::now())));
                    let status = self.directory.lock().slots.borrow().to_value(heartbeat.end);
                    puts.push(Op::put(self.paths.patroni("status"), status.to_string()));
                }
            }
            Record::Rule(quorum) => {
                let path = self.paths.patroni("sync");
                puts.push(match patroni_keys::sync(quorum, self.settings.get().core.acks > 0) {
                    Some(sync) => Op::put(path, sync.to_string()),
                    None => Op::delete(path),
                });
            }
            Record::Epoch(_)
            | Record::Switchover(_)
            | Record::Leader(_)
            | Record::Pledge(_)
            | Record::Member(_) => {}
        }
    }

    /// Patroni's history with the timeline switches in `written` appended; `None` if they add nothing.
    fn extended_history(&self, written: &[Record]) -> Option<Vec<Value>> {
        let mut history = self.directory.lock().history.clone();
        let known = history.len();
        for record in written {
            let Record::Epoch(epoch) = record else { continue };
            let Some(fork) = epoch.fork.filter(|fork| fork.epoch.0 > 0) else { continue };
            if history.iter().all(|entry| entry[0] != json!(fork.epoch)) {
                history.push(json!([fork.epoch, fork.lsn, PROMOTED, calendar_now(), epoch.holder]));
            }
        }
        (history.len() > known).then(|| self.directory.lock().truncate_history(history))
    }

    fn view(&self, entries: &[KeyValue], revision: i64) -> Option<View> {
        let entries: Vec<_> = entries.iter().cloned().map(entry).collect();
        self.directory.lock().replace_all(&self.paths, &entries);
        let view = records::view(&self.paths, &entries, revision, &self.invalid_records);
        view.map_err(|invalid| self.invalid_records.report(invalid)).ok()
    }

    fn log_availability(&self, requests: &str, last: &Cell<Availability>, error: Option<&Error>) {
        let availability = match error {
            None => Availability::Available,
            Some(error) if error.is_out_of_space() => Availability::OutOfSpace,
            Some(_) => Availability::Failing,
        };
        if availability == Availability::Available {
            self.directory.lock().last_contact = unix_seconds();
        }
        let changed = last.replace(availability) != availability;
        match (error, availability) {
            (None, _) if changed => {
                tracing::info!(endpoint = %self.client.current_endpoint(), "etcd {requests} succeed again");
            }
            (None, _) => {}
            (Some(error), Availability::OutOfSpace) if changed => tracing::error!(%error, "{QUOTA_EXCEEDED}"),
            (Some(error), _) if changed => tracing::warn!(%error, "etcd {requests} are failing; retrying"),
            (Some(error), _) => tracing::debug!(%error, "etcd {requests} are still failing"),
        }
    }
}

impl Store for EtcdStore {
    async fn ask(&self, request: Request, until: Time) -> Response {
        let deadline = instant(until - DEADLINE_MARGIN);
        match request {
            Request::Read => Response::Read(self.read(deadline).await),
            Request::Transact(txn) => Response::Transact(self.transact(&txn, deadline).await),
        }
    }

    async fn news(&self) -> WatchEvent {
        poll_fn(|cx| match self.watch_events.borrow_mut().poll_recv(cx) {
            Poll::Ready(Some(event)) => Poll::Ready(event),
            // The channel closes only when the runtime shuts down.
            Poll::Ready(None) | Poll::Pending => Poll::Pending,
        })
        .await
    }
}
