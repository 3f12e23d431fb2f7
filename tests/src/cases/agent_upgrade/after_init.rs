//! Upgrades a cluster that a released agent has created with `init`.

use crate::cluster::deployment::replace_agent;
use anyhow::{Result, ensure};
use serde_json::json;

use crate::cases::harness::{Cluster, Node, TIMEOUT, wait_until};
use crate::cluster::deployment::{self, Deployment};
use crate::cluster::ledger::Rows;
use crate::system::released;

const SLOT_RECORD: &str = "SELECT setting FROM pg_db_role_setting, unnest(setconfig) setting WHERE setting LIKE 'primacy.logical_slots=%'";

/// Managed etcd, the CA, a token, a logical slot, the archive and the journals stay in use through live upgrades, role
/// changes in a mixed cluster, and a downgrade.
pub(crate) fn from_release(cluster: &Cluster) -> Result<()> {
    let old = released::BASELINE.agent()?;
    let [_, _, c] = cluster.nodes();
    cluster.nodes::<2>().iter().try_for_each(|node| node.install_agent(&old))?;
    let (site, [a, b]) = Deployment::start(cluster)?;
    let slot = ["-s", "slots.cdc.database=postgres", "-s", "slots.cdc.plugin=test_decoding"];
    a.cli(&[&["edit-config", "--force"], &slot[..]].concat())?.checked()?;
    wait_until("wal_level is logical", TIMEOUT, || {
        a.cli(&["restart", "--pending", "--force"])?;
        Ok(a.sql("SHOW wal_level")? == "logical" && b.sql("SHOW wal_level")? == "logical")
    })?;
    // The only synchronous standby does not restart by itself for the copy of the slot.
    wait_until("the standby has loaded the slot", TIMEOUT, || {
        let health = b.get("/patroni")?.body["logical_slots"]["cdc"].take();
        if health == "awaits_restart" {
            b.cli(&["restart", "--force", &b.name()])?.checked()?;
        }
        Ok(health == "ready")
    })?;
    wait_slot(&[&a], "ready")?;
    ensure!(a.sql(SLOT_RECORD)? == "primacy.logical_slots=main/cdc");
    let token = deployment::token(&a)?;
    let client = site.ledger.keep_writing(&[&a, &b, &c])?;

    println!("  a new agent admits a host with the old token, and the mixed cluster changes its leader");
    replace_agent(&b, None)?;
    deployment::set_up(&c, &["join", &b.host.address(), "--token", &token])?.checked()?;
    c.start()?;
    deployment::wait_voters(&a, 3)?;
    wait_slot(&[&a, &b, &c], "ready")?;
    for (from, to) in [(&a, &b), (&b, &a)] {
        cluster.wait_healthy()?;
        cluster.switchover(from, to)?;
    }
    cluster.wait_healthy()?;
    wait_slot(&[&a, &b, &c], "ready")?;
    a.crash()?;
    wait_until("a new agent takes over", TIMEOUT, || Ok(b.is_ok("/primary") || c.is_ok("/primary")))?;
    a.install_tested_agent()?;
    a.start()?;
    let leader = cluster.wait_healthy()?;
    wait_slot(&[&a, &b, &c], "ready")?;
    let explained = a.cli(&["explain"])?.checked()?;
    ensure!(!explained.contains("unreadable"), "{explained}");

    println!("  the slot that the old agent recorded is not created again, and the leader is downgraded");
    let query = "SELECT count(*) > 0 FROM pg_logical_slot_peek_changes('cdc', NULL, NULL)";
    leader.wait_sql(query, "t")?;
    ensure!(leader.sql(SLOT_RECORD)? == "primacy.logical_slots=main/cdc");
    ensure!(!leader.log().contains("created a permanent logical slot"), "the slot is a new one");
    replace_agent(&leader, Some(&old))?;
    drop(client);
    site.check(&[&a, &b, &c], &Rows::new())
}

fn wait_slot(nodes: &[&Node], condition: &str) -> Result<()> {
    nodes.iter().try_for_each(|node| {
        wait_until(&format!("the slot is {condition} on {node:?}"), TIMEOUT, || {
            Ok(node.get("/patroni")?.body["logical_slots"] == json!({ "cdc": condition }))
        })
    })
}
