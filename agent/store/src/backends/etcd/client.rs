//! The connection to etcd, and the [`Backend`] operations on it.

use super::roster::{Roster, remembered_endpoints};
use super::watch::entry;
use super::{health, maintenance, srv, watch};
use crate::backend::{
    Backend, Cause, Entry, Health, LeaseId, News, Outcome, StoreError, Write, timeout_limit,
};
use crate::paths::Paths;
use anyhow::Context as _;
use primacy_core::Span;
use primacy_etcd::{Client, Code, Compare, Config, Error, Instant, Is, Keys, Op, Renewal, Txn, User};
use primacy_member::host::clock::duration;
use primacy_member::host::machine;
use primacy_member::host::tasks::spawn_permanent;
use primacy_member::settings::{Address, Settings, StoreSettings};
use std::path::Path;
use std::time::Duration;

/// How many further endpoints a write tries: the absent local one and one failed voter may precede a working one.
const UNSENT_RETRIES_MAX: usize = 2;

/// The timeout of one attempt on one etcd member. It is shorter than the core's request timeout, so that the client
/// leaves an unresponsive member before the core repeats the request. It grows while all members are slow.
pub(super) const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(350);

/// A client for the keys of one cluster. Clones share the connection.
#[derive(Clone, Debug)]
pub struct EtcdClient {
    pub etcd: Client,
    pub(super) paths: Paths,
}

impl EtcdClient {
    /// Creates the agent's client, and starts the background tasks that discover etcd members, prefer a local member
    /// and watch the database size.
    ///
    /// # Errors
    /// If a configured endpoint is invalid, or DNS is the only source of endpoints and has none.
    pub fn for_agent(settings: &Settings, run_dir: &Path) -> anyhow::Result<EtcdClient> {
        let mut config = config(&srv::resolve(&settings.store, run_dir)?, settings, run_dir);
        let has_local_member =
            settings.store.managed.is_some() || machine::sort_local_first(&mut config.endpoints);
        let client = EtcdClient::new(config, &settings.prefix).context("etcd3.hosts")?;
        client.etcd.limit_timeout(timeout_limit(&settings.core));
        if has_local_member {
            spawn_permanent(maintenance::prefer_local_member(client.etcd.clone()));
        }
        spawn_permanent(maintenance::monitor(client.etcd.clone(), run_dir.to_owned()));
        if let Some(records) = settings.store.srv.clone() {
            spawn_permanent(srv::follow(
                client.etcd.clone(),
                records,
                settings.store.discover_members,
                run_dir.to_owned(),
            ));
        } else if settings.store.managed.is_none() {
            // The supervisor of a managed etcd supplies the members.
            spawn_permanent(maintenance::discover_members(client.etcd.clone()));
        }
        Ok(client)
    }

    /// Creates a client for a CLI command. If the agent on this host has saved the ID of its etcd cluster, the
    /// client accepts only that cluster.
    ///
    /// # Errors
    /// As for [`EtcdClient::for_agent`].
    pub fn for_command(settings: &Settings) -> Result<EtcdClient, StoreError> {
        let run_dir = settings.postgres.run_dir();
        let store = srv::resolve(&settings.store, &run_dir);
        let store = store.map_err(|error| StoreError::new(format!("{error:#}"), false))?;
        EtcdClient::new(config(&store, settings, &run_dir), &settings.prefix)
    }

    /// Creates a client for the one member at `address`, whichever cluster it belongs to.
    pub fn for_endpoint(settings: &Settings, address: &Address) -> Result<EtcdClient, StoreError> {
        let config = Config { tls: settings.store.tls.clone(), ..Config::new([address.to_string()]) };
        EtcdClient::new(config, &settings.prefix)
    }

    /// Like [`Backend::compare_and_swap`], and runs `otherwise` if a key has changed.
    async fn txn(
        &self,
        expected: Vec<(String, i64)>,
        writes: Vec<Write>,
        otherwise: Vec<Op>,
        deadline: Instant,
    ) -> Result<Txn, Error> {
        let compares = expected.into_iter().map(|(key, at)| Compare::mod_revision(key, Is::Equal, at));
        let operations = writes.into_iter().map(|write| match write {
            Write::Put(key, value) => Op::put(key, value),
            Write::PutExpiring(key, value, lease) => Op::put_with_lease(key, value, etcd_lease(lease)),
            Write::Delete(key) => Op::delete(Keys::one(key)),
            Write::DeletePrefix(prefix) => Op::delete(Keys::prefix(prefix)),
        });
        self.etcd.txn(compares.collect(), operations.collect(), otherwise, deadline).await
    }

    pub(super) fn new(config: Config, prefix: &str) -> Result<EtcdClient, StoreError> {
        let etcd = Client::adaptive(config).map_err(|error| StoreError::new(error.to_string(), false))?;
        Ok(EtcdClient { etcd, paths: Paths { prefix: prefix.to_owned() } })
    }
}

/// The state of every etcd member. It needs no quorum and changes nothing.
///
/// # Errors
/// If a configured endpoint is invalid.
pub async fn etcd_health(settings: &Settings) -> Result<health::EtcdHealth, StoreError> {
    if !settings.store.is_etcd() {
        let name = settings.store.name();
        return Err(StoreError::lasting(format!(
            "this cluster's store is {name}; `primacy doctor` shows its servers"
        )));
    }
    Ok(health::query_all(&EtcdClient::for_command(settings)?.etcd, settings).await)
}

/// The ID of the etcd cluster that the agent on this host last used.
pub fn last_used_cluster_id(settings: &Settings) -> Option<u64> {
    maintenance::saved_cluster_id(&settings.postgres.run_dir())
}

fn config(settings: &StoreSettings, member: &Settings, run_dir: &Path) -> Config {
    let user = settings.user.clone().map(|user| User { name: user.name, password: user.password.0 });
    let mut config = Config {
        others: (settings.discover_members || settings.srv.is_some()).then(Vec::new),
        try_timeout: ATTEMPT_TIMEOUT,
        cluster: maintenance::saved_cluster_id(run_dir),
        tls: settings.tls.clone(),
        user,
        ..Config::new(settings.endpoints.clone())
    };
    if let Some(managed) = &settings.managed {
        let local = managed.client.to_string();
        config.endpoints.retain(|endpoint| *endpoint != local);
        // Configured endpoints stay in the rotation for good, but the members of a managed cluster change.
        if let Some(roster) = Roster::load(&managed.data_dir) {
            let others =
                roster.voter_endpoints().into_iter().filter(|endpoint| endpoint.to_string() != local);
            config.endpoints = Vec::new();
            config.others = Some(others.collect());
            config.cluster = Some(roster.cluster_id);
        } else {
            let is_new = |text: &String| *text != local && !config.endpoints.contains(text);
            let others =
                remembered_endpoints(member).into_iter().filter(|endpoint| is_new(&endpoint.to_string()));
            config.others = Some(others.collect());
        }
        config.endpoints.insert(0, local);
    }
    config
}

impl From<Error> for StoreError {
    fn from(error: Error) -> StoreError {
        let mut converted = StoreError::new(error.to_string(), error.may_be_applied());
        converted.cause = match error {
            Error::Refused { code: Code::NotFound, .. } => Some(Cause::LeaseExpired),
            _ => error.is_out_of_space().then_some(Cause::Full(maintenance::QUOTA_EXCEEDED)),
        };
        converted
    }
}

impl Backend for EtcdClient {
    fn paths(&self) -> &Paths {
        &self.paths
    }

    fn strict(&self) -> EtcdClient {
        EtcdClient { etcd: self.etcd.strict(), paths: self.paths.clone() }
    }

    fn reconnect(&self) -> Result<EtcdClient, StoreError> {
        EtcdClient::new(self.etcd.config(), &self.paths.prefix)
    }

    fn set_timeouts(&self, core: &primacy_core::Config) {
        self.etcd.limit_timeout(timeout_limit(core));
        self.etcd.await_late_responses(duration(core.ttl) / 2);
    }

    fn endpoint(&self) -> String {
        self.etcd.current_endpoint().to_string()
    }

    async fn health(&self, settings: &Settings) -> Health {
        health::query_all(&self.etcd, settings).await.into()
    }

    async fn get(&self, key: String, timeout: Duration) -> Result<Option<Entry>, StoreError> {
        Ok(self.etcd.read(Keys::one(key), Instant::now() + timeout).await?.entries.pop().map(entry))
    }

    async fn get_all(&self, timeout: Duration) -> Result<(Vec<Entry>, i64), StoreError> {
        let range = self.etcd.read(Keys::prefix(self.paths.prefix.clone()), Instant::now() + timeout).await?;
        Ok((range.entries.into_iter().map(entry).collect(), range.header.revision))
    }

    async fn compare_and_swap(
        &self,
        expected: Vec<(String, i64)>,
        writes: Vec<Write>,
        timeout: Duration,
    ) -> Result<bool, StoreError> {
        let deadline = Instant::now() + timeout;
        // The frequent updates of member keys need no transaction.
        if let ([], [Write::PutExpiring(key, value, lease)]) = (&expected[..], &writes[..]) {
            self.etcd.put(key.clone(), value.clone(), Some(etcd_lease(*lease)), deadline).await?;
            return Ok(true);
        }
        // A new client starts at the local etcd member, which a host may lack. A request that was not sent can be repeated.
        let mut retries = 0;
        loop {
            match self.txn(expected.clone(), writes.clone(), Vec::new(), deadline).await {
                Err(Error::NotSent { .. }) if retries < UNSENT_RETRIES_MAX && Instant::now() < deadline => {
                    retries += 1
                }
                result => return Ok(result?.succeeded),
            }
        }
    }

    async fn transact(
        &self,
        expected: Vec<(String, i64)>,
        writes: Vec<Write>,
        timeout: Duration,
    ) -> Result<Outcome, StoreError> {
        let everything = vec![Op::get(Keys::prefix(self.paths.prefix.clone()))];
        let done = self.txn(expected, writes, everything, Instant::now() + timeout).await?;
        if done.succeeded {
            return Ok(Outcome::Committed(done.header.revision));
        }
        let entries = done.results.first().and_then(|result| result.as_get()).unwrap_or_default();
        Ok(Outcome::Refused(entries.iter().cloned().map(entry).collect(), done.header.revision))
    }

    async fn watch(
        &self,
        position: &mut Option<i64>,
        quiet: impl Fn() -> Span,
        timeout: Duration,
        report: impl FnMut(News),
    ) -> StoreError {
        let Err(error) = watch::run(&self.etcd, &self.paths, position, quiet, timeout, report).await;
        error
    }

    async fn grant_lease(&self, ttl: Duration, timeout: Duration) -> Result<LeaseId, StoreError> {
        Ok(self.etcd.lease_grant(ttl, None, Instant::now() + timeout).await?.id.get())
    }

    async fn renew_lease(&self, lease: LeaseId, timeout: Duration) -> Result<bool, StoreError> {
        let renewal = self.etcd.lease_keepalive(etcd_lease(lease), Instant::now() + timeout).await?;
        Ok(matches!(renewal, Renewal::Alive { .. }))
    }
}

fn etcd_lease(lease: LeaseId) -> primacy_etcd::LeaseId {
    primacy_etcd::LeaseId::new(lease).expect("etcd grants no lease with the ID 0")
}
