//! The cluster notices by itself that its repository has lost or damaged a file.

use anyhow::{Result, ensure};

use super::fixture::{self, Copy, Repository, types, wait_finding};
use crate::cases::harness::{Cluster, Node, TIMEOUT, wait_until};

/// Inserts a row, waits until its segment is known to be archived, and returns the segment's name.
fn commit(node: &Node, id: u32) -> Result<String> {
    node.sql(&format!("INSERT INTO orders VALUES ({id})"))?;
    let name = node.sql("SELECT pg_walfile_name(pg_switch_wal())")?;
    node.wait_sql(&format!("SELECT last_archived_wal >= '{name}' FROM pg_stat_archiver"), "t")?;
    Ok(name)
}

fn wait_metric(node: &Node, name: &str, value: &str) -> Result<()> {
    wait_until(&format!("{name} is {value}"), TIMEOUT, || {
        let page = node.get("/metrics")?.text;
        Ok(page
            .lines()
            .any(|line| line.starts_with(&format!("{name}{{")) && line.ends_with(&format!(" {value}"))))
    })
}

pub(crate) fn gap_and_damage(cluster: &Cluster) -> Result<()> {
    let (_, [a]) = fixture::start(cluster)?;
    let repository = Repository::directory(cluster)?;
    repository.set_up(&a, &[])?.checked()?;
    ensure!(a.get("/config")?.body["primacy"]["backup"]["check_every"] == "7d", "no check is scheduled");
    a.sql("CREATE TABLE orders (id int)")?;
    a.cli(&["backup", "verify", "--checksums"])?.checked()?;
    wait_finding(&a, "")?;

    println!("  the repository loses its last segment");
    let find =
        |name: &str, action: &str| a.sh(&format!("find '{}' -name '{name}-*' {action}", repository.location));
    find(&commit(&a, 1)?, "-delete")?;
    // An agent lists the repository when it starts.
    a.stop()?;
    a.start()?;
    a.wait_log("the newest commits cannot be recovered")?;
    wait_finding(&a, "backup.recoverable\twarning")?;
    wait_metric(&a, "primacy_backup_recent_gap", "1")?;
    wait_metric(&a, "primacy_backup_gap", "0")?;
    ensure!(types(&a)? == "full incr", "the backups are {}", types(&a)?);

    println!("  a segment is damaged");
    let damaged = commit(&a, 2)?;
    find(&damaged, "-exec truncate -s -9 {} +")?;
    a.cli(&["edit-config", "--force", "--set", "primacy.backup.check_every=20s"])?.checked()?;
    wait_finding(&a, &damaged)?;
    a.cli(&["edit-config", "--force", "--set", "primacy.backup.check_every=7d"])?.checked()?;
    wait_finding(&a, "A later full backup is not affected")?;
    wait_metric(&a, "primacy_backup_damaged", "1")?;
    let copy = Copy::restore(&a, &["latest"])?;
    ensure!(copy.sql("SELECT sum(id) FROM orders")? == "3", "the copy lacks rows");
    copy.discard()
}
