//! The proxy's HTTP interface: Prometheus metrics and health checks.

use crate::pooler::managed::{self, Health};
use crate::routing::discovery::{Destinations, Port};
use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::routing::{any, get};
use primacy_forwarder::{Proxy, Stats};
use primacy_member::host::clock::now;
use primacy_member::metrics::Page;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::sync::watch;

/// A value for each port: the metric's name after `primacy_proxy_`, its help text, and its source.
type PortMetric = (&'static str, &'static str, fn(&Stats) -> f64);

const PORT_METRICS: [PortMetric; 9] = [
    ("sessions", "Open sessions", |it| it.sessions.iter().map(|(_, count)| count).sum::<usize>() as f64),
    ("sessions_held", "Connections that are waiting for a server", |it| it.held as f64),
    ("sessions_total", "Connections that a server has answered", |it| it.routed_total as f64),
    ("sessions_held_total", "Connections that had to wait for a server", |it| it.held_total as f64),
    ("held_seconds_total", "Time that connections have waited", |it| it.held_time.as_secs_f64()),
    ("sessions_cut_total", "Sessions cut after a role change or a drain", |it| it.cut_total as f64),
    ("invalid_connections_total", "Connections without a valid startup packet", |it| it.invalid_total as f64),
    ("connect_failures_total", "Failed attempts to reach a server", |it| it.connect_failures_total as f64),
    ("cancel_requests_total", "Unencrypted cancel requests", |it| it.cancel_requests_total as f64),
];

/// The state of a running proxy.
pub(super) struct Monitor {
    pub(super) scope: String,
    pub(super) proxy: Proxy,
    /// The ports, in the order of their indexes in `proxy`.
    pub(super) ports: Vec<Port>,
    pub(super) destinations: watch::Receiver<Destinations>,
    pub(super) is_draining: AtomicBool,
    /// The poolers, each with the port that it is in front of.
    pub(super) poolers: OnceLock<Vec<(Port, watch::Receiver<Health>)>>,
}

impl Monitor {
    pub(super) fn router(monitor: &Arc<Monitor>) -> Router {
        let check = |port: Option<Port>| {
            any(move |State(monitor): State<Arc<Monitor>>| async move {
                let is_open = !monitor.is_draining.load(Ordering::Relaxed);
                let passes = is_open && port.is_none_or(|port| monitor.is_available(port));
                if passes { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }
            })
        };
        let metrics = |State(monitor): State<Arc<Monitor>>| async move {
            ([(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], monitor.metrics())
        };
        let pooler = |wanted: Port| {
            any(move |State(monitor): State<Arc<Monitor>>| async move {
                let mut poolers = monitor.poolers.get().into_iter().flatten();
                let is_running = poolers.any(|(port, health)| *port == wanted && health.borrow().is_running);
                if is_running { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }
            })
        };
        Router::new()
            .route("/pooler", pooler(Port::ReadWrite))
            .route("/pooler-read-only", pooler(Port::ReadOnly))
            .route("/health", check(None))
            .route("/read-write", check(Some(Port::ReadWrite)))
            .route("/read-only", check(Some(Port::ReadOnly)))
            .route("/metrics", get(metrics))
            .with_state(Arc::clone(monitor))
    }

    fn is_available(&self, port: Port) -> bool {
        let destinations = self.destinations.borrow();
        let servers = port.servers(&destinations);
        self.ports.contains(&port) && !servers.open.is_empty() && now() < servers.until
    }

    fn metrics(&self) -> String {
        let destinations = self.destinations.borrow().clone();
        let mut page = Page::new("primacy_proxy_", &self.scope, None);
        let port_label = |port: &Port| ("port", port.label());
        let ports: Vec<_> = (0..).zip(&self.ports).map(|(at, port)| (port, self.proxy.stats(at))).collect();
        for (name, help, value) in PORT_METRICS {
            page.begin(name, help);
            ports.iter().for_each(|(port, stats)| page.sample(&[port_label(port)], value(stats)));
        }
        page.begin("sessions_refused_total", "Connections refused at max_connections or after hold_timeout");
        for (port, stats) in &ports {
            page.sample(&[port_label(port), ("reason", "limit")], stats.refused_limit_total);
            page.sample(&[port_label(port), ("reason", "hold_timeout")], stats.refused_unavailable_total);
        }
        page.begin("member_sessions", "Open sessions on each member");
        for (port, stats) in &ports {
            for (backend, count) in &stats.sessions {
                page.sample(&[port_label(port), ("member", &backend.name)], count);
            }
        }
        page.begin("route_available", "1 if the port has a server for new sessions");
        self.ports
            .iter()
            .for_each(|port| page.sample(&[port_label(port)], u8::from(self.is_available(*port))));
        page.begin("route_member", "1 for each member that gets new sessions");
        for port in &self.ports {
            for server in &port.servers(&destinations).open {
                page.sample(&[port_label(port), ("member", server.name.as_str())], 1);
            }
        }
        page.begin("member_reachable", "1 if the member's agent answers");
        for (name, reachable) in &destinations.agents_reachable {
            page.sample(&[("member", name.as_str())], u8::from(*reachable));
        }
        page.begin("store_reachable", "1 if the store answers; absent if the proxy does not use one");
        destinations.store_reachable.into_iter().for_each(|reachable| page.sample(&[], u8::from(reachable)));
        page.put("epoch", "Epoch of the newest known leader", destinations.epoch);
        page.put("max_connections", "Connection limit in effect", self.proxy.max_connections());
        for (port, health) in self.poolers.get().into_iter().flatten() {
            managed::add_metrics(&mut page, *port, &health.borrow());
        }
        page.text
    }
}
