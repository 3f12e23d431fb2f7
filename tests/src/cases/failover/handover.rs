//! Cases in which a primary answers its agent, but cannot serve.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;

use crate::cases::harness::{Case, Cluster, Node, TIMEOUT, wait_until};
use crate::cluster::mounts::{as_root, mount_ext4};
use crate::network::Rule;

pub(crate) const CASES: &[Case] = &[
    Case::full("cut-off-leader-hands-over", cut_off_leader),
    Case::full("cut-off-leader-switchover", cut_off_switchover),
    Case::full("cut-off-leader-without-successor", cut_off_without_successor),
    Case::full("read-only-data-volume", |cluster| read_only_volume(cluster, "volume")),
    Case::full("read-only-tablespace", |cluster| read_only_volume(cluster, "space")),
];

fn cut_off_from_store(cluster: &Cluster, node: &Node) -> Result<()> {
    let rules = Rule::isolate(node.host).into_iter().map(|rule| Rule { ports: vec![2379], ..rule });
    cluster.lab().set_rules(rules.collect()).map(drop)
}

/// In asynchronous mode, the successor has every commit, and does not wait for the lease to expire.
fn cut_off_leader(cluster: &Cluster) -> Result<()> {
    let [primary, standby] = cluster.start()?;
    cluster.wait_electable(&[&standby])?;
    primary.sql("CREATE TABLE t (n int)")?;
    cut_off_from_store(cluster, &primary)?;
    let mut commits = 0;
    wait_until("the standby is promoted", 60, || {
        commits += u32::from(primary.sql("INSERT INTO t VALUES (1)").is_ok());
        Ok(standby.sql("SELECT pg_is_in_recovery()")? == "f")
    })?;
    assert_eq!(standby.sql(&format!("SELECT count(*) >= {commits} FROM t"))?, "t");
    standby.wait_ok("/primary")?;
    wait_until("history shows a switchover", TIMEOUT, || {
        Ok(standby.cli(&["history"])?.text.contains("switchover"))
    })?;
    wait_until("the former primary runs", TIMEOUT, || Ok(primary.get("/health")?.code == 200))?;
    assert_eq!(primary.get("/replica")?.code, 503);
    let report = standby.cli(&["doctor"])?.text;
    ensure!(!report.contains("it is down"), "{report}");
    cluster.lab().set_rules(Vec::new())?;
    cluster.wait_healthy()?;
    assert_eq!(cluster.wait_primary()?, standby);
    Ok(())
}

/// With `local_only` and no local standby, the primary commits alone. Without failsafe mode, it stops until it reaches the store
/// again, and the remote standby, which may lack commits, does not take over.
fn cut_off_without_successor(cluster: &Cluster) -> Result<()> {
    cluster.mode("quorum");
    cluster.dcs(json!({ "failsafe_mode": false, "ttl": 5 }));
    for (node, site) in cluster.nodes::<2>().iter().zip(["east", "west"]) {
        node.configure(json!({ "site": site }));
    }
    let [primary, standby] = cluster.start()?;
    primary.cli(&["edit-config", "--force", "-s", "synchronous_cross_site=local_only"])?.checked()?;
    primary.wait_sql("SHOW synchronous_standby_names", "")?;
    primary.sql("CREATE TABLE t AS SELECT 42")?;
    cut_off_from_store(cluster, &primary)?;
    wait_until("the primary stops serving", TIMEOUT, || Ok(!primary.is_ok("/primary")))?;
    std::thread::sleep(Duration::from_secs(20));
    ensure!(!primary.is_ok("/primary"), "the primary serves without its lease");
    assert_eq!(standby.sql("SELECT pg_is_in_recovery()")?, "t");
    cluster.lab().set_rules(Vec::new())?;
    primary.wait_ok("/primary")?;
    assert_eq!(primary.sql("INSERT INTO t TABLE t RETURNING *")?, "42");
    Ok(())
}

/// The commands know a leader whose keys have expired. A switchover also works before they have.
fn cut_off_switchover(cluster: &Cluster) -> Result<()> {
    cluster.mode("quorum");
    let [primary, second, third] = cluster.start()?;
    cluster.wait_electable(&[&second, &third])?;
    cut_off_from_store(cluster, &primary)?;
    wait_until("list shows the leader", TIMEOUT, || {
        Ok(second.cli(&["list"])?.text.contains("runs in failsafe mode"))
    })?;
    let report = second.cli(&["doctor"])?.text;
    ensure!(report.contains("failsafe mode") && !report.contains("no member is the primary"), "{report}");
    second.cli(&["switchover", "--candidate", &third.name(), "--force"])?.checked()?;
    third.wait_ok("/primary")?;
    third.sql("CREATE TABLE t ()")?;
    cluster.lab().set_rules(Vec::new())?;
    cluster.wait_healthy()?;
    cluster.wait_electable(&[&primary, &second])?;
    cut_off_from_store(cluster, &third)?;
    wait_until("failsafe mode begins", TIMEOUT, || {
        Ok(third.get("/patroni")?.body["failsafe_mode_is_active"] == true)
    })?;
    second.cli(&["switchover", "--force"])?.checked().map(drop)
}

/// The standby with the higher priority has the same fault, so the other one takes over.
fn read_only_volume(cluster: &Cluster, volume: &str) -> Result<()> {
    cluster.mode("quorum");
    let space = std::path::Path::new("/mnt");
    for (node, priority) in cluster.nodes::<3>().iter().zip([1, 2, 1]) {
        node.sh("mkdir volume")?;
        mount_ext4(node, &node.home().join("volume"), 1_500)?;
        mount_ext4(node, &node.home().join("space"), 1_000)?;
        node.sh("mkdir space/own")?;
        as_root(node, "mount --bind space/own \"$1\"", &[space])?;
        let data_dir = node.home().join("volume/data");
        node.configure(
            json!({"postgresql": {"data_dir": data_dir}, "tags": {"failover_priority": priority}}),
        );
    }
    let [primary, second, third] = cluster.start()?;
    cluster.wait_electable(&[&second, &third])?;
    primary.sql(&format!("CREATE TABLESPACE s LOCATION '{}'", space.display()))?;
    primary.sql("CREATE TABLE t TABLESPACE s AS SELECT 42")?;
    // The agents must find the tablespace writable once.
    std::thread::sleep(std::time::Duration::from_secs(5));
    for (node, volume) in [(&second, "space"), (&primary, volume)] {
        as_root(node, &format!("mount -o remount,abort {volume}"), &[])?;
        node.wait_log("repair the file system")?;
    }
    third.wait_ok("/primary")?;
    assert_eq!(third.sql("TABLE t")?, "42");
    Ok(())
}
