//! A running proxy: binds its ports, and passes each routing decision to the threads that forward sessions.

use super::handover::Sockets;
use super::monitoring::Monitor;
use super::self_check;
use crate::routing::discovery::{self, Destinations, Port, Server, Servers};
use crate::routing::proxies::{Condition, ProxyReport};
use crate::routing::sockets::{bind, check_source};
use anyhow::{Context as _, ensure};
use primacy_forwarder::{Limits, Listener, Proxy, Route};
use primacy_member::http::server;
use primacy_member::settings::ProxyPorts;
use primacy_member::settings::live::LiveSettings;
use primacy_os::open_files;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// The time in which a process that replaces another must find a server.
const ROUTE_TIMEOUT: Duration = Duration::from_secs(10);

/// What a service gets from the process that it replaces.
#[derive(Default)]
pub(super) struct Inherited {
    /// It uses those that have its addresses.
    pub sockets: Sockets,
    /// That process can serve the clients, so this one accepts none until it can too.
    pub needs_route: bool,
}

/// A proxy that accepts connections. Dropping it cuts all sessions.
pub(super) struct Service {
    /// The settings with which it was started.
    pub(super) ports: ProxyPorts,
    /// Duplicates of the listening sockets, for a later process.
    pub(super) sockets: Sockets,
    reserved_files: usize,
    pub(super) monitor: Arc<Monitor>,
    http: Option<server::AcceptGate>,
    report: watch::Sender<ProxyReport>,
    tasks: [tokio::task::AbortHandle; 2],
}

impl Service {
    /// Starts a proxy whose clients leave `reserved_files` file descriptors to the rest of the process.
    pub(super) async fn start(
        settings: &LiveSettings,
        use_store: bool,
        reserved_files: usize,
        mut inherited: Inherited,
    ) -> anyhow::Result<Service> {
        let ports = settings.get().proxy.ports.clone();
        check_source(&ports)?;
        let reserved_files = reserved_files + ports.http.as_ref().map_or(0, |_| open_files::for_http_port());
        let mut listeners = Vec::new();
        let mut kinds = Vec::new();
        let mut http = None;
        let mut sockets = Sockets::new();
        for (key, address) in ports.addresses() {
            let socket = match inherited.sockets.remove(&address.to_string()) {
                Some(socket) => socket,
                None => bind(key, address).await?,
            };
            sockets.insert(address.to_string(), socket.try_clone()?);
            match Port::ALL.into_iter().find(|port| port.label() == key) {
                Some(port) => {
                    let mut listener = Listener::new(key, socket);
                    listener.balance = ports.balance;
                    listeners.push(listener);
                    kinds.push(port);
                }
                None => http = Some(socket),
            }
        }
        let report = watch::Sender::new(ProxyReport {
            name: ports.name(),
            condition: Condition::Unknown,
            cannot_reconnect: false,
            is_public: ports.is_public(),
            source: ports.limits.source_address,
        });
        let mut destinations = discovery::start(settings.clone(), use_store, report.subscribe());
        if inherited.needs_route {
            let found = timeout(ROUTE_TIMEOUT, destinations.wait_for(has_route)).await.is_ok();
            ensure!(
                found,
                "found no server with the new settings; check scope, proxy.members and ctl.cacert"
            );
        }
        let proxy =
            Proxy::start(listeners, limits(&ports, reserved_files)).context("could not start the proxy")?;
        let monitor = Arc::new(Monitor {
            scope: settings.get().scope.clone(),
            proxy,
            ports: kinds,
            destinations,
            is_draining: AtomicBool::new(false),
            poolers: OnceLock::new(),
        });
        let serve = |socket| {
            server::start(socket, server::BACKLOG_MIN, Monitor::router(&monitor), watch::channel(None).1)
        };
        let http = http.map(serve).transpose().context("could not serve proxy.http")?;
        http.iter().for_each(server::AcceptGate::open);
        for (key, address) in ports.addresses() {
            tracing::info!("proxy: listening on {address} ({key})");
        }
        if let Some(warning) = ports.on_member_warning().filter(|_| !settings.get().client_only) {
            tracing::warn!("{warning}");
        }
        let checker = tokio::spawn(self_check::run(Arc::clone(&monitor), report.clone())).abort_handle();
        let publisher = tokio::spawn(publish(Arc::clone(&monitor))).abort_handle();
        Ok(Service { ports, sockets, reserved_files, monitor, http, report, tasks: [publisher, checker] })
    }

    pub(super) fn has_route(&self) -> bool {
        has_route(&self.monitor.destinations.borrow())
    }

    /// Applies new limits.
    pub(super) fn reload(&self, ports: &ProxyPorts) {
        if let Err(error) = check_source(ports) {
            return tracing::error!("{error:#}; the proxy keeps its previous source address and limits");
        }
        self.report.send_modify(|report| report.source = ports.limits.source_address);
        self.monitor.proxy.set_limits(limits(ports, self.reserved_files));
    }

    /// Whether only a new service can have these `ports`.
    pub(super) fn is_outdated(&self, ports: &ProxyPorts) -> bool {
        let mut limits = self.ports.limits.clone();
        limits.threads = ports.limits.threads;
        (ProxyPorts { limits, ..ports.clone() }) != self.ports
    }

    /// Leaves the ports to a later process, and waits for the sessions to end.
    pub(super) async fn retire(&mut self) {
        self.sockets.clear();
        if let Some(http) = &self.http {
            http.close().await;
        }
        self.monitor.proxy.drain(Duration::MAX).await;
    }

    /// Closes the ports, and waits up to `limit` for the sessions to end. Sessions on a deposed primary are still cut.
    pub(super) async fn drain(&mut self, limit: Duration) {
        self.sockets.clear();
        self.monitor.is_draining.store(true, Ordering::Relaxed);
        let cut = self.monitor.proxy.drain(limit).await;
        if cut > 0 {
            tracing::warn!("proxy: cut {cut} sessions that outlasted proxy.drain_timeout");
        }
        if let Some(http) = &self.http {
            http.close().await;
        }
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        self.tasks.iter().for_each(tokio::task::AbortHandle::abort);
    }
}

fn has_route(destinations: &Destinations) -> bool {
    Port::ALL.iter().any(|port| !port.servers(destinations).open.is_empty())
}

fn limits(ports: &ProxyPorts, reserved_files: usize) -> Limits {
    let mut limits = ports.limits.clone();
    limits.reserved_files = reserved_files;
    limits
}

async fn publish(monitor: Arc<Monitor>) {
    let mut destinations = monitor.destinations.clone();
    let mut before = Destinations::default();
    destinations.mark_changed();
    while destinations.changed().await.is_ok() {
        let latest = destinations.borrow_and_update().clone();
        for (index, port) in monitor.ports.iter().enumerate() {
            monitor.proxy.publish(index, route(*port, &latest));
            log_change(*port, port.servers(&before), port.servers(&latest));
        }
        before = latest;
    }
}

fn route(port: Port, destinations: &Destinations) -> Route {
    let servers = port.servers(destinations);
    let mut route = Route::to(servers.open.iter().map(Server::backend).collect());
    route.keep = servers.keep.iter().filter(|it| !servers.open.contains(it)).map(Server::backend).collect();
    route.valid_until = Some(Duration::from_micros(servers.until.0));
    // The read-only port can have sessions on the primary too.
    let Servers { keep, until, .. } = &destinations.read_write;
    route.primary = keep.first().map(|primary| (primary.backend(), Duration::from_micros(until.0)));
    route.is_paused = destinations.is_held;
    route.reason = match port {
        _ if !destinations.agents_reachable.values().any(|reachable| *reachable) => {
            "no agent is reachable; see the proxy's log"
        }
        Port::ReadWrite => "no primary accepts connections",
        Port::ReadOnly => "no standby is available",
    }
    .to_owned();
    route
}

fn log_change(port: Port, before: &Servers, after: &Servers) {
    let port = port.label();
    for Server { name, .. } in before.keep.iter().filter(|server| !after.keep.contains(server)) {
        tracing::info!("proxy: {port}: cutting any sessions on {name}, whose role has changed");
    }
    if before.open == after.open {
        return;
    }
    let names: Vec<_> = after.open.iter().map(|it| format!("{} ({})", it.name, it.address)).collect();
    if names.is_empty() {
        tracing::info!("proxy: {port}: no server is available; holding new connections");
    } else {
        tracing::info!("proxy: {port}: routing to {}", names.join(", "));
    }
}
