//! Crashes, failovers and configuration mistakes behind PgBouncer.

use crate::cluster::pgbench;
use std::fs;

use anyhow::{Result, ensure};
use serde_json::json;

use super::{long_transaction, start};
use crate::cases::harness::{Cluster, Job, Node, Signal, TIMEOUT, Target, wait_until};
use crate::cases::proxy::sessions::start_with_tls;
use crate::cluster::pgbouncer::{PASSWORD, Pooler, section};
use crate::network::{CLIENT, NODES, Rule};

/// Begins a switchover that stays in its drain, and returns the programs that keep it there.
fn stall_in_drain(cluster: &Cluster, pooler: &Pooler) -> Result<(Node, [Job; 2])> {
    let primary = cluster.wait_healthy()?;
    pooler.wait_serves(primary.host)?;
    let long = long_transaction(pooler, &primary)?;
    let switchover = super::spawn_switchover(cluster, &primary)?;
    pooler.wait_marked(true)?;
    Ok((primary, [long, switchover]))
}

/// Waits until clients reach a primary other than `old`.
fn fails_over(cluster: &Cluster, pooler: &Pooler, old: &Node) -> Result<()> {
    wait_until("another primary", TIMEOUT, || Ok(cluster.primary().is_some_and(|new| new != *old)))?;
    pooler.wait_marked(false)?;
    pooler.wait_serves(cluster.wait_primary()?.host)
}

/// The agent that has paused PgBouncer fails before it can resume it.
pub(crate) fn crashes_during_a_pause(cluster: &Cluster) -> Result<()> {
    let (nodes, pooler) = start::<2>(cluster, json!({ "drain_timeout": 20, "pause_timeout": 25 }))?;
    let expired = || nodes.iter().any(|node| node.log().contains("within pause_timeout"));

    println!("  the agent is killed");
    let (old, _jobs) = stall_in_drain(cluster, &pooler)?;
    old.supervise(false)?;
    old.signal(&[Target::Agent], Signal::Kill)?;
    fails_over(cluster, &pooler, &old)?;
    old.start()?;

    println!("  the agent is frozen");
    let (old, _jobs) = stall_in_drain(cluster, &pooler)?;
    old.signal(&[Target::Agent], Signal::Stop)?;
    fails_over(cluster, &pooler, &old)?;
    old.thaw();

    println!("  the host is lost");
    let (old, _jobs) = stall_in_drain(cluster, &pooler)?;
    old.crash()?;
    fails_over(cluster, &pooler, &old)?;
    old.start()?;
    ensure!(!expired(), "a new primary did not resume PgBouncer");

    println!("  the host is lost, and so is etcd");
    let (old, _jobs) = stall_in_drain(cluster, &pooler)?;
    cluster.lab().signal(CLIENT, &[Target::Etcd], Signal::Stop)?;
    old.crash()?;
    pooler.wait_marked(false)?;
    ensure!(cluster.primary().is_none(), "there is a primary without etcd");
    wait_until("the standby reports the timeout", TIMEOUT, || Ok(expired()))?;
    cluster.lab().signal(CLIENT, &[Target::Etcd], Signal::Continue)?;
    fails_over(cluster, &pooler, &old)
}

/// The old primary's host drops all packets while its connections fill the pool.
pub(crate) fn black_holed_primary(cluster: &Cluster) -> Result<()> {
    let ([first, second], mut pooler) = start(cluster, json!({}))?;
    let main = cluster.client().home().join("pgbouncer.ini");
    fs::write(&main, fs::read_to_string(&main)? + "default_pool_size = 2\n")?;
    pooler.admin("RELOAD")?;
    cluster.wait_electable(&[&second])?;
    let stuck = [long_transaction(&pooler, &first)?, long_transaction(&pooler, &first)?];
    cluster.lab().set_rules(Rule::isolate(first.host))?;
    second.wait_ok("/primary")?;
    pooler.wait_serves(second.host)?;
    for job in stuck {
        ensure!(!job.wait(TIMEOUT)?.success, "a transaction on the old primary has succeeded");
    }
    second.wait_log("closed PgBouncer's connections to the previous primary")?;

    println!("  PgBouncer restarts");
    pooler.restart()?;
    pooler.wait_serves(second.host)
}

/// Each mistake is reported. A PgBouncer that is down prevents no switchover.
pub(super) fn mistakes(cluster: &Cluster) -> Result<()> {
    let ([first, second], mut pooler) = start(cluster, json!({}))?;
    let failing = |node: &Node, count: u32| {
        wait_until("the metric changes", TIMEOUT, || {
            let sample =
                format!("primacy_pgbouncer_failing{{scope=\"lab\",name=\"{}\"}} {count}", node.name());
            Ok(node.get("/metrics")?.text.contains(&sample))
        })
    };
    let reload = |keys| {
        first.configure(json!({ "primacy": { "pgbouncer": keys } }));
        first.cli(&["reload", "h1"])?.checked()
    };
    for (keys, message) in [
        (json!({ "password": "wrong" }), "the login as primacy failed"),
        (json!({ "password": PASSWORD, "databases": ["absent"] }), "did not load"),
    ] {
        reload(keys)?;
        first.wait_log(message)?;
        failing(&first, 1)?;
    }
    reload(json!({ "databases": null }))?;
    failing(&first, 0)?;

    println!("  the new primary's file is missing");
    let file = fs::read(pooler.member_file("h2"))?;
    fs::remove_file(pooler.member_file("h2"))?;
    cluster.wait_electable(&[&second])?;
    first.stop()?;
    second.wait_ok("/primary")?;
    first.start()?;
    second.wait_log("h2.ini")?;
    failing(&second, 1)?;
    pooler.wait_marked(false)?;
    fs::write(pooler.member_file("h2"), file)?;
    pooler.wait_serves(second.host)?;
    failing(&second, 0)?;

    println!("  PgBouncer is down");
    pooler.kill();
    failing(&second, 1)?;
    cluster.wait_healthy()?;
    cluster.switchover(&second, &first)?;
    pooler.restart()?;
    pooler.wait_serves(first.host)
}

/// A switchover that PgBouncer could not follow is refused, and the check costs its clients nothing.
pub(crate) fn unprepared_candidate(cluster: &Cluster) -> Result<()> {
    let ([first, second], pooler) = start(cluster, json!({ "drain_timeout": 20 }))?;
    cluster.wait_electable(&[&second])?;
    pgbench::create_tables(&first, "", 1)?;
    let load = pooler.pgbench("-c 4 -R 100")?;
    let refused = |reason: &str| {
        for words in [&["switchover", "--force"][..], &["switchover", "--force", "--candidate=h2"]] {
            let output = first.cli(words)?;
            ensure!(!output.success && output.text.contains(reason), "expected {reason:?}: {}", output.text);
        }
        pooler.wait_serves(first.host)
    };
    let [own, new] = ["h1", "h2"].map(|name| pooler.member_file(name));
    let (own_text, new_text) = (fs::read_to_string(&own)?, fs::read_to_string(&new)?);
    fs::remove_file(&new)?;
    refused("h2.ini")?;
    fs::write(&new, &own_text)?;
    refused("no marker with dbname=h2")?;
    fs::write(&new, own_text.replace("dbname=h1", "dbname=h2"))?;
    refused("correct its host and port")?;
    fs::write(&new, new_text)?;
    fs::remove_file(&own)?;
    refused("can no longer load")?;
    fs::write(&own, own_text)?;
    second.configure(json!({ "primacy": { "pgbouncer": null } }));
    second.cli(&["reload", "h2"])?.checked()?;
    refused("the agent of h2 does not confirm")?;
    second.configure(section(&[&pooler]));
    second.cli(&["reload", "h2"])?.checked()?;
    cluster.switchover(&first, &second)?;
    pooler.wait_serves(second.host)?;
    load.finish().map(drop)
}

/// With TLS, a reload of PgBouncer before 1.24 marks the connections of every entry as obsolete.
pub(crate) fn failover_spares_other_entries(cluster: &Cluster) -> Result<()> {
    let more = format!(
        "server_tls_sslmode = require\n[databases]\nreports = host={} dbname=postgres",
        NODES[2].address()
    );
    let pooler = Pooler::start(&cluster.client(), CLIENT, &more)?;
    cluster.configure(section(&[&pooler]));
    cluster.nodes::<3>()[2].configure(json!({ "tags": { "nofailover": true } }));
    let [first, second, third] = start_with_tls(cluster)?;
    pooler.wait_serves(first.host)?;
    cluster.wait_electable(&[&second])?;
    let stuck = long_transaction(&pooler, &first)?;
    let report = cluster.client().spawn_sql(&pooler.conninfo("reports"), &["SELECT pg_sleep(600)"])?;
    third.wait_sql("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'", "1")?;
    cluster.lab().set_rules(Rule::isolate(first.host))?;
    second.wait_log("closed PgBouncer's connections to the previous primary")?;
    ensure!(!stuck.wait(TIMEOUT)?.success, "a transaction on the old primary has succeeded");
    third.sql("SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'PgSleep'")?;
    let text = report.wait(TIMEOUT)?.text;
    ensure!(text.contains("due to user request"), "the standby's client was disconnected: {text}");
    Ok(())
}

/// The check of the candidate's file also stops a scheduled switchover and that of a rolling restart.
pub(crate) fn unattended_switchovers(cluster: &Cluster) -> Result<()> {
    let ([first, second], pooler) = start(cluster, json!({}))?;
    cluster.wait_electable(&[&second])?;
    fs::remove_file(pooler.member_file("h2"))?;
    let at = first.sh("date -Iseconds -d '5 seconds'")?;
    first.cli(&["switchover", "--force", "--scheduled", at.trim()])?.checked()?;
    first.wait_log("h2.ini")?;
    let output = first.cli(&["restart", "--rolling", "--force"])?;
    ensure!(!output.success && output.text.contains("h2.ini"), "{}", output.text);
    ensure!(first.is_ok("/primary"), "the primary has changed");
    pooler.wait_serves(first.host)
}
