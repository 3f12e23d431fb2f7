//! Recoveries from a repository whose newest backups are damaged, and from one whose backups were ended.

use anyhow::{Context, Result, ensure};

use super::fixture::{self, Copy, Repository, now, types};
use crate::cases::failover::right_answers::damage_page;
use crate::cases::harness::{Cluster, Node};
use crate::cluster::deployment::refused;

const SUM: &str = "SELECT sum(id) FROM orders";

/// Adds a row, takes a backup with these options, and returns its label.
pub(super) fn back_up(node: &Node, id: u32, options: &[&str]) -> Result<String> {
    node.sql(&format!("INSERT INTO orders VALUES ({id})"))?;
    node.cli(&[&["backup", "run"], options].concat())?.checked()?;
    let listing = fixture::list(node)?;
    let newest = listing["backups"].as_array().and_then(|all| all.last()?["label"].as_str());
    Ok(newest.context("no backup")?.to_owned())
}

/// Checks that a restore with these `arguments` uses the backup `label`, and has rows with this `sum`.
pub(super) fn check(node: &Node, arguments: &[&str], label: &str, sum: &str) -> Result<()> {
    let copy = Copy::restore(node, arguments)?;
    ensure!(copy.fields["backup"] == label, "the copy is {}", copy.fields);
    ensure!(copy.sql(SUM)? == sum, "the copy has the sum {}", copy.sql(SUM)?);
    copy.discard()
}

pub(super) fn fall_back(cluster: &Cluster) -> Result<()> {
    let (_, [a, b]) = fixture::start(cluster)?;
    let [_, _, new] = cluster.nodes();
    let repository = Repository::directory(cluster)?.encrypted(cluster)?;
    repository.set_up(&a, &[])?.checked()?;
    let primary = cluster.wait_healthy()?;
    let standby = if primary == a { &b } else { &a };
    primary.sql("CREATE TABLE orders (id int)")?;
    let intact = back_up(&primary, 1, &["--full"])?;
    cluster.switchover(&primary, standby)?;
    let node = standby;
    let in_backup = |label: &str, command: &str| {
        node.sh(&format!("cd '{}/backup/main/{label}'; {command}", repository.location))
    };
    let full = back_up(node, 2, &["--full"])?;
    let incremental = back_up(node, 4, &[])?;
    check(node, &["latest", "--backup", &intact], &intact, "7")?;
    refused(node.cli(&["restore", "--to", "latest", "--backup", "yesterday"])?, &incremental)?;

    println!("  the history file of an earlier timeline is truncated, and a manifest cannot be opened");
    let history = format!("'{}'/archive/main/*/00000002.history", repository.location);
    node.sh(&format!("cp {history} history; truncate -s -3 {history}"))?;
    in_backup(&incremental, "chmod 0 backup.manifest*")?;
    check(node, &["latest"], &full, "7")?;
    in_backup(&incremental, "chmod 640 backup.manifest*")?;
    node.sh(&format!("cp history {history}"))?;

    println!("  an incremental backup has invalid contents");
    in_backup(&incremental, "dd if=/dev/zero of=bundle/1 bs=1 count=400 conv=notrunc")?;
    check(node, &["latest"], &full, "7")?;
    println!("  a full backup has lost a file");
    in_backup(&full, "rm bundle/1")?;
    check(node, &[&now(node)?], &intact, "7")?;
    refused(node.cli(&["restore", "--to", "latest", "--backup", &full])?, "is damaged")?;
    refused(node.cli(&["backup", "verify"])?, "is damaged")?;

    println!("  the next backup is a full one, and loses its manifest");
    let last = back_up(node, 8, &[])?;
    ensure!(types(node)?.ends_with("incr full"), "the backups are {}", types(node)?);
    node.cli(&["edit-config", "--force", "--set", "synchronous_mode_strict=true"])?.checked()?;
    node.cli(&["backup", "verify"])?.checked()?;
    a.crash()?;
    b.crash()?;
    cluster.client().sh(&format!("rm '{}/backup/main/{last}'/backup.manifest*", repository.location))?;
    repository.init(&new, &[])?.checked()?;
    new.start()?;
    new.wait_log(&format!("the earlier backup {intact} is restored"))?;
    new.wait_log("blocked by synchronous_mode_strict")?;
    new.sql(SUM).and_then(|sum| (sum == "15").then_some(()).with_context(|| format!("the sum is {sum}")))
}

/// The primary's disk damages a page between two backups.
pub(super) fn page_errors(cluster: &Cluster) -> Result<()> {
    let (_, [a]) = fixture::start(cluster)?;
    Repository::directory(cluster)?.set_up(&a, &[])?.checked()?;
    a.sql("CREATE TABLE orders (id int); CREATE TABLE t AS SELECT generate_series(1, 1000)")?;
    let intact = back_up(&a, 1, &["--full"])?;
    damage_page(&a)?;
    a.sql("INSERT INTO orders VALUES (2)")?;
    a.cli(&["backup", "run", "--full"])?;
    let listing = fixture::list(&a)?;
    let newest = listing["backups"].as_array().and_then(|all| all.last()?["label"].as_str());
    let damaged = newest.filter(|label| *label != intact).context("there is no newer backup")?;
    check(&a, &["latest"], &intact, "3")?;
    check(&a, &["latest", "--backup", damaged], damaged, "3")
}

pub(crate) fn after_end(cluster: &Cluster) -> Result<()> {
    let (_, [a]) = fixture::start(cluster)?;
    let repository = Repository::directory(cluster)?;
    repository.set_up(&a, &[])?.checked()?;
    a.sql("CREATE TABLE orders (id int)")?;

    println!("  release 0.3.0 has labelled a backup with a local time");
    let config = a.home().join("data.run/pgbackrest.primacy.conf");
    a.sh(&format!("TZ=UTC-9 pgbackrest --config='{}' --stanza=main backup --type=full", config.display()))?;
    let label = back_up(&a, 1, &["--full"])?;

    a.cli(&["edit-config", "--force", "--set", "primacy.backup=null"])?.checked()?;
    a.cli(&["restart", "--force", "--rolling", "--pending"])?.checked()?;
    refused(a.cli(&["restore", "--to", "latest"])?, "pass --repository")?;
    check(&a, &["latest", "--repository", &repository.location], &label, "1")?;
    println!("  the cluster resumes its own stanza");
    repository.set_up(&a, &[])?.checked().map(drop)
}
