//! Cases for fencing. `cargo lab fence` covers large instances.

use anyhow::{Result, ensure};
use serde_json::json;

use super::harness::{Case, Cluster, Signal, TIMEOUT, Target, wait_until};

pub const CASES: &[Case] = &[Case::full("guard-overload", overload), Case::full("guard-stopped", stopped)];

/// A primary that was suspended ahead of its deadline continues when the lease is renewed.
fn overload(cluster: &Cluster) -> Result<()> {
    cluster.dcs(json!({ "ttl": 20 }));
    let [node] = cluster.nodes();
    // With one CPU, the same load is an overload on any machine.
    let pinned = "exec taskset -c $(taskset -pc $$ | grep -o '[0-9]*$')";
    let _agent =
        node.spawn(&["sh", "-c", &format!("{pinned} {} agent {}", node.program(), node.config_file())])?;
    node.wait_ok("/primary")?;
    let started = node.sql("SELECT pg_postmaster_start_time()")?;
    // In a session of their own and at idle priority, they count as runnable but take little from others.
    let spin = "for i in $(seq 600); do (flock -s gate true; exec chrt -i 0 yes >/dev/null) 9>&- & done";
    let script = format!("{pinned} setsid sh -c 'exec 9>gate; flock 9; {spin}; echo ready; exec 9>&-; wait'");
    let load = node.spawn(&["sh", "-c", &script])?;
    wait_until("the load has started", TIMEOUT, || Ok(load.text() == "ready"))?;
    let log = node.home().join("data.run/guard.log");
    let logs = |text| wait_until(text, TIMEOUT, || Ok(std::fs::read_to_string(&log)?.contains(text)));
    node.signal(&[Target::Agent], Signal::Stop)?;
    logs("PostgreSQL is suspended")?;
    node.signal(&[Target::Agent], Signal::Continue)?;
    logs("PostgreSQL continues")?;
    ensure!(node.sql_in("postgres", &["CREATE TABLE t ()", "SELECT pg_postmaster_start_time()"])? == started);
    Ok(())
}

/// A stopped guard enforces no deadline, so it must not pass for a busy one.
fn stopped(cluster: &Cluster) -> Result<()> {
    let [node] = cluster.start()?;
    let before = node.processes()?;
    node.signal(&[Target::Guard], Signal::Stop)?;
    wait_until("guard and PostgreSQL are replaced", TIMEOUT, || {
        let now = node.processes()?;
        Ok(now.guard != before.guard && now.postmaster != before.postmaster)
    })?;
    node.wait_sql("SELECT pg_is_in_recovery()", "f")
}
