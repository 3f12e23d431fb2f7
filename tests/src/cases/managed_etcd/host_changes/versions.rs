//! "Versions" in managed-etcd.md, with the programs of the lab's `--etcd` and `--other-etcd`.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use primacy_core::policy::etcd::version::{self, SERIES, Version};

use super::hosts::{self, BIN_OPTION, default_etcd, install, install_script, validate, wait_members};
use crate::cases::harness::{Cluster, Node, TIMEOUT, wait_until};
use crate::cluster::deployment::{self, refused};

/// All given programs. Prints the supported series that have none.
fn programs(cluster: &Cluster) -> Result<BTreeMap<Version, PathBuf>> {
    let (default, mut programs) = (default_etcd(cluster), BTreeMap::new());
    let others = fs::read_dir(default.with_file_name("other-etcd"))?.flatten().map(|entry| entry.path());
    for path in others.chain([default]) {
        let text = cluster.client().run(&[&path.to_string_lossy(), "--version"])?;
        programs.insert(text.split_whitespace().find_map(Version::parse).context(text.clone())?, path);
    }
    for series in SERIES.iter().filter(|series| programs.keys().all(|it| it.series() != Ok(series))) {
        println!("  not covered: the series of etcd {}; pass a program with --other-etcd", series.oldest);
    }
    Ok(programs)
}

/// The programs only claim their versions, because the agent must not start them.
pub(crate) fn refused_steps(cluster: &Cluster) -> Result<()> {
    let (etcd, [first, _, third]) = (default_etcd(cluster), cluster.nodes());
    let claim = |node: &Node, version: &str| {
        install_script(
            node,
            &etcd,
            &format!("[ $1 = --version ] || touch \"$0.started\"; echo etcd Version: {version}; exit"),
        )
    };
    for (version, remedy) in [("3.3.27", "install one of"), ("3.5.2", "3.5.3"), ("3.99.0", "install one of")]
    {
        claim(&first, version)?;
        refused(deployment::init(&first, &BIN_OPTION)?, remedy)?;
    }
    let [first, second] = hosts::start(cluster, &etcd)?;
    let is_old =
        wait_members(&first, 2)?["version"].as_str().and_then(Version::parse) < Version::parse("3.5.0");
    let (version, why) = if is_old { ("3.6.14", "3.5.26") } else { ("3.4.23", "older than the cluster") };

    println!("  a new host has etcd {version}, before and after `primacy join`");
    claim(&third, version)?;
    refused(hosts::join(&third, &first)?, why)?;
    install(&third, &etcd)?;
    hosts::join(&third, &first)?.checked()?;
    claim(&third, version)?;
    refused(third.try_run(&[&third.program(), "agent", &third.config_file()])?, why)?;
    wait_members(&first, 2)?;

    println!("  a member gets it, and starts while no other member runs");
    claim(&first, version)?;
    refused(validate(&first)?, why)?;
    refused(first.cli(&["etcd", "stop"])?, "etcd keeps running")?;
    wait_until("doctor warns", TIMEOUT, || {
        Ok(second.cli(&["doctor"])?.text.contains("could not start again"))
    })?;
    [&second, &first].into_iter().try_for_each(hosts::stop)?;
    first.start()?;
    first.wait_log(why)?;
    if is_old {
        println!("  its previous agent has saved no versions");
        first.sh(r#"sed -i 's/,"version":"[^"]*"//g' etcd/members.json"#)?;
        refused(validate(&first)?, "this host last ran")?;
        println!("  no version is known, but the Raft log has v2 entries");
        claim(&first, "3.7.1")?;
        first.sh("rm etcd/etcd.log")?;
        refused(validate(&first)?, "Raft log")?;
    }
    ensure!([&first, &third].iter().all(|node| !node.home().join("bin/etcd.started").exists()));
    install(&first, &etcd)?;
    second.start()?;
    hosts::check_writes(&[&first, &second])
}

/// Restarts the members with each program in turn, and lets one join anew with each. The primary keeps running.
pub(super) fn upgrade(cluster: &Cluster) -> Result<()> {
    let programs = programs(cluster)?;
    let (mut running, oldest) = programs.first_key_value().context("no etcd")?;
    let [a, b, c] = hosts::start(cluster, oldest)?;
    let postmaster = a.processes()?.postmaster;
    for (next, etcd) in &programs {
        if let Err(why) = version::check(*next, Some(*running), &[]) {
            println!("  not covered: {why}");
            continue;
        }
        println!("  from etcd {running} to {next}");
        for node in [&c, &b, &a] {
            install(node, etcd)?;
            wait_until("validate accepts the program", TIMEOUT, || validate(node)?.checked().map(|_| true))?;
            node.cli(&["etcd", "stop"])?.checked()?;
            assert_eq!(wait_members(node, 3)?["version"].as_str().and_then(Version::parse), Some(*next));
            hosts::check_writes(&[&a, &b, &c])?;
        }
        for node in [&c, &b, &a] {
            wait_until("Raft snapshots are rare", 4 * TIMEOUT, || {
                let pid = node.processes()?.etcd.context("no etcd")?;
                Ok(std::fs::read_to_string(format!("/proc/{pid}/cmdline"))?
                    .contains("--snapshot-count=10000"))
            })?;
        }
        let old = wait_members(&b, 3)?;
        hosts::stop(&b)?;
        b.sh("rm -r etcd/data")?;
        b.start()?;
        hosts::wait_replaced(&b, 3, &old)?;
        running = next;
    }
    assert_eq!(a.processes()?.postmaster, postmaster);
    ensure!(
        [a, b, c].iter().all(|node| !node.log().contains("Check this host's disk")),
        "intact data was replaced"
    );
    Ok(())
}

/// Recovers with each program from the data and from a snapshot, with and without etcd's tools.
pub(super) fn recover(cluster: &Cluster) -> Result<()> {
    let programs = programs(cluster)?;
    let [node] = hosts::start(cluster, programs.values().next().context("no etcd")?)?;
    let mut lag = 1000;
    for (version, etcd) in &programs {
        // The first round reads the previous version's data.
        for (has_tools, from_snapshot) in [(false, false), (true, false), (false, true), (true, true)] {
            println!("  etcd {version}, with tools: {has_tools}, from a snapshot: {from_snapshot}");
            lag += 2;
            let snapshot = format!("{lag}.db");
            hosts::set_lag(&node, lag)?;
            node.cli(&["etcd", "snapshot", &snapshot])?.checked()?;
            hosts::set_lag(&node, lag + 1)?;
            hosts::stop(&node)?;
            if has_tools { install(&node, etcd) } else { install_script(&node, etcd, "") }?;
            let source: &[&str] = if from_snapshot { &["--snapshot", &snapshot] } else { &[] };
            let report = node.cli(&[&["etcd", "recover", "--accept-loss"], source].concat())?.checked()?;
            ensure!(!report.contains("directly"), "{report}");
            node.start()?;
            hosts::check_writes(&[&node])?;
            hosts::wait_lag(&node, lag + usize::from(!from_snapshot))?;
        }
    }
    Ok(())
}
