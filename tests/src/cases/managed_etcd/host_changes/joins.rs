//! Joins that cannot succeed.

use anyhow::{Result, ensure};

use super::hosts::{self, default_etcd, install, install_script, wait_members};
use crate::cases::harness::{Cluster, TIMEOUT, wait_until};
use crate::cluster::deployment::{self, refused};
use crate::network::{Action, Peer, Rule};

pub(super) fn third_fails(cluster: &Cluster) -> Result<()> {
    let (etcd, [_, _, third]) = (default_etcd(cluster), cluster.nodes());
    let [first, second] = hosts::start(cluster, &etcd)?;
    let learner = wait_members(&second, 2)?;
    let run_agent = || third.try_run(&[&third.program(), "agent", &third.config_file()]);

    println!("  its etcd does not start, or a firewall blocks the peer port");
    install_script(&third, &etcd, "[ $1 = --version ] || exit 1")?;
    hosts::join(&third, &first)?.checked()?;
    refused(run_agent()?, "etcd does not run on this host")?;
    install(&third, &etcd)?;
    let blocked =
        Rule { from: Peer::Only(third.host), to: Peer::Any, ports: vec![2380], action: Action::Drop };
    cluster.lab().set_rules(vec![blocked])?;
    refused(run_agent()?, "cannot reach the peer port")?;
    cluster.lab().set_rules(Vec::new())?;
    assert_eq!(wait_members(&second, 2)?["id"], learner["id"]);

    println!("  its etcd fails only after the promotion of the second member, whose agent restarts");
    install_script(&third, &etcd, r#"case "$*" in *state=existing*) exit 1; esac"#)?;
    third.start()?;
    deployment::wait_voters(&first, 2)?;
    second.stop()?;
    second.start()?;
    hosts::wait_replaced(&second, 2, &learner)?;
    third.wait_log("the last attempt failed")?;
    third.stop()?;
    second.crash()?;
    deployment::etcdctl(&first, &["put", "/probe", "x"])?.checked()?;
    hosts::check_writes(&[&first])?;

    install(&third, &etcd)?;
    second.start()?;
    third.start()?;
    wait_members(&third, 3).map(drop)
}

/// The third host is lost, and a new one joins under another name.
pub(crate) fn voter_down(cluster: &Cluster) -> Result<()> {
    let [first, _, third] = hosts::start(cluster, &default_etcd(cluster))?;
    third.crash()?;
    third.sh("rm -r data data.run etcd tls primacy.yml")?;
    wait_until("etcd has a leader", TIMEOUT, || Ok(first.cli(&["etcd", "status"])?.success))?;
    let join = || deployment::join(&third, &first, &[&hosts::BIN_OPTION[..], &["--name", "new"]].concat());
    refused(join()?, "primacy etcd remove h3")?;
    ensure!(!third.home().join("tls").exists());
    first.cli(&["etcd", "remove", "h3", "--force"])?.checked()?;
    join()?.checked()?;
    third.start()?;
    wait_members(&third, 3).map(drop)
}
