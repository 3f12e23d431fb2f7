//! Re-clones on a volume that cannot hold both the old and the new data directory.

use anyhow::{Result, ensure};
use serde_json::json;

use super::layouts::{fail_over, replicates, small_wal};
use crate::cases::harness::{Cluster, Node, TIMEOUT, wait_until};
use crate::cluster::mounts::{leave_free, mount_ext4};

/// Puts a node's data directory on a volume of its own, at `volume/data`.
fn own_volume(node: &Node) -> Result<()> {
    node.configure(json!({ "postgresql": { "data_dir": node.home().join("volume/data") } }));
    mount_ext4(node, &node.home().join("volume"), 300)
}

fn create_table(primary: &Node) -> Result<()> {
    primary.sql("CREATE TABLE t AS SELECT 0 n, repeat('x', 1000) FROM generate_series(1, 30000)").map(drop)
}

fn old_copies(node: &Node) -> Result<usize> {
    Ok(node.sh("find volume -maxdepth 1 -type d -name 'data.aside-*'")?.lines().count())
}

/// `reinit` refuses before it stops the standby, and deletes the old data only with the flag or the key.
pub(super) fn reinit_half_full(cluster: &Cluster) -> Result<()> {
    small_wal(cluster);
    own_volume(&cluster.nodes::<2>()[1])?;
    let [a, b] = cluster.start()?;
    create_table(&a)?;
    replicates(&a, &b)?;
    leave_free(&b, "volume", 40)?;
    let started = b.sql("SELECT pg_postmaster_start_time()")?;
    let refusal = b.cli(&["reinit", "--force"])?;
    let choices = ["Free ", "primacy.aside.dir", "primacy reinit --delete-old-data h2"];
    ensure!(!refusal.success && choices.iter().all(|it| refusal.text.contains(it)), "{}", refusal.text);
    ensure!(b.sql("SELECT pg_postmaster_start_time()")? == started, "the standby was stopped");

    b.cli(&["reinit", "--force", "--wait", "--delete-old-data"])?.checked()?;
    replicates(&a, &b)?;
    ensure!(old_copies(&b)? == 0 && b.log().contains("deleting a data directory that was set aside"));

    b.sh("rm volume/ballast")?;
    leave_free(&b, "volume", 40)?;
    ensure!(!b.cli(&["reinit", "--force"])?.success, "the consent has outlived its re-clone");
    b.configure(json!({ "primacy": { "aside": { "delete_for_space": "redundant" } } }));
    b.cli(&["reload", "--force"])?.checked()?;
    b.cli(&["reinit", "--force", "--wait"])?.checked()?;
    replicates(&a, &b)
}

/// A diverged member that cannot be rewound waits visibly with its data in place, until it may move that to another volume.
pub(super) fn reclone_waits_for_space(cluster: &Cluster) -> Result<()> {
    small_wal(cluster);
    cluster.dcs(json!({ "postgresql": { "use_pg_rewind": false } }));
    own_volume(&cluster.nodes::<1>()[0])?;
    let [a, b] = cluster.start()?;
    create_table(&a)?;
    fail_over(cluster, &a, &b)?;
    own_volume(&a)?;
    leave_free(&a, "volume", 40)?;
    a.start()?;
    const WAITS: &str = "not enough disk space for a re-clone";
    a.wait_log(WAITS)?;
    ensure!(a.get("/patroni")?.body["waits"].as_str().is_some_and(|why| why.starts_with(WAITS)));
    wait_until("the list shows the wait", TIMEOUT, || Ok(b.cli(&["list"])?.text.contains(WAITS)))?;
    let refusal = a.cli(&["reinit", "--force", "--delete-old-data"])?;
    ensure!(!refusal.success && refusal.text.contains("--accept-loss"), "{}", refusal.text);
    a.sh("test -f volume/data/PG_VERSION; mkdir elsewhere")?;

    a.configure(json!({ "primacy": { "aside": { "dir": a.home().join("elsewhere") } } }));
    a.cli(&["reload", "--force"])?.checked()?;
    replicates(&b, &a)?;
    ensure!(old_copies(&a)? == 0 && a.get("/patroni")?.body["waits"].is_null());
    let query = "echo 'SELECT count(*) AS lost FROM t WHERE n < 0'";
    let old = "elsewhere/lab.h1.aside-*[0-9]";
    let answer =
        a.sh(&format!("rm -f {old}/standby.signal; {query} | postgres --single -D {old} postgres"))?;
    ensure!(answer.contains("lost = \"1\""), "{answer}");
    Ok(())
}
