//! Migrates a cluster from Patroni to Primacy and back, with the same configuration files and data.

use std::fs;
use std::os::unix::fs::symlink;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::install::Installation;
use super::responses::Responses;
use super::sample::{Members, Sample};
use crate::cluster::{Node, TIMEOUT};
use crate::lab::Options;
use crate::lab::shell::retry;

/// Inserts the rows that must survive each migration.
const WRITE: &str = "INSERT INTO t SELECT generate_series(1, 1000)";
const COUNT: &str = "SELECT count(*) FROM t";

/// Migrates a new cluster in both directions and compares the REST responses of Patroni and Primacy.
///
/// # Errors
/// A step failed; the message names it.
pub fn migrate_and_revert(options: &Options) -> Result<String> {
    Sample::Plain.run("moved", options, migrate_both_ways)
}

fn migrate_both_ways(members: &Members) -> Result<String> {
    let patroni = Installation::copy_into(members.cluster.lab())?;
    let start_patronis = || {
        patroni.replace_agents(&members.nodes)?;
        members.nodes.iter().try_for_each(Node::start_once)?;
        members.wait_for_all()
    };
    members.cluster.dcs(json!({ "loop_wait": 2, "failsafe_mode": true }));
    for hook in ["pre_promote", "before_stop"] {
        members
            .cluster
            .configure(json!({ "postgresql": { hook: format!("sh -c 'echo {hook} >> called'") } }));
    }
    // The hooks run in the agents' working directories, and append to one file.
    let called = members.cluster.client().home().join("called");
    members.nodes.iter().try_for_each(|node| symlink(&called, node.home().join("called")))?;

    let leader = start_patronis().context("bootstrap the cluster with Patroni")?;
    leader.query("CREATE TABLE t (n int)")?;
    leader.query(WRITE)?;
    let nodes = members.beginning_with(leader);
    let theirs = Responses::of(nodes).context("collect Patroni's responses")?;
    patroni.ctl(leader, "pause --wait")?;
    nodes.into_iter().try_for_each(Node::stop)?;
    let stopped = Instant::now();
    for node in nodes {
        node.sh(&format!("pg_ctl stop -m fast -D data/{}", node.name()))?;
    }
    for node in nodes {
        members.primacy(node, "adopt --accept-loss")?;
        members.start_agent(node)?;
    }
    retry("a write", TIMEOUT, || leader.query(WRITE))?;
    let outage = stopped.elapsed().as_secs_f64();
    let now = members.wait_for_all().context("wait for a healthy cluster under Primacy")?;
    ensure!(now == leader, "the leader is {now:?} instead of {leader:?}");
    members.wait_for_result(COUNT, "2000")?;
    // A member's view of the others can lag briefly.
    let matching = retry("matching responses", TIMEOUT, || Responses::of(nodes)?.compare(&theirs))?;
    fs::remove_file(&called).context("the hooks under Patroni")?;
    members.primacy(leader, "switchover --force")?;
    ensure!(members.wait_for_all()? != leader, "{leader:?} is still the leader after a switchover");
    let called = fs::read_to_string(called)?;
    ensure!(called == "before_stop\npre_promote\n", "unexpected hook calls: {called}");

    nodes.into_iter().rev().try_for_each(Node::stop)?;
    start_patronis().context("wait for a healthy cluster under Patroni again")?.query(WRITE)?;
    members.wait_for_result(COUNT, "3000")?;
    Ok(format!("writable again after {outage:.1} s; {matching} responses match Patroni's; migrated back"))
}
