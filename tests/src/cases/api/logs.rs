//! Cases for the readability of the agents' plain-text logs.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::cases::harness::{Case, Cluster, Node};
use crate::lab::logs::events;

pub(crate) const CASES: &[Case] =
    &[Case::quick("failover-logs", failover_logs), Case::full("idle-logs", idle_logs)];

/// Fragments that occur in JSON, escaped JSON or the output of Rust's `Debug`, but not in prose or log fields.
const MACHINE_SYNTAX: [&str; 9] = ["{\"", "{\\\"", "\\\":", "[\"", " { ", "Some(", "=None", "Ok(", "Err("];

/// Fails unless `node` has logged the event `name` with all `terms` in its message.
fn expect_event(node: &Node, name: &str, terms: &[&str]) -> Result<()> {
    let log = node.log();
    let event = events(&log).filter(|event| event.name == name).last();
    let message = event.with_context(|| format!("{node:?} did not log the event {name}"))?.message;
    for term in terms {
        ensure!(message.to_lowercase().contains(term), "{node:?} does not mention {term:?} in: {message}");
    }
    Ok(())
}

/// The logs of an asynchronous failover name the failed primary, the promoted node and the lost transaction.
fn failover_logs(cluster: &Cluster) -> Result<()> {
    let [old, second, third] = cluster.start()?;
    cluster.wait_electable(&[&second, &third])?;
    old.sql("CREATE TABLE kept ()")?;
    for standby in [&second, &third] {
        standby.wait_sql("SELECT count(*) FROM kept", "0")?;
    }
    // With the WAL senders stopped, the next transaction reaches no standby.
    let senders = old.sql("SELECT string_agg(pid::text, ' ') FROM pg_stat_replication")?;
    old.sh(&format!("kill -STOP {senders}"))?;
    old.sql("CREATE TABLE lost ()")?;
    old.crash()?;
    let new = cluster.wait_healthy()?;
    old.start()?;
    ensure!(cluster.wait_healthy()? == new, "the cluster failed over a second time");
    let other = if new == second { third } else { second };

    expect_event(&new, "lapsed", &[&old.name(), "lease", "expired"])?;
    expect_event(&new, "took", &["promot", "timeline 2"])?;
    expect_event(&new, "leads", &["primary", "timeline 2"])?;
    for standby in [&other, &old] {
        expect_event(standby, "follows", &[&new.name(), "primary"])?;
    }
    expect_event(&old, "rewinds", &[&new.name(), "diverged", "rewind"])?;
    ensure!(new.log().contains("this failover loses any commit"), "{new:?} does not warn of possible loss");
    let reports_loss = |line: &str| line.contains("1 transaction") && line.to_lowercase().contains("lost");
    ensure!(old.log().lines().any(reports_loss), "{old:?} does not report the lost transaction");

    for node in [&old, &new, &other] {
        for line in node.log().lines() {
            if let Some(fragment) = MACHINE_SYNTAX.iter().find(|fragment| line.contains(**fragment)) {
                anyhow::bail!("{node:?} logged JSON or debug output ({fragment}): {line}");
            }
        }
    }
    Ok(())
}

/// Neither the agents nor the servers of an idle cluster log anything, apart from PostgreSQL's checkpoints.
fn idle_logs(cluster: &Cluster) -> Result<()> {
    cluster.mode("on");
    cluster.parameters(serde_json::json!({"log_checkpoints": "off"}));
    let nodes = cluster.start::<2>()?;
    nodes[1].wait_ok("/sync")?;
    sleep(Duration::from_secs(6));
    let logs = || nodes.iter().flat_map(|node| [node.log(), node.postgres_log()]).collect::<Vec<_>>();
    let before = logs();
    sleep(Duration::from_secs(22));
    let added: String = logs().iter().zip(before).map(|(after, before)| &after[before.len()..]).collect();
    ensure!(added.is_empty(), "the idle cluster has logged:\n{added}");
    Ok(())
}
