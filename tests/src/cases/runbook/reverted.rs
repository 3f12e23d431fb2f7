//! "Data directory is an older copy" and "Standby cannot replay the primary's WAL" in runbook.md.

use anyhow::{Result, ensure};

use super::data_directory::wait_status;
use crate::cases::harness::{Cluster, Node, TIMEOUT, wait_until};
use crate::cluster::deployment::Deployment;
use crate::cluster::ledger::Rows;

const SNAPSHOT: &str = "pg_ctl -w stop; cp -a data snapshot; pg_ctl -w -l manual.log start";

const REVERT: &str = "pg_ctl -w stop; mv data undone; mv snapshot data; pg_ctl -w -l manual.log start || :";

/// In maintenance mode, reverts `node` to a snapshot that lacks some commits of `primary`, and starts it manually.
fn revert(site: &Deployment, primary: &Node, node: &Node) -> Result<()> {
    primary.cli(&["pause", "--wait"])?.checked()?;
    node.sh(SNAPSHOT)?;
    let number = |dir: &str| -> Result<Option<u64>> {
        let file = node.sh(&format!("cat {dir}/primacy.generation.json"))?;
        Ok(serde_json::from_str::<serde_json::Value>(&file)?["number"].as_u64())
    };
    // The file is written before the store.
    let awaited = number("snapshot")?.map(|number| number + 2);
    wait_until("time has passed since the snapshot", TIMEOUT, || {
        site.ledger.write(primary)?;
        Ok(number("data")? >= awaited)
    })?;
    node.sh(REVERT).map(drop)
}

pub(super) fn primary(cluster: &Cluster) -> Result<()> {
    let (site, [a, b, c]) = Deployment::start(cluster)?;
    revert(&site, &a, &a)?;
    wait_status(&a, "needs_operator", "older copy")?;
    b.cli(&["resume"])?.checked()?;
    site.check(&[&a, &b, &c], &Rows::new())
}

pub(super) fn standby(cluster: &Cluster) -> Result<()> {
    let (site, [a, b, c]) = Deployment::start(cluster)?;
    revert(&site, &a, &b)?;
    wait_status(&b, "needs_operator", "older copy")?;
    ensure!(!b.is_ok("/replica"), "the older copy serves clients");
    a.cli(&["resume", "--wait"])?.checked()?;
    b.stop()?;
    b.sh("rm data/primacy.json")?;
    b.start()?;
    site.check(&[&a, &b, &c], &Rows::new())
}

/// The primary's agent is stopped from before the snapshot until after the revert, so only the standby can tell.
pub(super) fn unnoticed(cluster: &Cluster) -> Result<()> {
    let (site, [a, b]) = Deployment::start(cluster)?;
    a.cli(&["pause", "--wait"])?.checked()?;
    a.stop()?;
    a.sh(SNAPSHOT)?;
    a.sql("CREATE TABLE undone AS SELECT generate_series(1, 20000)")?;
    b.wait_sql("SELECT count(*) FROM undone", "20000")?;
    a.sh(REVERT)?;
    a.start()?;
    wait_status(&b, "needs_operator", "that WAL ends at")?;
    a.sql("SET synchronous_commit = local; CREATE TABLE other AS SELECT 'a longer row', generate_series(1, 400000)")?;
    wait_status(&b, "needs_operator", "has no valid record")?;
    ensure!(!b.is_ok("/replica"), "the diverged standby serves clients");
    a.cli(&["resume", "--wait"])?.checked()?;
    b.cli(&["reinit", "--accept-loss"])?.checked()?;
    b.wait_sql("SELECT count(*) FROM other", "400000")?;
    b.wait_ok("/replica")?;
    site.check_members(&[&a, &b], &Rows::new()).map(drop)
}

/// As before, but the snapshot is from the standby's current segment. It streams, overwrites WAL that it has replayed, and crashes.
pub(crate) fn same_segment(cluster: &Cluster) -> Result<()> {
    let (site, [a, b]) = Deployment::start(cluster)?;
    a.cli(&["pause", "--wait"])?.checked()?;
    a.stop()?;
    // A server that archives begins a new segment at its shutdown.
    let unarchived = |script: &str| script.replace("-l manual.log", "-l manual.log -o --archive_mode=off");
    a.sh(&unarchived(SNAPSHOT))?;
    a.sql("CREATE TABLE kept AS SELECT generate_series(1, 20000)")?;
    a.sh(&unarchived(REVERT))?;
    a.sql("SET synchronous_commit = local; CREATE TABLE other AS SELECT 'a longer row'")?;
    b.wait_sql("SELECT pg_last_wal_replay_lsn() - redo_lsn < 1000 FROM pg_control_checkpoint()", "t")?;
    a.start()?;
    wait_status(&a, "needs_operator", "older copy")?;
    b.sh("pg_ctl -w -m immediate stop")?;
    b.cli(&["resume"])?.checked()?;
    a.wait_sql("SELECT count(*) FROM kept", "20000")?;
    site.check_members(&[&a, &b], &Rows::new()).map(drop)
}
