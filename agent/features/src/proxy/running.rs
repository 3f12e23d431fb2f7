//! The ports and the poolers of `primacy proxy`.

use super::handover::{self, Predecessor, Successor};
use super::service::{Inherited, Service};
use crate::pooler::managed::{Placement, Pooler, check_pooler};
use crate::routing::discovery::Port;
use crate::routing::sockets::bind;
use anyhow::{Context as _, Result, anyhow, ensure};
use futures_util::future::{join_all, try_join_all};
use primacy_member::log;
use primacy_member::settings::live::LiveSettings;
use primacy_member::settings::{PoolerSettings, Settings, refuse};
use std::time::Duration;
use tokio::time::timeout;

/// File descriptors that clients cannot use up: for the threads, etcd and the agents.
const RESERVED_FILES: usize = 128;

/// The settings of `primacy proxy`.
pub struct Configuration {
    pub settings: Settings,
    pub pooler: Option<PoolerSettings>,
}

pub(super) struct Running {
    settings: LiveSettings,
    service: Service,
    poolers: Vec<Pooler>,
}

impl Running {
    pub(super) async fn start(
        configuration: Configuration,
        use_store: bool,
        predecessor: Option<&mut Predecessor>,
    ) -> Result<Running> {
        let mut sockets = handover::Sockets::new();
        let mut peers = Vec::new();
        let needs_route = predecessor.as_ref().is_some_and(|it| it.has_route);
        if let Some(predecessor) = predecessor {
            check_successor(&configuration, predecessor).await?;
            sockets = std::mem::take(&mut predecessor.sockets);
            peers.clone_from(&predecessor.poolers);
        }
        let Configuration { settings, pooler } = configuration;
        let settings = LiveSettings::new(settings);
        let service =
            Service::start(&settings, use_store, RESERVED_FILES, Inherited { sockets, needs_route }).await?;
        let mut poolers = Vec::new();
        let mut healths = Vec::new();
        if let Some(pooler) = pooler {
            let ports = &service.ports;
            let pairs = [
                (Port::ReadWrite, Some(pooler.listen.clone()).zip(ports.read_write.clone())),
                (Port::ReadOnly, pooler.read_only.clone().zip(ports.read_only.clone())),
            ];
            for (port, pair) in pairs {
                let Some((listen, server)) = pair else { continue };
                let peers = peers.iter().filter(|peer| peer.listen == listen.to_string()).cloned().collect();
                let placement = Placement { port, listen, server, peers };
                let destinations = service.monitor.destinations.clone();
                let started = Pooler::start(pooler.clone(), placement, settings.clone(), destinations)?;
                healths.push((port, started.health()));
                poolers.push(started);
            }
        }
        service.monitor.poolers.get_or_init(|| healths);
        tracing::info!(scope = settings.get().scope, version = env!("CARGO_PKG_VERSION"), "proxy started");
        Ok(Running { settings, service, poolers })
    }

    /// Waits until each pooler accepts clients.
    pub(super) async fn wait_for_poolers(&self) {
        for pooler in &self.poolers {
            drop(pooler.health().wait_for(|health| health.is_running).await);
        }
    }

    /// Waits until the thread of a pooler has ended without a request.
    pub(super) async fn failure(&self) -> anyhow::Error {
        let ends = self.poolers.iter().map(async |pooler| {
            pooler.ended().await;
            Err::<(), _>(anyhow!("the pooler's thread has ended; please report this bug"))
        });
        match try_join_all(ends).await {
            Ok(_) => std::future::pending().await,
            Err(error) => error,
        }
    }

    /// Applies what this process can. Returns whether the rest needs a new one.
    pub(super) fn reload(&self, Configuration { settings: new, pooler }: Configuration) -> bool {
        let running = self.settings.get();
        let mut is_outdated = (&new.prefix, &new.store) != (&running.prefix, &running.store);
        is_outdated |= self.service.is_outdated(&new.proxy.ports);
        is_outdated |= self.reload_poolers(pooler.as_ref());
        self.service.reload(&new.proxy.ports);
        log::reconfigure(&new.log);
        self.settings.replace(Settings {
            proxy: new.proxy,
            rest: new.rest,
            site: new.site,
            pooler_key_file: new.pooler_key_file,
            ..Settings::clone(&running)
        });
        tracing::info!("reloaded the configuration");
        is_outdated
    }

    fn reload_poolers(&self, new: Option<&PoolerSettings>) -> bool {
        let Some(new) = new else { return !self.poolers.is_empty() };
        self.poolers.iter().for_each(|pooler| pooler.reload(new));
        self.poolers.is_empty() || self.poolers.iter().any(|pooler| pooler.is_outdated(new))
    }

    pub(super) fn reconnect_poolers(&self) {
        self.poolers.iter().for_each(Pooler::reconnect);
    }

    pub(super) async fn spawn_successor(&self) -> Result<Successor> {
        let peers = self.poolers.iter().flat_map(Pooler::peers).collect();
        Successor::spawn(&self.service.sockets, peers, self.service.has_route()).await
    }

    /// Accepts no more clients, and returns when the last one has disconnected.
    pub(super) async fn retire(&mut self) {
        tokio::join!(self.service.retire(), join_all(self.poolers.iter().map(Pooler::retire)));
    }

    /// Closes the ports, and waits up to `drain_timeout` for the sessions and the pooled transactions.
    pub(super) async fn drain(&mut self) {
        let limit: Duration = self.settings.get().proxy.drain_timeout;
        tracing::info!("draining for up to {} s; a second signal stops at once", limit.as_secs());
        let poolers = timeout(limit, join_all(self.poolers.iter().map(Pooler::stop)));
        let _ = tokio::join!(self.service.drain(limit), poolers);
    }
}

/// A process whose pooler cannot start must exit before it accepts a client, so that its predecessor continues.
async fn check_successor(configuration: &Configuration, predecessor: &Predecessor) -> Result<()> {
    let ports = &configuration.settings.proxy.ports;
    for peer in &predecessor.poolers {
        ensure!(
            ports.addresses().any(|(_, address)| address.to_string() == peer.server),
            "the PgBouncer on {} connects to {}, so only a restart can change that address",
            peer.listen,
            peer.server
        );
    }
    let Some(pooler) = &configuration.pooler else { return Ok(()) };
    refuse(check_pooler(&configuration.settings, pooler).await)?;
    for (key, address) in pooler.addresses() {
        if !predecessor.poolers.iter().any(|peer| peer.listen == address.to_string()) {
            bind(key, address)
                .await
                .context("a port that is in use can change its address only in a restart")?;
        }
    }
    Ok(())
}
