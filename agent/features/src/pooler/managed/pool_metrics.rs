//! Reads PgBouncer's pools, and renders the pooler's metrics.

use super::state::Health;
use crate::pooler::control::{ADMIN_DATABASE, Row, established_servers};
use crate::pooler::protocol::Pool;
use crate::routing::discovery::Port;
use primacy_member::metrics::Page;

/// A value for each pool.
struct PoolMetric {
    /// The name after `primacy_proxy_`.
    name: &'static str,
    help: &'static str,
    value: fn(&Pool) -> u64,
}

const POOL_METRICS: [PoolMetric; 5] = [
    PoolMetric { name: "pool_clients", help: "Client connections", value: |pool| pool.clients },
    PoolMetric {
        name: "pool_clients_waiting",
        help: "Clients that wait for a server connection",
        value: |pool| pool.waiting,
    },
    PoolMetric {
        name: "pool_wait_seconds",
        help: "The longest of these waits",
        value: |pool| pool.wait_seconds,
    },
    PoolMetric { name: "pool_servers", help: "Server connections", value: |pool| pool.servers },
    PoolMetric {
        name: "pool_servers_busy",
        help: "Server connections that are in a transaction",
        value: |pool| pool.busy_servers,
    },
];

/// The pools in the result of `SHOW POOLS` that have a connection, that with the most clients first.
pub(super) fn from_rows(rows: &[Row]) -> Vec<Pool> {
    let mut pools: Vec<Pool> =
        rows.iter().filter(|row| row.text("database") != ADMIN_DATABASE).map(pool).collect();
    pools.retain(|pool| pool.clients + pool.servers > 0);
    pools.sort_by_key(|pool| std::cmp::Reverse(pool.clients));
    pools
}

fn pool(row: &Row) -> Pool {
    let mut pool = Pool::default();
    pool.database = row.text("database").to_owned();
    pool.user = row.text("user").to_owned();
    pool.waiting = row.number("cl_waiting");
    pool.clients = row.number("cl_active") + pool.waiting;
    pool.wait_seconds = row.number("maxwait");
    pool.busy_servers = row.number("sv_active");
    pool.servers = established_servers(row);
    pool
}

pub(crate) fn add_metrics(page: &mut Page, port: Port, health: &Health) {
    let prefix = match port {
        Port::ReadWrite => "",
        Port::ReadOnly => "read_only_",
    };
    page.flag(
        &format!("{prefix}pooler_running"),
        "1 if the proxy's PgBouncer accepts clients",
        health.is_running,
    );
    page.flag(&format!("{prefix}pooler_paused"), "1 if it is paused for a planned change", health.is_paused);
    let help = "1 if it does not start or reload, or the leader does not answer it; see the proxy's log";
    page.flag(&format!("{prefix}pooler_failing"), help, health.problem.is_some() || health.is_ignored);
    for PoolMetric { name, help, value } in POOL_METRICS {
        page.begin(&format!("{prefix}{name}"), help);
        for pool in &health.pools {
            page.sample(&[("database", &pool.database), ("user", &pool.user)], value(pool));
        }
    }
}
