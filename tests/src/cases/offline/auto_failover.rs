//! Adopts a real pg_auto_failover pair. Debian 12 has the extension for PostgreSQL 15 only, so the case always uses that.

use anyhow::{Result, ensure};

use super::generated;
use crate::cases::harness::{Cluster, Job, Shell, TIMEOUT, wait_until};
use crate::network::{CLIENT, Host};
use crate::system::packages::{self, Requirement};

const BIN_DIR: &str = "/usr/lib/postgresql/15/bin";

const PACKAGES: &[Requirement] = &[
    Requirement { package: "pg-auto-failover-cli", program: "pg_autoctl" },
    Requirement { package: "postgresql-15-auto-failover", program: "pg_autoctl" },
];

/// Follows the manual: generate the configurations, stop everything, adopt. Then the primary's host fails.
pub(crate) fn adopt_pair(cluster: &Cluster) -> Result<()> {
    packages::install_for(PACKAGES)?;
    let ([a, b], monitor) = (cluster.nodes(), cluster.client());
    let monitor_job = create(&monitor, CLIENT, "monitor")?;
    wait_until("the monitor is up", TIMEOUT, || Ok(states(&monitor)?.is_empty()))?;
    let node = format!("postgres --monitor postgres://autoctl_node@{}/pg_auto_failover", CLIENT.address());
    let first = create(&a, a.host, &node)?;
    wait_until("a primary", TIMEOUT, || Ok(states(&monitor)? == "single"))?;
    let second = create(&b, b.host, &node)?;
    wait_until("a healthy pair", TIMEOUT, || Ok(states(&monitor)? == "primary secondary"))?;
    a.sql("CREATE TABLE t AS SELECT 1; ALTER ROLE postgres PASSWORD 'secret'")?;
    a.sql("ALTER ROLE pgautofailover_replicator PASSWORD 'secret'")?;
    for node in [&a, &b] {
        node.run(&[&node.program(), "generate-config", "--scope", "lab", "generated.yml"])?;
        generated::install(node, "secret")?;
        let report = node.cli(&["adopt", "--dry-run"])?.checked()?;
        ensure!(report.contains("pg_auto_failover's replication slot"), "{report}");
    }

    for (shell, job) in [(&monitor, monitor_job), (&*a, first), (&*b, second)] {
        shell.sh(&format!("{} stop", pg_autoctl()))?;
        job.wait(TIMEOUT)?;
    }
    for node in [&a, &b] {
        node.cli(&["adopt", "--accept-loss"])?.checked()?;
        node.start()?;
    }
    cluster.wait_healthy()?;
    a.sql("DROP ROLE pgautofailover_monitor")?;
    for node in [&a, &b] {
        node.wait_sql("SELECT count(*) FROM pg_replication_slots WHERE slot_name LIKE 'pgauto%'", "0")?;
    }
    cluster.wait_electable(&[&b])?;
    a.sql("INSERT INTO t VALUES (2)")?;
    a.crash()?;
    b.wait_ok("/primary")?;
    b.sql("INSERT INTO t VALUES (3)")?;
    a.start()?;
    cluster.wait_healthy()?;
    a.wait_sql("SELECT count(*) FROM t", "3")
}

/// The command, with its state in the host's own directory.
fn pg_autoctl() -> String {
    format!("XDG_RUNTIME_DIR=$HOME PATH={BIN_DIR}:$PATH PG_REGRESS_SOCK_DIR=$PGHOST pg_autoctl")
}

fn create(shell: &Shell, host: Host, kind: &str) -> Result<Job> {
    let options = format!("--hostname {} --pgport 5432 --auth trust --ssl-self-signed --run", host.address());
    shell.spawn(&["sh", "-c", &format!("{} create {kind} {options}", pg_autoctl())])
}

/// The states of the nodes according to the monitor.
fn states(monitor: &Shell) -> Result<String> {
    let query = "SELECT string_agg(reportedstate::text, ' ' ORDER BY nodeid) FROM pgautofailover.node";
    monitor.sql_in("pg_auto_failover", &[query])
}
