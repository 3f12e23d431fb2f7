//! The key-value operations that a store must provide, in store-neutral types.

use crate::paths::Paths;
use primacy_core::Span;
use primacy_member::host::clock::duration;
use primacy_member::settings::Settings;
use std::time::Duration;

/// The limit to which the timeout of an attempt may grow: a client must leave a server before the core gives up.
pub fn timeout_limit(core: &primacy_core::Config) -> Duration {
    duration(core.store_timeout - Span::millis(50))
}

/// Identifies a store lease, with which keys expire.
pub type LeaseId = i64;

/// A key with its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The full key, including the cluster's prefix.
    pub key: Vec<u8>,
    /// The value.
    pub value: Vec<u8>,
    /// The store revision at which the key was last written.
    pub revision: i64,
    /// The ID of the store lease that the key expires with, if any.
    pub lease: Option<LeaseId>,
}

/// One change in a transaction.
#[derive(Clone, Debug)]
pub enum Write {
    /// Sets a key to a value.
    Put(String, Vec<u8>),
    /// Sets a key that expires with a lease. The transaction fails if that has expired.
    PutExpiring(String, Vec<u8>, LeaseId),
    /// Deletes one key.
    Delete(String),
    /// Deletes all keys with this prefix.
    DeletePrefix(String),
}

/// The result of [`Backend::transact`], with the store's revision.
pub enum Outcome {
    /// The writes were applied.
    Committed(i64),
    /// A key has changed. These are all keys of the cluster.
    Refused(Vec<Entry>, i64),
}

/// What [`Backend::watch`] reports.
pub enum News {
    /// The watch has begun.
    Opened,
    /// The store has confirmed that the watch works.
    Alive,
    /// The keys that changed at one revision, each with its entry unless it was deleted.
    Changed(i64, Vec<(Vec<u8>, Option<Entry>)>),
}

/// The store's servers as seen from this host.
#[derive(Clone, Debug)]
pub struct Health {
    /// Whether a linearizable read succeeded.
    pub has_quorum: bool,
    pub servers: Vec<Server>,
}

/// One server of the store. The dashboard's document has the same fields.
#[derive(Clone, Debug, serde::Serialize)]
pub struct Server {
    /// Empty if it is unknown.
    pub name: String,
    pub is_leader: bool,
    /// It has no vote.
    pub is_learner: bool,
    pub answers: bool,
    pub has_leader: bool,
    /// The conditions that make it reject writes, in the store's words.
    pub alarms: Vec<String>,
}

/// The failures that callers handle separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The lease of a [`Write::PutExpiring`] has expired, so nothing was written.
    LeaseExpired,
    /// Only an operator can remove the cause, which the message names.
    Lasting,
    /// The store is full. The text tells an operator what to do.
    Full(&'static str),
}

/// A store request that failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct StoreError {
    message: String,
    may_be_applied: bool,
    pub(crate) cause: Option<Cause>,
}

impl StoreError {
    pub(crate) fn new(message: String, may_be_applied: bool) -> StoreError {
        StoreError { message, may_be_applied, cause: None }
    }

    /// Whether the outcome is unknown: the request may have changed the store, or may still do so.
    pub fn may_be_applied(&self) -> bool {
        self.may_be_applied
    }
}

/// Access to the keys of one cluster. Reads are linearizable. The core's records share one increasing revision counter,
/// which is the revision of a read. That of any other key orders only its own versions.
///
/// A call retries until its `timeout` has passed; on a slow store, the attempt in progress may take longer.
#[expect(async_fn_in_trait, reason = "tasks are spawned only with a concrete store")]
pub trait Backend: Sized {
    /// The names of the cluster's keys.
    fn paths(&self) -> &Paths;

    /// A handle to the same connection whose calls always return within their `timeout`.
    fn strict(&self) -> Self;

    /// A client with its own connection and without a timeout limit. A connection is bound to the async runtime that opened
    /// it, so another runtime must use this instead of a clone.
    fn reconnect(&self) -> Result<Self, StoreError>;

    /// Sets how long the client waits for one server before it tries the next, and how long it still accepts the response.
    fn set_timeouts(&self, core: &primacy_core::Config);

    /// The server in use, for the log.
    fn endpoint(&self) -> String;

    /// Queries all servers. It needs no quorum and changes nothing.
    async fn health(&self, settings: &Settings) -> Health;

    /// Reads one key.
    async fn get(&self, key: String, timeout: Duration) -> Result<Option<Entry>, StoreError>;

    /// Reads all keys of the cluster, and returns them with the revision at which they were read.
    async fn get_all(&self, timeout: Duration) -> Result<(Vec<Entry>, i64), StoreError>;

    /// Applies `writes` atomically if each key in `expected` still has the given revision (0 for an absent key).
    /// Returns whether they were applied.
    async fn compare_and_swap(
        &self,
        expected: Vec<(String, i64)>,
        writes: Vec<Write>,
        timeout: Duration,
    ) -> Result<bool, StoreError>;

    /// Like [`compare_and_swap`](Self::compare_and_swap), but a refusal comes with all keys.
    async fn transact(
        &self,
        expected: Vec<(String, i64)>,
        writes: Vec<Write>,
        timeout: Duration,
    ) -> Result<Outcome, StoreError>;

    /// Reports the changes of the cluster's keys in order, until the watch fails. It begins after the revision `position`, or
    /// without one at the present, and advances that. `position` is cleared if the store can no longer resume from there.
    ///
    /// After `quiet` without news, the store must confirm the watch. `timeout` applies to that, and to opening it.
    async fn watch(
        &self,
        position: &mut Option<i64>,
        quiet: impl Fn() -> Span,
        timeout: Duration,
        report: impl FnMut(News),
    ) -> StoreError;

    /// Creates a lease that expires unless it is renewed within `ttl`.
    async fn grant_lease(&self, ttl: Duration, timeout: Duration) -> Result<LeaseId, StoreError>;

    /// Returns false if the lease has expired.
    async fn renew_lease(&self, lease: LeaseId, timeout: Duration) -> Result<bool, StoreError>;
}
