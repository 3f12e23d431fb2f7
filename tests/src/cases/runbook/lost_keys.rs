//! "etcd lost its data" in runbook.md.

use anyhow::{Result, ensure};

use super::data_directory::wait_status;
use super::hosts::start;
use super::lost_quorum::{lead, wait_keeping_commits, wait_replicated};
use crate::cases::harness::{Cluster, Signal, TIMEOUT, Target, wait_until};
use crate::cluster::deployment::{self, Deployment, refused};
use crate::cluster::ledger::Rows;
use crate::network::CLIENT;

const REBUILD: &[&str] = &["rebuild-store", "--accept-loss"];

/// The operator leaves an agent running, and then rebuilds from the member that is behind.
pub(super) fn wrong_host(cluster: &Cluster) -> Result<()> {
    let (site, [a, b, c]) = start(cluster)?;
    wait_replicated(&site, &c)?;
    c.stop()?;
    refused(c.cli(REBUILD)?, "nothing to rebuild")?;
    site.ledger.write(&a)?;

    println!("  an agent that etcd does not know is still running");
    b.signal(&[Target::Agent], Signal::Stop)?;
    deployment::etcdctl(&a, &["del", "--prefix", "/service/main/"])?.checked()?;
    a.wait_log("etcd was wiped")?;
    a.stop()?;
    refused(c.cli(REBUILD)?, "the agent of h2 is running")?;
    c.sh("rm data.run/member-addresses.json")?;
    deployment::etcdctl(&a, &["del", "--prefix", "/service/main/"])?.checked()?;
    refused(c.cli(REBUILD)?, "--hosts")?;
    let hosts = [&a, &b, &c].map(|node| node.host.address()).join(",");
    let with_hosts = [REBUILD, &["--hosts", &hosts]].concat();
    refused(c.cli(&with_hosts)?, "is running")?;
    b.thaw();
    b.stop()?;

    println!(
        "  the members that are ahead keep their commits, and a second rebuild makes one of them the primary"
    );
    c.cli(&with_hosts)?.checked()?;
    refused(c.cli(&with_hosts)?, "nothing to rebuild")?;
    lead(&c)?;
    let given_up = site.ledger.write(&c)?;
    for node in [&a, &b] {
        node.start()?;
        wait_keeping_commits(node)?;
    }
    a.stop()?;
    refused(a.cli(REBUILD)?, "is running")?;
    b.stop()?;
    c.stop()?;
    let report = a.cli(REBUILD)?.checked()?;
    ensure!(report.contains("h3: agent stopped, PostgreSQL stopped"), "{report}");
    lead(&a)?;
    b.start()?;
    c.start()?;
    wait_keeping_commits(&c)?;
    c.cli(&["reinit", "--accept-loss"])?.checked()?;
    site.check(&[&a, &b, &c], &given_up)
}

fn address() -> String {
    format!("{}:2479", CLIENT.address())
}

/// Runs an external etcd until the result is dropped.
fn serve(cluster: &Cluster) -> Result<impl Sized> {
    let (host, address) = (cluster.client(), address());
    let command = format!(
        "exec etcd --data-dir external --listen-peer-urls http://127.0.0.1:2480 --listen-client-urls http://{address} \
         --advertise-client-urls http://{address}"
    );
    let etcd = host.spawn(&["sh", "-c", &command])?;
    let get = format!("ETCDCTL_ENDPOINTS={address} etcdctl get /");
    wait_until("etcd is up", TIMEOUT, || host.sh(&get).map(|_| true)).map(|()| etcd)
}

fn restore(cluster: &Cluster, etcd: impl Sized, backup: &str) -> Result<impl Sized> {
    drop(etcd);
    cluster.client().sh(&format!("rm -r external; etcdctl snapshot restore {backup} --data-dir external"))?;
    serve(cluster)
}

/// A backup of the current timeline lists a standby that has been down since. It is elected before the primary returns.
pub(crate) fn outdated_standby(cluster: &Cluster) -> Result<()> {
    let etcd = serve(cluster)?;
    let (site, [a, b]) = Deployment::start_with_etcd(cluster, Some(&address()))?;
    wait_replicated(&site, &b)?;
    // The standby must not see anything that the backup lacks.
    b.signal(&[Target::Agent], Signal::Stop)?;
    a.cli(&["etcd", "snapshot", "nightly.db"])?.checked()?;
    b.crash()?;
    site.ledger.write(&a)?;
    a.crash()?;
    let backup = a.home().join("nightly.db").display().to_string();
    let _etcd = restore(cluster, etcd, &backup)?;
    lead(&b)?;
    let given_up = site.ledger.write(&b)?;
    a.start()?;
    wait_keeping_commits(&a)?;

    println!("  a rebuild on the former primary brings its commits back");
    a.stop()?;
    b.stop()?;
    a.cli(REBUILD)?.checked()?;
    lead(&a)?;
    b.start()?;
    wait_keeping_commits(&b)?;
    b.cli(&["reinit", "--accept-loss"])?.checked()?;
    site.check(&[&a, &b], &given_up)
}

/// An external etcd is restored: first from a backup that names the previous leader, then from a newer one, and then from that one
/// again while the agents are running.
pub(crate) fn external_backups(cluster: &Cluster) -> Result<()> {
    let etcd = serve(cluster)?;
    let (site, [a, b, c]) = Deployment::start_with_etcd(cluster, Some(&address()))?;
    let members = [&a, &c, &b];
    let stop_agents = || members.iter().try_for_each(|node| node.stop());
    a.cli(&["etcd", "snapshot", "old.db"])?.checked()?;
    cluster.switchover(&a, &b)?;
    cluster.wait_healthy()?;
    b.cli(&["etcd", "snapshot", "new.db"])?.checked()?;
    let old = a.home().join("old.db").display().to_string();
    let new = b.home().join("new.db").display().to_string();
    site.ledger.write(&b)?;

    stop_agents()?;
    let etcd = restore(cluster, etcd, &old)?;
    for node in members {
        node.start()?;
        wait_status(node, "needs_operator", "restored from an old backup")?;
    }
    stop_agents()?;
    let etcd = restore(cluster, etcd, &new)?;
    b.start()?;
    wait_status(&b, "needs_operator", "its records are older")?;
    b.stop()?;
    b.cli(REBUILD)?.checked()?;
    lead(&b)?;
    [&a, &c].iter().try_for_each(|node| node.start())?;
    let primary = site.check_members(&members, &Rows::new())?;

    println!("  step 1 is skipped, after a further change of the leader");
    let last = if primary == c { &a } else { &c };
    cluster.wait_healthy()?;
    cluster.switchover(&primary, last)?;
    cluster.wait_healthy()?;
    let client = site.ledger.keep_writing(&members)?;
    let _etcd = restore(cluster, etcd, &new)?;
    members.iter().try_for_each(|node| wait_status(node, "needs_operator", "restored from an old backup"))?;
    drop(client);
    stop_agents()?;
    last.cli(REBUILD)?.checked()?;
    lead(last)?;
    members.iter().filter(|node| **node != last).try_for_each(|node| node.start())?;
    site.check(&members, &Rows::new())
}
