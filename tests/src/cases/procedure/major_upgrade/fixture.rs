//! The cluster, the command and the checks that the cases share.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde_json::json;

use crate::cases::harness::{Cluster, Job, Node, Output, TIMEOUT, wait_until};
use crate::cluster::ledger::{self, Ledger};
use crate::system::paths;
use crate::system::postgres::{self, Choice};
use crate::tally::Skipped;

pub(super) const NEW: u32 = 18;

/// The time limit for one upgrade, in seconds.
pub(crate) const UPGRADE_TIMEOUT: u64 = 900;

pub(super) fn run(cluster: &Cluster, case: fn(&Cluster) -> Result<()>) -> Result<()> {
    let is_available = Choice::Major(NEW).find().is_some() || paths::program("micromamba").is_some();
    if postgres::major()? >= NEW || !is_available {
        bail!(Skipped(format!(
            "this needs a version before PostgreSQL {NEW}, and that version or micromamba"
        )));
    }
    let old_programs = postgres::upgradable_to(&Choice::Major(NEW).provide()?)?;
    cluster.configure(json!({"postgresql": {"bin_dir": old_programs}}));
    cluster.mode("quorum");
    cluster.configure(json!({"restapi": {"authentication": {"username": "lab", "password": "lab-rest"}}}));
    case(cluster)
}

pub(crate) fn new_programs() -> Result<String> {
    Ok(Choice::Major(NEW).provide()?.display().to_string())
}

/// Starts `N` members in quorum mode. The first one leads.
pub(super) fn start<const N: usize>(cluster: &Cluster) -> Result<(Ledger, [Node; N])> {
    let nodes = cluster.start::<N>()?;
    let ledger = Ledger::create(cluster.client(), &nodes[0])?;
    ledger.write(&nodes[0])?;
    Ok((ledger, nodes))
}

/// Deletes the cluster of these `nodes`, and keeps the client's files.
pub(super) fn remove(cluster: &Cluster, nodes: &[Node]) -> Result<()> {
    nodes.iter().try_for_each(Node::stop)?;
    nodes.iter().try_for_each(|node| node.sh("rm -rf data* /dev/shm/space*").map(drop))?;
    cluster.etcdctl(&["del", "--prefix", "/service/"]).map(drop)
}

/// Starts the command on `node`. It uses the lab's new programs unless the `options` name others.
pub(super) fn spawn(node: &Node, options: &[&str]) -> Result<Job> {
    let (program, to, config, dir) = (node.program(), NEW.to_string(), node.config_file(), new_programs()?);
    let programs = if options.contains(&"--bin-dir") { &[][..] } else { &["--bin-dir", &dir] };
    node.spawn(&[&[&program, "upgrade-postgres", "--to", &to, "-c", &config], programs, options].concat())
}

pub(super) fn upgrade(node: &Node, options: &[&str]) -> Result<Output> {
    spawn(node, options)?.wait(UPGRADE_TIMEOUT)
}

/// Returns as soon as `node` has logged a stage of the upgrade itself, beyond the `offset` in its log.
pub(crate) fn await_stage(node: &Node, offset: usize, stage: &str) -> Result<()> {
    let (deadline, text) =
        (Instant::now() + Duration::from_secs(4 * TIMEOUT), format!("upgrade to PostgreSQL {NEW}: {stage}"));
    while !node.log()[offset..].lines().any(|line| line.contains(&text) && !line.contains("check of an")) {
        ensure!(Instant::now() < deadline, "the upgrade has not reached {stage:?}");
        std::thread::sleep(Duration::from_millis(2));
    }
    Ok(())
}

/// Checks that all `nodes` run this `major` version, have every acknowledged row and a new one, and keep no files of an upgrade.
/// Returns the primary.
pub(super) fn check(cluster: &Cluster, ledger: &Ledger, nodes: &[Node], major: u32) -> Result<Node> {
    let primary = cluster.wait_healthy()?;
    ledger.write(&primary)?;
    ensure!(ledger.missing(&primary)?.is_empty(), "{primary:?} lacks acknowledged rows");
    for node in nodes {
        wait_until(&format!("{node:?} has the primary's rows"), TIMEOUT, || {
            Ok(ledger::rows(node)? == ledger::rows(&primary)?)
        })?;
        node.wait_sql("SELECT current_setting('server_version_num')::int / 10000", &major.to_string())?;
        wait_until(&format!("{node:?} deletes the files of the upgrade"), TIMEOUT, || {
            Ok(!node.home().join("data.upgrade").exists())
        })?;
    }
    Ok(primary)
}

/// Whether the table `ledger` shares its file with the old data directory, which then must not be able to start.
pub(super) fn is_linked(node: &Node) -> Result<bool> {
    let path = node.sql("SELECT pg_relation_filepath('ledger')")?;
    let is_linked = node.sh(&format!("stat -c %h data/{path}"))? == "2";
    if is_linked {
        let start = node.try_run(&["sh", "-c", "postgres --single -D data.aside-*[0-9][0-9] </dev/null"])?;
        ensure!(
            !start.success && start.text.contains("pg_control"),
            "the old directory of {node:?} starts: {}",
            start.text
        );
    }
    Ok(is_linked)
}

/// Gives `node` a directory from an earlier quarantine, which [`delete_old_directories`] expects to remain.
pub(crate) fn add_earlier_quarantine(node: &Node) -> Result<()> {
    let manifest = json!({"from": node.data(), "why": "it diverged from the leader's history at 0/3000000"});
    node.sh("mkdir data.aside-1; touch data.aside-1/PG_VERSION")?;
    Ok(std::fs::write(node.home().join("data.aside-1.json"), manifest.to_string())?)
}

/// Deletes the old directories on all members, and checks that exactly the paths that the upgrade has `printed` for `nodes` are gone.
pub(super) fn delete_old_directories(nodes: &[Node], printed: &str, options: &[&str]) -> Result<()> {
    let deleted =
        nodes[0].cli(&[&["upgrade-postgres", "--delete-old", "--force"], options].concat())?.checked()?;
    for node in nodes {
        let prefix = format!("  {}: ", node.name());
        let paths = printed.lines().find_map(|line| line.strip_prefix(&prefix));
        let paths = paths.with_context(|| format!("no paths for {node:?} in {printed}"))?;
        let line = format!("{}: deleted {}", node.name(), paths.replace(' ', ", "));
        ensure!(deleted.lines().any(|it| it == line), "expected {line:?} in {deleted}");
        let left = node.sh("find . /dev/shm -maxdepth 1 -name '*.aside-*' -o -name '*.removing-*' | sort")?;
        ensure!(left == "./data.aside-1\n./data.aside-1.json", "{node:?} now has these directories: {left}");
    }
    Ok(())
}
