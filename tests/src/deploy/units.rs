//! The behaviour of the packaged systemd units and of the package's removal.

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::cluster::{Cluster, MAIN, Processes, SECOND, SECOND_PORTS};
use super::hosts::{Host, Hosts, TIMEOUT, in_parallel};
use super::{quick_start, workload};
use crate::lab::shell::{wait_for, wait_until};

pub(super) fn guard_has_cgroup(hosts: &Hosts) -> Result<String> {
    Ok(hosts.each(|host| postgres_cgroup(&MAIN, host))?.swap_remove(0))
}

/// The cgroup that the guard has made for PostgreSQL below the unit's.
fn postgres_cgroup(cluster: &Cluster, host: &Host) -> Result<String> {
    let status = cluster.status(host)?;
    ensure!(status["guard"].is_null(), "the guard on {} is {}", host.name, status["guard"]);
    let postmaster = cluster.processes(host)?.postmaster;
    let cgroup = host.sh(&format!("sed -n 's/^0:://p' /proc/{postmaster}/cgroup"))?;
    let expected = format!("/{}.service/postgres-", cluster.unit);
    ensure!(cgroup.contains(&expected), "PostgreSQL on {} is in {cgroup}", host.name);
    Ok(cgroup)
}

pub(super) fn doctor(hosts: &Hosts) -> Result<String> {
    let mut warnings = std::collections::BTreeSet::new();
    for host in &hosts.all {
        // Warnings are only reported, because they depend on the speed and the free space of the machine.
        let report: Value = serde_json::from_str(&host.sh("primacy doctor -o json || :")?)?;
        for check in report["checks"].as_array().with_context(|| format!("no checks in {report}"))? {
            ensure!(
                check["status"] != "critical" && check["status"] != "unknown",
                "on {}: {check}",
                host.name
            );
            ensure!(
                check["id"] != "postgres.commit_library" || check["status"] == "ok",
                "on {}: {check}",
                host.name
            );
            if check["status"] == "warning" {
                warnings.insert(check["id"].to_string());
            }
        }
    }
    Ok(format!("warnings: [{}]", Vec::from_iter(warnings).join(", ")))
}

pub(super) fn etcd_outlives_agent(hosts: &Hosts) -> Result<String> {
    let primary = MAIN.wait_streaming(hosts)?;
    let standby = hosts.all.iter().find(|host| host.name != primary.name).context("no standby")?;
    let before = MAIN.processes(standby)?;
    standby.sh("systemctl reload primacy; systemctl kill --kill-whom=main --signal=KILL primacy")?;
    let after = wait_for("systemd restarts the agent", TIMEOUT, || {
        standby.sh("systemctl is-active primacy")?;
        Ok(Some(MAIN.processes(standby)?).filter(|now| now.agent != before.agent))
    })?;
    MAIN.wait_streaming(hosts)?;
    let after = Processes { agent: after.agent, ..MAIN.processes(standby)? };
    ensure!(after == Processes { agent: after.agent, ..before }, "{before:?} became {after:?} in a crash");

    standby.sh("systemctl restart primacy")?;
    MAIN.wait_streaming(hosts)?;
    ensure!(MAIN.processes(standby)?.etcd == before.etcd, "restarting the unit restarted etcd");
    postgres_cgroup(&MAIN, standby)?;

    standby.sh("systemctl restart primacy-etcd")?;
    wait_until("the agent starts etcd again", TIMEOUT, || Ok(MAIN.processes(standby)?.etcd != before.etcd))?;
    MAIN.wait_streaming(hosts)?;
    Ok("through SIGKILL and a restart of the unit; restarting primacy-etcd replaces it".to_owned())
}

pub(super) fn second_cluster(hosts: &Hosts) -> Result<String> {
    let before = hosts.each(|host| MAIN.processes(host))?;
    let ([first, others @ ..], Cluster { scope, config, .. }) = (&hosts.all, SECOND);
    let output =
        first.sh_as_user(&format!("sudo primacy init --scope {scope} -c {config} {SECOND_PORTS}"))?;
    let join = quick_start::join_line(&output)?;
    let join = if join.contains(config) { join } else { format!("{join} -c {config}") };
    in_parallel(others, |host| host.sh_as_user(&join))?;
    SECOND.wait_streaming(hosts)?;
    hosts.each(|host| host.sh(&format!("systemctl is-enabled {}", SECOND.unit)))?;
    ensure!(
        hosts.each(|host| MAIN.processes(host))? == before,
        "a process of the first cluster was restarted"
    );
    Ok(hosts.each(|host| postgres_cgroup(&SECOND, host))?.swap_remove(0))
}

/// Purges the package on all hosts, installs it again, and finds the same rows.
pub(super) fn purge(hosts: &Hosts) -> Result<String> {
    let rows = workload::keeps_rows_through(hosts, || {
        hosts.each(|host| {
            host.sh("apt-get purge primacy; test ! -e /usr/bin/primacy")?;
            wait_until(&format!("no process of the user postgres remains on {}", host.name), TIMEOUT, || {
                let left = host.sh("pgrep --list-full --uid postgres || :")?;
                ensure!(left.is_empty(), "{left}");
                Ok(true)
            })
        })?;
        hosts.each(|host| {
            host.sh("apt-get install ./primacy_*.deb")?;
            super::inspect::check_idle(host)?;
            host.sh(&format!("systemctl enable --now {} {}", MAIN.unit, SECOND.unit))
        })?;
        SECOND.wait_streaming(hosts)?;
        MAIN.wait_streaming(hosts).map(drop)
    })?;
    Ok(format!(
        "both clusters stopped, and came back after a reinstallation with all {rows} acknowledged rows"
    ))
}
