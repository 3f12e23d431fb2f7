//! pgbench on the client host, with sessions that must last through a migration.

use crate::cluster::pgbench::{self, Pgbench, ROWS};
use anyhow::{Result, ensure};

use crate::cases::harness::{Cluster, Node, TIMEOUT, wait_until};

/// A running pgbench.
pub(super) struct Load {
    pgbench: Pgbench,
    /// The rows that existed at the start.
    before: u64,
}

/// Runs a query over TCP, which every `pg_hba.conf` of these cases allows.
pub(super) fn query(node: &Node, sql: &str) -> Result<String> {
    node.sql_in(&format!("host={} dbname=postgres", node.host.address()), &[sql])
}

/// Creates pgbench's tables.
pub(crate) fn create_tables(cluster: &Cluster, primary: &Node) -> Result<()> {
    pgbench::create_tables(&cluster.client(), &format!("host={}", primary.host.address()), 1)
}

impl Load {
    /// Starts pgbench and waits for its first commit.
    pub(super) fn start(cluster: &Cluster, primary: &Node) -> Result<Load> {
        let before = query(primary, ROWS)?.parse()?;
        let conninfo = format!("host={}", primary.host.address());
        let pgbench = Pgbench::start(&cluster.client(), &conninfo, "-c 2 -R 20")?;
        wait_for_commits(primary)?;
        Ok(Load { pgbench, before })
    }

    /// Ends the run, and fails if a transaction has failed or a session was lost. Returns the number of rows.
    pub(super) fn finish(self, primary: &Node) -> Result<u64> {
        wait_for_commits(primary)?;
        let rows = self.before + self.pgbench.finish()?;
        ensure!(query(primary, ROWS)? == rows.to_string(), "the table does not have {rows} rows");
        Ok(rows)
    }

    /// Waits until pgbench has lost its server. Returns the number of rows whose commit was acknowledged.
    pub(super) fn acknowledged(self) -> Result<u64> {
        Ok(self.before + self.pgbench.wait_for_failure()?)
    }
}

fn wait_for_commits(primary: &Node) -> Result<()> {
    let before = query(primary, ROWS)?;
    wait_until("pgbench commits", TIMEOUT, || Ok(query(primary, ROWS)? != before))
}
