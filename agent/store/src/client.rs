//! The client for the configured store.

use crate::backend::{Backend, Entry, Health, LeaseId, News, Outcome, StoreError, Write};
use crate::backends::consul::ConsulKeys;
use crate::backends::document::DocumentClient;
use crate::backends::etcd::{BootstrapCheck, EtcdClient};
use crate::backends::kubernetes::KubernetesKeys;
#[cfg(feature = "zookeeper")]
use crate::backends::zookeeper::ZooKeeperNodes;
use crate::paths::Paths;
use futures_util::FutureExt as _;
use primacy_core::Span;
use primacy_member::settings::{Settings, StoreKind};
use std::path::Path;
use std::time::Duration;

/// A client for the keys of one cluster. Clones share the connection.
#[derive(Clone, Debug)]
pub enum StoreClient {
    /// External or managed etcd.
    Etcd(EtcdClient),
    /// Consul.
    Consul(DocumentClient<ConsulKeys>),
    /// ZooKeeper.
    #[cfg(feature = "zookeeper")]
    ZooKeeper(DocumentClient<ZooKeeperNodes>),
    /// The Kubernetes API.
    Kubernetes(DocumentClient<KubernetesKeys>),
}

impl StoreClient {
    /// Creates the agent's client, and starts the background tasks that the store needs.
    ///
    /// # Errors
    /// If a configured endpoint is invalid, or DNS is the only source of endpoints and has none.
    pub fn for_agent(settings: &Settings, run_dir: &Path) -> anyhow::Result<StoreClient> {
        match settings.store.kind {
            StoreKind::Etcd => EtcdClient::for_agent(settings, run_dir).map(StoreClient::Etcd),
            _ => Ok(StoreClient::for_command(settings)?),
        }
    }

    /// Creates a client for a command. If the agent on this host has saved the store's identity, it accepts only that store.
    ///
    /// # Errors
    /// As for [`StoreClient::for_agent`].
    pub fn for_command(settings: &Settings) -> Result<StoreClient, StoreError> {
        Ok(match &settings.store.kind {
            StoreKind::Etcd => EtcdClient::for_command(settings)?.into(),
            StoreKind::Consul(consul) => {
                DocumentClient::new(ConsulKeys::new(settings, consul), settings).into()
            }
            #[cfg(feature = "zookeeper")]
            StoreKind::ZooKeeper(zookeeper) => {
                DocumentClient::new(ZooKeeperNodes::new(settings, zookeeper), settings).into()
            }
            #[cfg(not(feature = "zookeeper"))]
            StoreKind::ZooKeeper(_) => {
                let reason = "this build has no ZooKeeper client; build Primacy with its default features";
                return Err(StoreError::new(reason.to_owned(), false));
            }
            StoreKind::Kubernetes(kubernetes) => {
                DocumentClient::new(KubernetesKeys::new(settings, kubernetes)?, settings).into()
            }
        })
    }

    /// The name of the store, for messages.
    pub fn name(&self) -> &'static str {
        match self {
            StoreClient::Etcd(_) => "etcd",
            StoreClient::Consul(_) => "Consul",
            #[cfg(feature = "zookeeper")]
            StoreClient::ZooKeeper(_) => "ZooKeeper",
            StoreClient::Kubernetes(_) => "Kubernetes",
        }
    }

    /// Applies the settings that a reload can change.
    pub fn reconfigure(&self, settings: &Settings) {
        self.set_timeouts(&settings.core);
        if let (StoreClient::Consul(client), StoreKind::Consul(consul)) = (self, &settings.store.kind) {
            client.native.set_token(consul.token.clone());
        }
    }

    /// A test, to be polled, that the store has no such cluster in a place that [`Backend`] does not show.
    pub(crate) fn bootstrap_check(&self, settings: &Settings) -> Box<dyn Fn() -> bool> {
        let check = BootstrapCheck::new(settings);
        Box::new(move || check.as_ref().is_none_or(BootstrapCheck::has_passed))
    }
}

/// Evaluates an expression with the store's own client.
macro_rules! dispatch {
    // The futures of all stores would otherwise enlarge every task that uses one.
    ($client:expr, await $inner:ident => $call:expr) => {
        match $client {
            StoreClient::Etcd($inner) => $call.await,
            StoreClient::Consul($inner) => Box::pin($call).await,
            #[cfg(feature = "zookeeper")]
            StoreClient::ZooKeeper($inner) => Box::pin($call).await,
            StoreClient::Kubernetes($inner) => Box::pin($call).await,
        }
    };
    ($client:expr, $inner:ident => $call:expr) => {
        match $client {
            StoreClient::Etcd($inner) => $call,
            StoreClient::Consul($inner) => $call,
            #[cfg(feature = "zookeeper")]
            StoreClient::ZooKeeper($inner) => $call,
            StoreClient::Kubernetes($inner) => $call,
        }
    };
}

// The futures are boxed in ordinary functions, because each crate that awaits an async function compiles it again.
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
        dispatch!(self, await it => it.health(settings))
    }

    fn get(&self, key: String, timeout: Duration) -> impl Future<Output = Result<Option<Entry>, StoreError>> {
        dispatch!(self, it => it.get(key, timeout).boxed())
    }

    fn get_all(&self, timeout: Duration) -> impl Future<Output = Result<(Vec<Entry>, i64), StoreError>> {
        dispatch!(self, it => it.get_all(timeout).boxed())
    }

    fn compare_and_swap(
        &self,
        expected: Vec<(String, i64)>,
        writes: Vec<Write>,
        timeout: Duration,
    ) -> impl Future<Output = Result<bool, StoreError>> {
        dispatch!(self, it => it.compare_and_swap(expected, writes, timeout).boxed())
    }

    fn transact(
        &self,
        expected: Vec<(String, i64)>,
        writes: Vec<Write>,
        timeout: Duration,
    ) -> impl Future<Output = Result<Outcome, StoreError>> {
        dispatch!(self, it => it.transact(expected, writes, timeout).boxed())
    }

    async fn watch(
        &self,
        position: &mut Option<i64>,
        quiet: impl Fn() -> Span,
        timeout: Duration,
        report: impl FnMut(News),
    ) -> StoreError {
        dispatch!(self, await it => it.watch(position, quiet, timeout, report))
    }

    fn grant_lease(
        &self,
        ttl: Duration,
        timeout: Duration,
    ) -> impl Future<Output = Result<LeaseId, StoreError>> {
        dispatch!(self, it => it.grant_lease(ttl, timeout).boxed())
    }

    fn renew_lease(
        &self,
        lease: LeaseId,
        timeout: Duration,
    ) -> impl Future<Output = Result<bool, StoreError>> {
        dispatch!(self, it => it.renew_lease(lease, timeout).boxed())
    }
}

impl From<EtcdClient> for StoreClient {
    fn from(client: EtcdClient) -> StoreClient {
        StoreClient::Etcd(client)
    }
}

impl From<DocumentClient<ConsulKeys>> for StoreClient {
    fn from(client: DocumentClient<ConsulKeys>) -> StoreClient {
        StoreClient::Consul(client)
    }
}

#[cfg(feature = "zookeeper")]
impl From<DocumentClient<ZooKeeperNodes>> for StoreClient {
    fn from(client: DocumentClient<ZooKeeperNodes>) -> StoreClient {
        StoreClient::ZooKeeper(client)
    }
}

impl From<DocumentClient<KubernetesKeys>> for StoreClient {
    fn from(client: DocumentClient<KubernetesKeys>) -> StoreClient {
        StoreClient::Kubernetes(client)
    }
}
