//! A package upgrade replaces the agent and the guard, and disturbs nothing else.

use std::fs::{self, File};
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};

use super::cluster::{MAIN, Processes};
use super::hosts::{Host, Hosts, TIMEOUT};
use super::{units, workload};
use crate::lab::shell::wait_until;
use crate::system::command::{ChildGuard, capture};

pub(super) fn under_pgbench(hosts: &Hosts) -> Result<String> {
    workload::prepare(hosts)?;
    let mut initialize = workload::client(hosts, "pgbench")?;
    initialize.args(["--initialize", "--quiet"]);
    capture(initialize)?;

    let report = hosts.directory.join("pgbench.log");
    let (output, mut pgbench) = (File::create(&report)?, workload::client(hosts, "pgbench")?);
    pgbench.args(["--client=2", "--rate=20", "--time=3600", "--no-vacuum"]);
    let mut pgbench =
        ChildGuard(pgbench.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output).spawn()?);
    wait_for_transactions(hosts)?;
    without_disturbance(hosts, || {
        let install = |host: &Host| host.sh("apt-get install ./upgrade/primacy_*.deb").map(drop);
        hosts.all.iter().try_for_each(install)?;
        // Outlasting the lease shows that the new agents renew it.
        wait_for_transactions(hosts)
    })
    .with_context(|| format!("pgbench: {}", fs::read_to_string(&report).unwrap_or_default()))?;

    // pgbench takes SIGALRM for the end of its run time, and prints its summary.
    kill_process(Pid::from_child(&pgbench.0), Signal::ALARM)?;
    let (status, report) = (pgbench.0.wait()?, fs::read_to_string(&report)?);
    ensure!(status.success() && !report.contains("abort"), "pgbench failed ({status}): {report}");
    let processed =
        report.lines().find_map(|line| line.strip_prefix("number of transactions actually processed: "));
    let processed = processed.with_context(|| format!("pgbench printed no summary: {report}"))?;
    // PostgreSQL 14's pgbench does not count failures, but aborts at the first.
    let failures = report.lines().find_map(|line| line.strip_prefix("number of failed transactions: "));
    ensure!(failures.is_none_or(|count| count.starts_with("0 ")), "{report}");
    Ok(format!(
        "{processed} transactions and no failure; no role change; PostgreSQL and etcd were not restarted"
    ))
}

/// Waits for 160 further transactions, which take about 8 s.
fn wait_for_transactions(hosts: &Hosts) -> Result<()> {
    let count =
        || anyhow::Ok(workload::query(hosts, "SELECT count(*) FROM pgbench_history")?.parse::<u64>()?);
    let goal = count()? + 160;
    wait_until("pgbench commits", TIMEOUT, || Ok(count()? >= goal))
}

/// Runs `upgrade`, and checks that it moved each agent and guard to a new executable and changed nothing else.
pub(super) fn without_disturbance(hosts: &Hosts, upgrade: impl FnOnce() -> Result<()>) -> Result<()> {
    let observe = |host: &Host| {
        let status = MAIN.status(host)?;
        // systemd gives each start of a unit a new invocation ID.
        let invocation = host.sh("systemctl show --property=InvocationID --value primacy")?;
        let Processes { postmaster, etcd, .. } = MAIN.processes(host)?;
        Ok(format!(
            "{} on timeline {}, postmaster {postmaster}, etcd {etcd}, invocation {invocation}",
            status["role"], status["timeline"]
        ))
    };
    MAIN.wait_streaming(hosts)?;
    let (before, old) = (hosts.each(observe)?, hosts.all[0].sh("sha256sum < /usr/bin/primacy")?);
    upgrade()?;
    let after = hosts.each(observe)?;
    ensure!(before == after, "before the upgrade: {before:#?}\nafter it: {after:#?}");
    hosts.each(|host| {
        let new = host.sh("sha256sum < /usr/bin/primacy")?;
        ensure!(new != old, "the upgrade did not change the executable on {}", host.name);
        let Processes { agent, guard, .. } = MAIN.processes(host)?;
        for (name, pid) in [("agent", agent), ("guard", guard)] {
            let running = host.sh(&format!("sha256sum < /proc/{pid}/exe"))?;
            ensure!(running == new, "the {name} on {} still runs the previous executable", host.name);
        }
        Ok(())
    })?;
    units::guard_has_cgroup(hosts).map(drop)
}
