//! The [`Backend`] operations, in terms of those of a [`Native`] store.

use super::layout::{self, Contents, Document, node_entry, record_entry};
use super::native::{Listing, Native};
use crate::backend::{Backend, Entry, Health, LeaseId, News, Outcome, StoreError, Write, timeout_limit};
use crate::paths::Paths;
use primacy_core::policy::document::{Step, Transaction, changes};
use primacy_core::store::Key;
use primacy_core::{Revision, Span};
use primacy_member::host::clock::duration;
use primacy_member::settings::{Endpoint, Settings};
use primacy_os::random::nonzero_u64;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};

/// The pause after a request that has failed.
const RETRY_DELAY: Duration = Duration::from_millis(50);

const HEALTH_TIMEOUT: Duration = Duration::from_secs(3);

/// A client for the keys of one cluster. Clones share the connections.
#[derive(Clone, Debug)]
pub struct DocumentClient<N> {
    pub(crate) native: N,
    paths: Paths,
    /// The name of the store.
    name: &'static str,
    /// The command with which an operator deletes the document.
    delete_command: String,
    /// The milliseconds for which a call waits at least, so that a long `ttl` suits a slow store.
    patience: Arc<AtomicU64>,
}

/// The time limit of one call, and what has gone wrong within it.
struct Attempts {
    deadline: Instant,
    /// What to report at the deadline.
    failure: String,
    /// The servers, as `host:port` with commas between them.
    endpoints: String,
    may_be_applied: bool,
}

impl Attempts {
    /// Runs a request. `None` means that it has failed, and that there is time for another.
    async fn once<T>(
        &mut self,
        is_write: bool,
        request: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<Option<T>, StoreError> {
        let Ok(result) = timeout_at(self.deadline, request).await else {
            let dns = |text: &str| primacy_net::dns_problem(&text.parse::<Endpoint>().ok()?.address.host);
            let cause = self.endpoints.split(',').find_map(dns).filter(|cause| !self.failure.contains(cause));
            let cause = cause.map(|cause| format!(" ({cause})")).unwrap_or_default();
            return Err(StoreError::new(format!("{}{cause}", self.failure), self.may_be_applied || is_write));
        };
        let error = match result {
            Ok(value) => return Ok(Some(value)),
            Err(error) => error,
        };
        self.may_be_applied |= is_write && error.may_be_applied();
        self.failure = error.to_string();
        if error.cause.is_some() && !self.may_be_applied {
            return Err(error);
        }
        if error.cause.is_some() || Instant::now() + RETRY_DELAY >= self.deadline {
            return Err(StoreError::new(self.failure.clone(), self.may_be_applied));
        }
        sleep(RETRY_DELAY).await;
        Ok(None)
    }

    /// Repeats a request that changes no key until it succeeds.
    async fn repeat<T, F>(&mut self, request: impl Fn() -> F) -> Result<T, StoreError>
    where
        F: Future<Output = Result<T, StoreError>>,
    {
        loop {
            if let Some(value) = self.once(false, request()).await? {
                return Ok(value);
            }
        }
    }
}

impl<N: Native> DocumentClient<N> {
    pub(crate) fn new(native: N, settings: &Settings) -> DocumentClient<N> {
        let paths = Paths { prefix: settings.prefix.clone() };
        let delete_command = settings.store.delete_command(&layout::key(&paths));
        DocumentClient {
            native,
            paths,
            name: settings.store.name(),
            delete_command,
            patience: Arc::default(),
        }
    }

    fn attempts(&self, timeout: Duration) -> Attempts {
        let timeout = timeout.max(Duration::from_millis(self.patience.load(Ordering::Relaxed)));
        let endpoints = self.native.endpoint();
        let failure = format!("{} at {endpoints} did not answer in time", self.name);
        Attempts { deadline: Instant::now() + timeout, failure, endpoints, may_be_applied: false }
    }

    fn decode(&self, listing: &Listing) -> Result<Contents, StoreError> {
        let document =
            layout::decode(&self.paths, listing, &self.delete_command).map_err(StoreError::lasting)?;
        Ok(Contents::new(&self.paths, document, listing))
    }

    /// Reads all keys, unless the record `key` no longer has `revision`.
    pub(crate) async fn read_if_unchanged(
        &self,
        key: &Key,
        revision: Revision,
    ) -> Result<Option<Listing>, StoreError> {
        let listing = self.native.read(true).await?;
        let name = layout::name(&self.paths, &self.paths.of(key));
        let contents = self.decode(&listing)?;
        let found = name.and_then(|name| contents.records().get(&name));
        Ok(found.is_some_and(|(at, _)| *at == revision.0).then_some(listing))
    }

    /// Writes keys outside the document, without a condition.
    async fn write(&self, writes: &[Write], mut attempts: Attempts) -> Result<(), StoreError> {
        let mut is_linearizable = false;
        loop {
            let base = attempts.repeat(|| self.native.read(is_linearizable)).await?;
            if attempts.once(true, self.native.replace(&base, &[], writes)).await? == Some(true) {
                return Ok(());
            }
            is_linearizable = true;
        }
    }

    /// The native writes that replace the document by `next` with `writes` applied.
    fn replacement(&self, mut next: Document, writes: &[Write]) -> Result<Vec<Write>, StoreError> {
        let mut native = layout::apply(&self.paths, &mut next, writes);
        let own = layout::key(&self.paths);
        if !writes.iter().any(|write| matches!(write, Write::DeletePrefix(prefix) if own.starts_with(prefix)))
        {
            native.push(layout::encode(&self.paths, next).map_err(StoreError::lasting)?);
        }
        Ok(native)
    }

    /// Reports what distinguishes `after` from `before`.
    fn report_changes(&self, before: &Contents, after: &Contents, report: &mut impl FnMut(News)) {
        // The core relies on a dynamic configuration that is as current as its records, so the other keys come first.
        let written = after.others.iter().filter(|(key, node)| before.others.get(*key) != Some(node));
        let written = written.map(|(key, node)| (key.clone().into(), Some(node_entry(key, node))));
        let deleted = before.others.keys().filter(|key| !after.others.contains_key(*key));
        let others: Vec<_> = written.chain(deleted.map(|key| (key.clone().into(), None))).collect();
        if !others.is_empty() {
            report(News::Changed(after.revision(), others));
        }
        for (at, records) in changes(before.records(), after.records(), after.revision().cast_unsigned()) {
            let change = |(name, value): (String, Option<String>)| {
                (
                    self.paths.patroni(&name).into(),
                    value.map(|value| record_entry(&self.paths, &name, at, &value)),
                )
            };
            report(News::Changed(at.cast_signed(), records.into_iter().map(change).collect()));
        }
    }

    async fn follow(
        &self,
        from: Option<i64>,
        quiet: impl Fn() -> Span,
        timeout: Duration,
        mut report: impl FnMut(News),
    ) -> Result<Infallible, StoreError> {
        let (mut watch, listing) = self.attempts(timeout).repeat(|| self.native.watch()).await?;
        let mut known = self.decode(&listing)?;
        report(News::Opened);
        if let Some(from) = from {
            // The store has no history. Of the keys outside the document, any may have changed.
            let mut before = Contents { document: known.document.clone(), others: Listing::new() };
            let is_older = |name: &String| known.records()[name].0.cast_signed() <= from;
            before.document.iter_mut().for_each(|document| document.retain(is_older));
            self.report_changes(&before, &known, &mut report);
        }
        loop {
            let quiet = duration(quiet());
            let mut attempts = self.attempts(timeout);
            // Consul adds up to a sixteenth to the time of a blocking query.
            attempts.deadline += quiet + quiet / 16;
            let listing = attempts.once(false, self.native.next(&mut watch, quiet)).await?;
            let current = self.decode(&listing.ok_or(StoreError::new(attempts.failure, false))?)?;
            if current.revision() < known.revision() {
                return Err(StoreError::new("the document was deleted or restored".to_owned(), false));
            }
            report(News::Alive);
            self.report_changes(&known, &current, &mut report);
            known = current;
        }
    }
}

impl<N: Native> Backend for DocumentClient<N> {
    fn paths(&self) -> &Paths {
        &self.paths
    }

    fn strict(&self) -> Self {
        DocumentClient { patience: Arc::default(), ..self.clone() }
    }

    fn reconnect(&self) -> Result<Self, StoreError> {
        Ok(DocumentClient { native: self.native.reconnect(), ..self.strict() })
    }

    fn set_timeouts(&self, core: &primacy_core::Config) {
        let limit = timeout_limit(core).as_millis();
        self.patience.store(limit.try_into().unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    fn endpoint(&self) -> String {
        self.native.endpoint()
    }

    async fn health(&self, settings: &Settings) -> Health {
        let mut attempts = self.attempts(HEALTH_TIMEOUT);
        let (read, servers) =
            tokio::join!(attempts.repeat(|| self.native.read(true)), self.native.servers(settings));
        Health { has_quorum: read.is_ok(), servers }
    }

    async fn get(&self, key: String, timeout: Duration) -> Result<Option<Entry>, StoreError> {
        Ok(self.get_all(timeout).await?.0.into_iter().find(|entry| entry.key == key.as_bytes()))
    }

    async fn get_all(&self, timeout: Duration) -> Result<(Vec<Entry>, i64), StoreError> {
        let contents = self.decode(&self.attempts(timeout).repeat(|| self.native.read(true)).await?)?;
        Ok((contents.entries(&self.paths), contents.revision()))
    }

    async fn compare_and_swap(
        &self,
        expected: Vec<(String, i64)>,
        writes: Vec<Write>,
        timeout: Duration,
    ) -> Result<bool, StoreError> {
        // The frequent updates of member keys must not conflict with heartbeats.
        if expected.is_empty() && !writes.iter().any(|write| layout::is_affected(&self.paths, write)) {
            return self.write(&writes, self.attempts(timeout)).await.map(|()| true);
        }
        Ok(matches!(self.transact(expected, writes, timeout).await?, Outcome::Committed(_)))
    }

    async fn transact(
        &self,
        expected: Vec<(String, i64)>,
        writes: Vec<Write>,
        timeout: Duration,
    ) -> Result<Outcome, StoreError> {
        let mut inside = Vec::new();
        let mut outside = Vec::new();
        for (key, revision) in expected {
            match layout::name(&self.paths, &key) {
                Some(name) => inside.push((name, revision.cast_unsigned())),
                None => outside.push((key, revision)),
            }
        }
        let unchanged: Vec<_> =
            outside.iter().map(|(key, _)| key.clone()).chain([layout::key(&self.paths)]).collect();
        let id = nonzero_u64().map_err(|error| StoreError::new(error.to_string(), false))?;
        // Counting from the time in microseconds, a new document repeats no revision of a deleted one. The identifier has 53 bits so
        // that it survives tools whose numbers are floats.
        let origin = jiff::Timestamp::now().as_microsecond().unsigned_abs();
        let mut transaction = Transaction::new(id >> 11, origin, inside);
        let mut attempts = self.attempts(timeout);
        let mut is_linearizable = false;
        loop {
            let base = attempts.repeat(|| self.native.read(is_linearizable)).await?;
            let found = self.decode(&base).map_err(|error| match attempts.may_be_applied {
                true => StoreError::new(error.to_string(), true),
                false => error,
            })?;
            let holds =
                |(key, at): &(String, i64)| found.others.get(key).map_or(0, |node| node.revision) == *at;
            match transaction.on_read(found.document.as_ref(), outside.iter().all(holds), is_linearizable) {
                Step::Replace(next) => {
                    let revision = next.revision();
                    let native = self.replacement(next, &writes)?;
                    match attempts.once(true, self.native.replace(&base, &unchanged, &native)).await? {
                        Some(true) => return Ok(Outcome::Committed(revision.cast_signed())),
                        // The request may have conflicted with a repetition of itself.
                        Some(false) => attempts.may_be_applied = true,
                        None => {}
                    }
                }
                Step::Read => {}
                Step::Committed(revision) => return Ok(Outcome::Committed(revision.cast_signed())),
                Step::Refused => return Ok(Outcome::Refused(found.entries(&self.paths), found.revision())),
                _ => return Err(StoreError::new(format!("{} did not confirm the write", self.name), true)),
            }
            is_linearizable = true;
        }
    }

    async fn watch(
        &self,
        position: &mut Option<i64>,
        quiet: impl Fn() -> Span,
        timeout: Duration,
        report: impl FnMut(News),
    ) -> StoreError {
        let Err(error) = self.follow(*position, quiet, timeout, report).await;
        // Another watch would not see the keys that are deleted meanwhile.
        *position = None;
        error
    }

    async fn grant_lease(&self, ttl: Duration, timeout: Duration) -> Result<LeaseId, StoreError> {
        self.attempts(timeout).repeat(|| self.native.grant_lease(ttl)).await
    }

    async fn renew_lease(&self, lease: LeaseId, timeout: Duration) -> Result<bool, StoreError> {
        self.attempts(timeout).repeat(|| self.native.renew_lease(lease)).await
    }
}
