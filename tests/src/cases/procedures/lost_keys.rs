//! "etcd lost its data" in runbook.md.

use anyhow::{Result, ensure};

use super::deployment::{self, refused};
use super::hosts::start;
use super::lost_quorum::{lead, wait_keeping_commits, wait_replicated};
use crate::cases::harness::{Cluster, Signal, Target};

const REBUILD: &[&str] = &["rebuild-store", "--accept-loss"];

/// The operator leaves an agent running, and then rebuilds from the member that is behind.
pub fn wrong_host(cluster: &Cluster) -> Result<()> {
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
