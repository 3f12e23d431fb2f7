//! Serves the core's store requests.

use super::lease::SharedLease;
use super::overtaken::{Arrival, Newest};
use super::watch::Watcher;
use crate::backend::{Backend as _, Cause, Entry, LeaseId, Outcome, StoreError};
use crate::client::StoreClient;
use crate::records::directory::Directory;
use crate::records::node::{self, InvalidRecordLog};
use crate::records::transaction::{Translator, bootstraps};
use primacy_core::store::{Request, Response, Txn, TxnResult, View, WatchEvent};
use primacy_core::{Span, Time};
use primacy_driver::Store;
use primacy_member::host::clock::{RecentMaximum, duration, now};
use primacy_member::host::tasks::receive;
use primacy_member::host::tasks::spawn_permanent;
use primacy_member::settings::live::LiveSettings;
use std::cell::{Cell, RefCell};
use std::time::Duration;
use tokio::sync::mpsc;

/// A request ends this long before the core's deadline, so that the client sees the timeout and changes endpoint.
const DEADLINE_MARGIN: Span = Span::millis(20);

/// How long this agent's successful transactions have taken.
pub static WRITE_LATENCY: RecentMaximum = RecentMaximum::new();

/// The outcome of the last read or write. Only changes of it are logged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Availability {
    #[default]
    Available,
    Failing,
    OutOfSpace,
    NeedsOperator,
}

/// The driver's [`Store`].
pub struct RecordStore {
    client: StoreClient,
    translator: Translator,
    pub(crate) directory: Directory,
    newest: Newest,
    lease: SharedLease,
    watch_events: RefCell<mpsc::UnboundedReceiver<WatchEvent>>,
    /// Tracked apart from `writes`, because a full store still serves reads.
    reads: Cell<Availability>,
    writes: Cell<Availability>,
    invalid_records: InvalidRecordLog,
    may_bootstrap: Box<dyn Fn() -> bool>,
}

impl RecordStore {
    /// Creates the store and spawns its watch task.
    pub(crate) fn new(
        client: StoreClient,
        settings: LiveSettings,
        directory: Directory,
        lease: SharedLease,
    ) -> RecordStore {
        let (events, watch_events) = mpsc::unbounded_channel();
        let store = RecordStore {
            client: client.strict(),
            translator: Translator::new(client.paths().clone(), settings.clone(), directory.clone()),
            directory: directory.clone(),
            newest: Newest::default(),
            lease,
            watch_events: RefCell::new(watch_events),
            reads: Cell::default(),
            writes: Cell::default(),
            invalid_records: InvalidRecordLog::default(),
            may_bootstrap: client.bootstrap_check(&settings.get()),
        };
        let newest = store.newest.clone();
        let invalid_records = store.invalid_records.clone();
        spawn_permanent(Watcher { client, settings, directory, newest, invalid_records, events }.run());
        store
    }

    async fn read(&self, deadline: Time) -> Option<View> {
        let sent = now();
        let read = self.client.get_all(time_left(deadline)).await;
        self.log_availability("reads", &self.reads, read.as_ref().err());
        let (entries, revision) = read.ok()?;
        self.view(&entries, revision, sent)
    }

    async fn transact(&self, txn: &Txn, deadline: Time) -> TxnResult {
        if bootstraps(txn) && !(self.may_bootstrap)() {
            return TxnResult::Unknown;
        }
        let lease = self.lease.get();
        let sent = now();
        let first = self.send(txn, lease, deadline).await;
        let result = match first {
            // The store lease has expired, so nothing was written. The record matters more than Patroni's `leader` key,
            // which the publisher restores once it has a new lease.
            Err(error) if error.cause == Some(Cause::LeaseExpired) && lease.is_some() => {
                self.lease.clear(lease);
                self.send(txn, None, deadline).await
            }
            first => first,
        };
        self.log_availability("writes", &self.writes, result.as_ref().err());
        if matches!(result, Ok(Outcome::Committed(_))) {
            WRITE_LATENCY.record(now().since(sent));
        } else {
            self.translator.note_failure();
        }
        match result {
            Ok(Outcome::Committed(revision)) => TxnResult::Committed(node::revision(revision)),
            Ok(Outcome::Refused(entries, revision)) => {
                self.view(&entries, revision, sent).map_or(TxnResult::Unknown, TxnResult::Refused)
            }
            Err(_) => TxnResult::Unknown,
        }
    }

    async fn send(&self, txn: &Txn, lease: Option<LeaseId>, deadline: Time) -> Result<Outcome, StoreError> {
        let expected = self.translator.conditions(txn);
        let writes = self.translator.writes(txn, lease);
        self.client.transact(expected, writes, time_left(deadline)).await
    }

    fn view(&self, entries: &[Entry], revision: i64, sent: Time) -> Option<View> {
        if let Some(current) = self.newest.complete(entries, sent, Arrival { revision, at: now() }) {
            self.directory.update(|contents| contents.replace_all(self.client.paths(), &current));
        }
        let view = node::view(self.client.paths(), entries, revision, &self.invalid_records);
        view.map_err(|invalid| self.invalid_records.report(invalid)).ok()
    }

    fn log_availability(&self, requests: &str, last: &Cell<Availability>, error: Option<&StoreError>) {
        let availability = match error {
            None => Availability::Available,
            Some(error) if matches!(error.cause, Some(Cause::Full(_))) => Availability::OutOfSpace,
            Some(error) if error.cause == Some(Cause::Lasting) => Availability::NeedsOperator,
            Some(_) => Availability::Failing,
        };
        if availability == Availability::Available {
            self.directory.note_contact();
        }
        let changed = last.replace(availability) != availability;
        let store = self.client.name();
        match (error, error.and_then(|error| error.cause)) {
            (None, _) if changed => {
                tracing::info!(endpoint = %self.client.endpoint(), "{store} {requests} succeed again");
            }
            (None, _) => {}
            (Some(error), Some(Cause::Full(remedy))) if changed => {
                tracing::error!(%error, "{remedy}")
            }
            (Some(error), _) if changed => {
                tracing::warn!(%error, "{store} {requests} are failing; retrying")
            }
            (Some(error), _) => tracing::debug!(%error, "{store} {requests} are still failing"),
        }
    }
}

fn time_left(deadline: Time) -> Duration {
    duration(deadline.since(now()))
}

impl Store for RecordStore {
    async fn ask(&self, request: Request, until: Time) -> Response {
        let deadline = until - DEADLINE_MARGIN;
        match request {
            Request::Read => Response::Read(self.read(deadline).await),
            Request::Transact(txn) => Response::Transact(self.transact(&txn, deadline).await),
        }
    }

    async fn news(&self) -> WatchEvent {
        // The channel closes only when the runtime shuts down.
        receive(&self.watch_events).await
    }
}
