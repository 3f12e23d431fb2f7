//! Hosts that fail or reboot come back by themselves, with every acknowledged row.

use anyhow::{Context, Result, ensure};

use super::cluster::MAIN;
use super::hosts::{Host, Hosts};
use super::{units, workload};

pub(super) fn host_loss(hosts: &Hosts) -> Result<String> {
    let lost = MAIN.wait_streaming(hosts)?;
    let others: Vec<&Host> = hosts.all.iter().filter(|host| host.name != lost.name).collect();
    let rows = workload::keeps_rows_through(hosts, || {
        lost.power_off()?;
        MAIN.wait_streaming_among(&others).map(drop)
    })?;
    lost.boot()?;
    let primary = MAIN.wait_streaming(hosts)?;
    Ok(format!("{} took over with all {rows} acknowledged rows, and {} rejoined", primary.name, lost.name))
}

pub(super) fn reboot(hosts: &Hosts) -> Result<String> {
    let rows = restart_all(hosts, Host::shut_down)?;
    hosts.each(check_shutdown_order)?;
    Ok(format!("agent, etcd and network stopped in that order; all {rows} acknowledged rows are kept"))
}

pub(super) fn power_failure(hosts: &Hosts) -> Result<String> {
    restart_all(hosts, Host::power_off).map(|rows| format!("all {rows} acknowledged rows are kept"))
}

fn restart_all(hosts: &Hosts, stop: fn(&Host) -> Result<()>) -> Result<usize> {
    let rows = workload::keeps_rows_through(hosts, || {
        hosts.each(stop)?;
        hosts.each(Host::boot)?;
        MAIN.wait_streaming(hosts).map(drop)
    })?;
    units::guard_has_cgroup(hosts)?;
    Ok(rows)
}

/// Reads the order of the last shutdown from the journal.
fn check_shutdown_order(host: &Host) -> Result<()> {
    let journal = host.sh("journalctl --boot=-1 --output=cat _PID=1")?;
    let position = |text: &str| journal.rfind(text).with_context(|| format!("no {text:?} on {}", host.name));
    let steps = [
        "primacy.service: Deactivated successfully",
        "Stopping primacy-etcd.service",
        "primacy-etcd.service: Deactivated successfully",
        "Stopped target network-online.target",
    ];
    let positions = steps.into_iter().map(position).collect::<Result<Vec<_>>>()?;
    ensure!(positions.is_sorted(), "{} did not shut down in the order {steps:?}:\n{journal}", host.name);
    Ok(())
}
