//! Serves the core's store requests from etcd.

use super::client::{EtcdClient, entry};
use super::maintenance::QUOTA_EXCEEDED;
use super::v2::BootstrapCheck;
use super::watch::Watcher;
use crate::config::live::LiveSettings;
use crate::host::clock::{instant, unix_seconds};
use crate::store::backend::{Backend as _, LeaseId};
use crate::store::directory::Directory;
use crate::store::lease::SharedLease;
use crate::store::records::{self, InvalidRecordLog};
use crate::store::transaction::{Translator, bootstraps};
use primacy_core::store::{Request, Response, Txn, TxnResult, View, WatchEvent};
use primacy_core::{Span, Time};
use primacy_driver::Store;
use primacy_etcd::{Code, Error, Instant, KeyValue, Keys, Op};
use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::task::Poll;
use tokio::sync::mpsc;

/// A request ends this long before the core's deadline, so that the client sees the timeout and changes endpoint.
const DEADLINE_MARGIN: Span = Span::millis(20);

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
    client: EtcdClient,
    translator: Translator,
    pub(super) directory: Directory,
    lease: SharedLease,
    watch_events: RefCell<mpsc::UnboundedReceiver<WatchEvent>>,
    /// Tracked apart from `writes`, because a full etcd still serves reads.
    reads: Cell<Availability>,
    writes: Cell<Availability>,
    invalid_records: InvalidRecordLog,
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
            client: client.strict(),
            translator: Translator::new(client.paths.clone(), settings.clone(), directory.clone()),
            directory: directory.clone(),
            lease,
            watch_events: RefCell::new(watch_events),
            reads: Cell::default(),
            writes: Cell::default(),
            invalid_records: InvalidRecordLog::default(),
            v2_check: BootstrapCheck::new(&settings.get()),
        };
        let invalid_records = store.invalid_records.clone();
        tokio::spawn(Watcher { client, settings, directory, invalid_records, events }.run());
        store
    }

    async fn read(&self, deadline: Instant) -> Option<View> {
        let read = self.client.etcd.read(Keys::prefix(self.client.paths.prefix.clone()), deadline).await;
        self.log_availability("reads", &self.reads, read.as_ref().err());
        let range = read.ok()?;
        self.view(&range.entries, range.header.revision)
    }

    async fn transact(&self, txn: &Txn, deadline: Instant) -> TxnResult {
        if bootstraps(txn) && self.v2_check.as_ref().is_some_and(|check| !check.has_passed()) {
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
            self.translator.note_failure();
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
        let everything = vec![Op::get(Keys::prefix(self.client.paths.prefix.clone()))];
        self.client
            .transact(
                self.translator.conditions(txn),
                self.translator.writes(txn, lease),
                everything,
                deadline,
            )
            .await
    }

    fn view(&self, entries: &[KeyValue], revision: i64) -> Option<View> {
        let entries: Vec<_> = entries.iter().cloned().map(entry).collect();
        self.directory.lock().replace_all(&self.client.paths, &entries);
        let view = records::view(&self.client.paths, &entries, revision, &self.invalid_records);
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
                tracing::info!(endpoint = %self.client.etcd.current_endpoint(), "etcd {requests} succeed again");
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
