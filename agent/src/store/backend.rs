//! The key-value operations that a store must provide, in store-neutral types.

use super::paths::Paths;
use std::time::Duration;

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

/// A store request that failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct StoreError {
    message: String,
    may_be_applied: bool,
}

impl StoreError {
    pub(super) fn new(message: String, may_be_applied: bool) -> StoreError {
        StoreError { message, may_be_applied }
    }

    /// Whether the outcome is unknown: the request may have changed the store, or may still do so.
    pub fn may_be_applied(&self) -> bool {
        self.may_be_applied
    }
}

/// Access to the keys of one cluster. Reads are linearizable, and all keys share one increasing revision counter.
///
/// A call retries until its `timeout` has passed; on a slow store, the attempt in progress may take longer.
pub trait Backend {
    /// The names of the cluster's keys.
    fn paths(&self) -> &Paths;

    /// A handle to the same connection whose calls always return within their `timeout`.
    fn strict(&self) -> Self;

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

    /// Creates a lease that expires unless it is renewed within `ttl`.
    async fn grant_lease(&self, ttl: Duration, timeout: Duration) -> Result<LeaseId, StoreError>;

    /// Returns false if the lease has expired.
    async fn renew_lease(&self, lease: LeaseId, timeout: Duration) -> Result<bool, StoreError>;
}
