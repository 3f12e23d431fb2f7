//! pgbench on the client host, with sessions that must last through a migration.

use anyhow::{Context, Result, ensure};

use crate::cases::harness::{Cluster, Job, Node, Shell, TIMEOUT, wait_until};

/// Each transaction inserts one row into this table.
pub(crate) const ROWS: &str = "SELECT count(*) FROM pgbench_history";

/// A running pgbench.
pub(super) struct Load {
    client: Shell,
    job: Job,
    /// The rows that existed at the start.
    before: u64,
}

/// Runs a query over TCP, which every `pg_hba.conf` of these cases allows.
pub(super) fn query(node: &Node, sql: &str) -> Result<String> {
    node.sql_in(&format!("host={} dbname=postgres", node.host.address()), &[sql])
}

/// Creates pgbench's tables.
pub(crate) fn create_tables(cluster: &Cluster, primary: &Node) -> Result<()> {
    cluster
        .client()
        .run(&["pgbench", "-iq", "-I", "dtGp", "-h", &primary.host.address().to_string()])
        .map(drop)
}

impl Load {
    /// Starts pgbench and waits for its first commit.
    pub(super) fn start(cluster: &Cluster, primary: &Node) -> Result<Load> {
        let (client, before) = (cluster.client(), query(primary, ROWS)?.parse()?);
        let script = format!(
            "echo $$ > pgbench.pid; exec pgbench -n -c 2 -R 20 -T 3600 -h {}",
            primary.host.address()
        );
        let job = client.spawn(&["sh", "-c", &script])?;
        wait_for_commits(primary)?;
        Ok(Load { client, job, before })
    }

    /// Ends the run, and fails if a transaction has failed or a session was lost. Returns the number of rows.
    pub(super) fn finish(self, primary: &Node) -> Result<u64> {
        wait_for_commits(primary)?;
        // pgbench's own timer ends a run with this signal.
        self.client.sh("kill -ALRM $(cat pgbench.pid)")?;
        let report = self.job.wait(TIMEOUT)?.checked().context("pgbench failed")?;
        ensure!(!report.contains("aborted"), "{report}");
        let rows = self.before + processed(&report)?;
        ensure!(query(primary, ROWS)? == rows.to_string(), "the table does not have {rows} rows: {report}");
        Ok(rows)
    }

    /// Waits until pgbench has lost its server. Returns the number of rows whose commit was acknowledged.
    pub(super) fn acknowledged(self) -> Result<u64> {
        Ok(self.before + processed(&self.job.wait(TIMEOUT)?.text)?)
    }
}

fn wait_for_commits(primary: &Node) -> Result<()> {
    let before = query(primary, ROWS)?;
    wait_until("pgbench commits", TIMEOUT, || Ok(query(primary, ROWS)? != before))
}

fn processed(report: &str) -> Result<u64> {
    let count =
        report.lines().find_map(|line| line.strip_prefix("number of transactions actually processed: "));
    Ok(count.with_context(|| format!("no result from pgbench: {report}"))?.parse()?)
}
