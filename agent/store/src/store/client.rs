//! The client for the configured store.

use super::backend::{Backend, Entry, Health, LeaseId, News, Outcome, StoreError, Write};
use super::etcd::{BootstrapCheck, EtcdClient};
use super::paths::Paths;
use crate::config::Settings;
use primacy_core::Span;
use std::path::Path;
use std::time::Duration;

/// A client for the keys of one cluster. Clones share the connection.
#[derive(Clone, Debug)]
pub enum StoreClient {
    /// External or managed etcd.
    Etcd(EtcdClient),
}

impl StoreClient {
    /// Creates the agent's client, and starts the background tasks that the store needs.
    ///
    /// # Errors
    /// If a configured endpoint is invalid, or DNS is the only source of endpoints and has none.
    pub fn for_agent(settings: &Settings, run_dir: &Path) -> anyhow::Result<StoreClient> {
        EtcdClient::for_agent(settings, run_dir).map(StoreClient::Etcd)
    }

    /// Creates a client for a command. If the agent on this host has saved the store's identity, it accepts only that store.
    ///
    /// # Errors
    /// As for [`StoreClient::for_agent`].
    pub fn for_command(settings: &Settings) -> Result<StoreClient, StoreError> {
        EtcdClient::for_command(settings).map(StoreClient::Etcd)
    }

    /// A test, to be polled, that the store has no such cluster in a place that [`Backend`] does not show.
    pub(super) fn bootstrap_check(&self, settings: &Settings) -> Box<dyn Fn() -> bool> {
        let check = BootstrapCheck::new(settings);
        Box::new(move || check.as_ref().is_none_or(BootstrapCheck::has_passed))
    }
}

/// Evaluates an expression with the store's own client.
macro_rules! dispatch {
    ($client:expr, $inner:ident => $call:expr) => {
        match $client {
            StoreClient::Etcd($inner) => $call,
        }
    };
}

impl Backend for StoreClient {
    fn paths(&self) -> &Paths {
        dispatch!(self, it => it.paths())
    }

    fn strict(&self) -> StoreClient {
        dispatch!(self, it => it.strict().into())
    }

    fn reconnect(&self) -> Result<StoreClient, StoreError> {
        dispatch!(self, it => it.reconnect().map(Into::into))
    }

    fn set_timeouts(&self, core: &primacy_core::Config) {
        dispatch!(self, it => it.set_timeouts(core))
    }

    fn endpoint(&self) -> String {
        dispatch!(self, it => it.endpoint())
    }

    async fn health(&self, settings: &Settings) -> Health {
        dispatch!(self, it => it.health(settings).await)
    }

    async fn get(&self, key: String, timeout: Duration) -> Result<Option<Entry>, StoreError> {
        dispatch!(self, it => it.get(key, timeout).await)
    }

    async fn get_all(&self, timeout: Duration) -> Result<(Vec<Entry>, i64), StoreError> {
        dispatch!(self, it => it.get_all(timeout).await)
    }

    async fn compare_and_swap(
        &self,
        expected: Vec<(String, i64)>,
        writes: Vec<Write>,
        timeout: Duration,
    ) -> Result<bool, StoreError> {
        dispatch!(self, it => it.compare_and_swap(expected, writes, timeout).await)
    }

    async fn transact(
        &self,
        expected: Vec<(String, i64)>,
        writes: Vec<Write>,
        timeout: Duration,
    ) -> Result<Outcome, StoreError> {
        dispatch!(self, it => it.transact(expected, writes, timeout).await)
    }

    async fn watch(
        &self,
        position: &mut Option<i64>,
        quiet: impl Fn() -> Span,
        timeout: Duration,
        report: impl FnMut(News),
    ) -> StoreError {
        dispatch!(self, it => it.watch(position, quiet, timeout, report).await)
    }

    async fn grant_lease(&self, ttl: Duration, timeout: Duration) -> Result<LeaseId, StoreError> {
        dispatch!(self, it => it.grant_lease(ttl, timeout).await)
    }

    async fn renew_lease(&self, lease: LeaseId, timeout: Duration) -> Result<bool, StoreError> {
        dispatch!(self, it => it.renew_lease(lease, timeout).await)
    }
}

impl From<EtcdClient> for StoreClient {
    fn from(client: EtcdClient) -> StoreClient {
        StoreClient::Etcd(client)
    }
}
