//! pgbench on one of the lab's hosts.

use anyhow::{Context, Result, ensure};

use super::node::TIMEOUT;
use crate::lab::shell::{Job, Shell};

/// Counts the transactions, each of which inserts one row into this table.
pub(crate) const ROWS: &str = "SELECT count(*) FROM pgbench_history";

/// Creates pgbench's tables in the database of `conninfo`, from the host of `shell`.
pub(crate) fn create_tables(shell: &Shell, conninfo: &str, scale: u32) -> Result<()> {
    let job = shell.spawn(&["pgbench", "-iq", "-I", "dtGvp", "-s", &scale.to_string(), conninfo])?;
    job.wait(3_600)?.checked().context("pgbench -i").map(drop)
}

/// A running pgbench.
pub(crate) struct Pgbench {
    shell: Shell,
    pid_file: String,
    job: Job,
}

impl Pgbench {
    /// Starts the default script on the host of `shell`. It runs for an hour.
    pub(crate) fn start(shell: &Shell, conninfo: &str, options: &str) -> Result<Pgbench> {
        let pid_file = format!("pgbench{}.pid", options.replace(' ', ""));
        let script = format!("echo $$ > {pid_file}; exec pgbench -n -T 3600 {options} \"$0\"");
        let job = shell.spawn(&["sh", "-c", &script, conninfo])?;
        Ok(Pgbench { shell: shell.clone(), pid_file, job })
    }

    /// Fails if a client has had an error.
    pub(crate) fn check(&mut self) -> Result<()> {
        let text = self.job.text();
        ensure!(self.job.is_running() && !text.contains("error"), "pgbench failed: {text}");
        Ok(())
    }

    /// Ends the run, and returns the number of transactions. Fails if one of them has failed.
    pub(crate) fn finish(mut self) -> Result<u64> {
        self.check()?;
        // pgbench's own timer ends a run with this signal.
        self.shell.sh(&format!("kill -ALRM $(cat {})", self.pid_file))?;
        let report = self.job.wait(TIMEOUT)?.checked().context("pgbench failed")?;
        ensure!(!report.contains("aborted"), "{report}");
        transactions(&report)
    }

    /// Waits until pgbench has lost its server, and returns the number of acknowledged transactions.
    pub(crate) fn wait_for_failure(self) -> Result<u64> {
        transactions(&self.job.wait(TIMEOUT)?.text)
    }
}

fn transactions(report: &str) -> Result<u64> {
    let count =
        report.lines().find_map(|line| line.strip_prefix("number of transactions actually processed: "));
    Ok(count.with_context(|| format!("no result from pgbench: {report}"))?.parse()?)
}
