//! The operations that a store must provide to hold a document.

use crate::backend::{Cause, LeaseId, Server, StoreError, Write};
use primacy_member::settings::Settings;
use std::collections::BTreeMap;
use std::time::Duration;

/// A key as the store has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    pub value: Vec<u8>,
    /// A positive number that rises with each change.
    pub revision: i64,
    /// What the store compares in a conditional write.
    pub version: i64,
    pub lease: Option<LeaseId>,
}

/// All keys of a cluster at one time, by their full names.
pub(crate) type Listing = BTreeMap<String, Node>;

/// Read, replace if unchanged, and watch. No call has a time limit or repeats a write; the caller does both. An error that
/// a retry cannot fix has the cause [`Cause::Lasting`].
#[expect(async_fn_in_trait, reason = "tasks are spawned only with a concrete store")]
pub trait Native: Clone {
    /// The state of a watch.
    type Watch;

    /// A client with its own connections.
    fn reconnect(&self) -> Self;

    /// The server in use, for the log.
    fn endpoint(&self) -> String;

    /// The servers, as far as this client may know them.
    async fn servers(&self, settings: &Settings) -> Vec<Server>;

    /// Reads all keys. Unless the read `is_linearizable`, they may be outdated.
    async fn read(&self, is_linearizable: bool) -> Result<Listing, StoreError>;

    /// Applies `writes` atomically if the keys in `unchanged` are as in `base`. Returns false if it met any change since `base`.
    async fn replace(
        &self,
        base: &Listing,
        unchanged: &[String],
        writes: &[Write],
    ) -> Result<bool, StoreError>;

    /// Begins to watch, and returns a linearizable read from which the watch continues.
    async fn watch(&self) -> Result<(Self::Watch, Listing), StoreError>;

    /// Returns the keys when they have changed, or when the store has confirmed after `quiet` that they have not.
    async fn next(&self, watch: &mut Self::Watch, quiet: Duration) -> Result<Listing, StoreError>;

    /// Creates a lease that lasts at least `ttl` after each renewal.
    async fn grant_lease(&self, ttl: Duration) -> Result<LeaseId, StoreError>;

    /// Returns false if the lease has expired. A write with such a lease fails with [`Cause::LeaseExpired`].
    async fn renew_lease(&self, lease: LeaseId) -> Result<bool, StoreError>;
}

impl StoreError {
    /// A request that had no effect, and that will fail again until an operator acts.
    pub(crate) fn lasting(message: String) -> StoreError {
        StoreError::because(Cause::Lasting, message)
    }

    /// A request that had no effect.
    pub(crate) fn because(cause: Cause, message: String) -> StoreError {
        let mut error = StoreError::new(message, false);
        error.cause = Some(cause);
        error
    }
}
