//! The clients' role and pgbench, and the state of health in which the benchmarks start.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use tokio_postgres::{Client, Config, NoTls};

use crate::cluster::Cluster;
use crate::lab::shell::{Job, retry};
use crate::network::{Host, NODES};

/// The role of all benchmark clients. It is no superuser, because Primacy admits those earlier than applications.
pub(super) const ROLE: &str = "bench";

/// Seconds within which a cluster must become healthy, which can include a re-clone.
pub(super) const RECOVERY_TIMEOUT: u64 = 300;

/// Waits for the bootstrap, and creates the clients' role.
pub(crate) fn create_role(cluster: &Cluster) -> Result<()> {
    let statement = format!("CREATE ROLE {ROLE} LOGIN; GRANT ALL ON SCHEMA public TO {ROLE}");
    cluster.node(wait_caught_up(cluster)?).query(&statement).map(drop)
}

/// Creates pgbench's tables.
pub(crate) fn create_tables(cluster: &Cluster, scale: u32) -> Result<()> {
    let conninfo = format!("host={} user={ROLE} dbname=postgres", wait_caught_up(cluster)?.address());
    crate::cluster::pgbench::create_tables(&cluster.client(), &conninfo, scale)
}

/// Starts pgbench on the client host, against `host`.
pub(super) fn pgbench(cluster: &Cluster, host: Host, arguments: &str) -> Result<Job> {
    pgbench_with(cluster, host, "prefer", arguments)
}

/// Like [`pgbench`], with libpq's `sslmode`.
pub(crate) fn pgbench_with(cluster: &Cluster, host: Host, sslmode: &str, arguments: &str) -> Result<Job> {
    // In its own session, pgbench does not take the CPU share of the measuring threads. A login can take long under overload.
    let command = format!(
        "setsid env PGCONNECT_TIMEOUT=0 PGSSLMODE={sslmode} pgbench -n -h {} -U {ROLE} {arguments} postgres",
        host.address()
    );
    cluster.client().spawn(&command.split(' ').collect::<Vec<_>>())
}

/// Returns the primary if both standbys stream from it and are in the quorum, for PostgreSQL and for the agents.
pub(super) fn quorum_primary(cluster: &Cluster) -> Result<Host> {
    let is_ok = |host, path| cluster.node(host).is_ok_for_client(path, Duration::from_secs(5));
    let primaries: Vec<Host> = NODES.into_iter().filter(|host| is_ok(*host, "/primary")).collect();
    let [primary] = primaries[..] else { bail!("{} members report the primary role", primaries.len()) };
    let streaming = "SELECT 1 FROM pg_stat_replication WHERE state = 'streaming' AND sync_state = 'quorum'";
    let count = cluster.node(primary).query(streaming)?.len();
    ensure!(count == NODES.len() - 1, "{count} quorum standbys stream from {primary}");
    for standby in primary.others() {
        ensure!(is_ok(standby, "/quorum"), "{standby} does not report that it is in the quorum");
    }
    Ok(primary)
}

/// Waits for a [`quorum_primary`] whose standbys have replayed all WAL, and returns it.
pub(crate) fn wait_caught_up(cluster: &Cluster) -> Result<Host> {
    retry("a healthy cluster", RECOVERY_TIMEOUT, || {
        let primary = quorum_primary(cluster)?;
        let behind = "SELECT application_name FROM pg_stat_replication \
                      WHERE coalesce(pg_current_wal_lsn() - replay_lsn > 65536, true)";
        let behind = cluster.node(primary).query(behind)?;
        ensure!(behind.is_empty(), "still replaying: {}", behind.join(", "));
        Ok(primary)
    })
}

/// Opens a session, which ends with the client or with the runtime.
pub(super) async fn connect(host: Host, user: &str) -> Result<Client, tokio_postgres::Error> {
    let mut config = Config::new();
    config.host(host.address()).user(user).dbname("postgres").application_name("lab");
    let (client, connection) = config.connect(NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}
