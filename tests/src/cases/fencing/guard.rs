//! Cases for fencing. `cargo lab fence` covers large instances.

use anyhow::{Result, ensure};
use serde_json::json;

use crate::cases::harness::{Case, Cluster, Signal, TIMEOUT, Target, wait_until};

pub(crate) const CASES: &[Case] = &[
    Case::full("guard-overload", overload),
    Case::full("guard-stopped", stopped),
    Case::full("guard-logs-fencing", logs_fencing),
    Case::full("guard-after-agent-exit", after_agent_exit),
];

/// A server that an operator starts survives a clean stop of the agent. After a crash of the agent it is killed, and all three
/// logs say so.
fn after_agent_exit(cluster: &Cluster) -> Result<()> {
    let [node] = cluster.start()?;
    node.stop()?;
    ensure!(node.processes()?.guard.is_none(), "the guard has outlived its agent");
    node.sh("pg_ctl -w -l manual.log start; sleep 6; pg_ctl -w stop")?;

    node.start()?;
    node.wait_ok("/primary")?;
    node.supervise(false)?;
    node.signal(&[Target::Agent], Signal::Kill)?;
    // The kill may come before the start has finished.
    node.sh("pg_ctl -w -m immediate stop; pg_ctl -w -l manual.log start || :")?;
    let text = "guard: fencing: the leader lease was not renewed in time";
    wait_until(text, TIMEOUT, || Ok(node.postgres_log().contains(text)))?;
    ensure!(!node.try_run(&["pg_isready", "--timeout=1"])?.success, "PostgreSQL still answers");
    node.sh(&format!("grep \"{text}.* at $(date -u +%Y-%m-)\" data.run/guard.log"))?;
    node.start()?;
    node.wait_log(text)
}

/// The guard records that it fenced a primary whose agent had frozen.
fn logs_fencing(cluster: &Cluster) -> Result<()> {
    let [node] = cluster.start()?;
    let log = node.home().join("data.run/guard.log");
    node.signal(&[Target::Agent], Signal::Stop)?;
    let text = "fencing: the leader lease was not renewed in time";
    wait_until(text, TIMEOUT, || Ok(std::fs::read_to_string(&log)?.contains(text)))?;
    ensure!(!node.try_run(&["pg_isready", "--timeout=1"])?.success, "PostgreSQL still answers");
    Ok(())
}

/// A primary that the guard suspended early because of overload resumes when the lease is renewed.
fn overload(cluster: &Cluster) -> Result<()> {
    cluster.dcs(json!({ "ttl": 20 }));
    let [node] = cluster.nodes();
    // Fake the load average in the host's private /proc, because real overload would make the timing
    // unpredictable.
    node.sh("echo '0.00 0.00 0.00 999999/999999 1' > loadavg")?;
    let init = std::fs::read_to_string(node.home().with_file_name("init.pid"))?;
    let mut mount = std::process::Command::new("nsenter");
    mount.args(["--target", &init, "--mount", "--pid", "mount", "--bind"]);
    ensure!(mount.arg(node.home().join("loadavg")).arg("/proc/loadavg").status()?.success());
    cluster.start::<1>()?;
    let started = node.sql("SELECT pg_postmaster_start_time()")?;
    let log = node.home().join("data.run/guard.log");
    let logs = |text| wait_until(text, TIMEOUT, || Ok(std::fs::read_to_string(&log)?.contains(text)));
    node.signal(&[Target::Agent], Signal::Stop)?;
    logs("suspending PostgreSQL")?;
    ensure!(!node.try_run(&["pg_isready", "--timeout=1"])?.success, "PostgreSQL still answers");
    node.signal(&[Target::Agent], Signal::Continue)?;
    logs("resuming PostgreSQL")?;
    ensure!(node.sql_in("postgres", &["CREATE TABLE t ()", "SELECT pg_postmaster_start_time()"])? == started);
    Ok(())
}

/// A guard stopped with SIGSTOP enforces no deadline, so the agent must replace it instead of treating it as
/// busy.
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
