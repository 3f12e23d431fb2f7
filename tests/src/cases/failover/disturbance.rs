//! Cases for short disturbances, and for the suspension of a primary whose lease has expired. etcd runs on the client host, so the
//! standbys reach it as soon as the leader does.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use crate::cases::harness::{Case, Cluster, Job, Node, Signal, TIMEOUT, Target, wait_until};
use crate::cases::proxy::sessions::{READ_WRITE, conninfo, start_proxy};
use crate::faults::disturbance::Disturbance;
use crate::network::Rule;

pub(crate) const CASES: &[Case] = &[
    Case::quick("disturbance-switch", |cluster| keeps_sessions(cluster, "quorum", &[Disturbance::Switch])),
    Case::full("disturbance-snapshot", |cluster| keeps_sessions(cluster, "quorum", &[Disturbance::Snapshot])),
    Case::full("disturbance-asynchronous", |cluster| {
        keeps_sessions(cluster, "off", &[Disturbance::Switch, Disturbance::Snapshot])
    }),
    Case::full("suspension-with-successor", with_successor),
    Case::full("suspension-direct-client", direct_client),
    Case::full("suspension-timeout", timeout),
    Case::full("suspension-agent-crash", agent_crash),
];

/// Longer than the lease and than `wal_receiver_timeout`.
const LENGTH: Duration = Duration::from_secs(7);

const SUSPENDED: &str = "asking the guard to suspend PostgreSQL";

/// Begins a transaction through the proxy, which commits once the client's directory has the file `commit`.
fn open_transaction(cluster: &Cluster, primary: &Node) -> Result<Job> {
    let wait = "\\! until rm commit 2>/dev/null; do sleep 0.1; done";
    let statements = ["BEGIN", "INSERT INTO marks DEFAULT VALUES", wait, "COMMIT"];
    let session = cluster.client().spawn_sql(&conninfo(READ_WRITE, "user=postgres"), &statements)?;
    primary.wait_sql("SELECT count(*) FROM pg_locks WHERE relation = 'marks'::regclass", "1")?;
    Ok(session)
}

fn keeps_sessions(cluster: &Cluster, mode: &str, disturbances: &[Disturbance]) -> Result<()> {
    cluster.dcs(json!({ "synchronous_mode": mode }));
    let [primary, first, second] = cluster.start()?;
    cluster.wait_electable(&[&first, &second])?;
    let _proxy = start_proxy(cluster, READ_WRITE, json!({}))?;
    primary.sql("CREATE TABLE marks ()")?;
    let postmaster = primary.processes()?.postmaster;
    let reloads = || primary.postgres_log().matches("\"synchronous_standby_names\" changed").count();
    primary.wait_sql(
        "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'async'",
        if mode == "off" { "2" } else { "0" },
    )?;
    let before = reloads();
    for disturbance in disturbances {
        let session = open_transaction(cluster, &primary)?;
        disturbance.inject(cluster, primary.host, LENGTH)?;
        cluster.client().sh("touch commit")?;
        session.wait(TIMEOUT)?.checked().with_context(|| format!("the transaction after {disturbance:?}"))?;
        cluster.wait_healthy()?;
        ensure!(primary.processes()?.postmaster == postmaster, "{disturbance:?} has ended the postmaster");
    }
    ensure!(primary.has_logged_event("primary_resumed"), "the primary was never suspended");
    ensure!(reloads() == before, "the synchronous standbys have changed");
    Ok(())
}

fn isolate(cluster: &Cluster, primary: &Node) -> Result<()> {
    cluster.lab().set_rules(Rule::isolate(primary.host))?;
    primary.wait_log(SUSPENDED)
}

fn answers(node: &Node) -> Result<bool> {
    Ok(node.try_run(&["pg_isready", "--timeout=1"])?.success)
}

/// A suspended primary that has been replaced runs no more, whatever signals it gets. The proxy ends its sessions.
fn with_successor(cluster: &Cluster) -> Result<()> {
    cluster.mode("quorum");
    let [primary, first, second] = cluster.start()?;
    cluster.wait_electable(&[&first, &second])?;
    let _proxy = start_proxy(cluster, READ_WRITE, json!({}))?;
    primary.sql("CREATE TABLE marks ()")?;
    let session = open_transaction(cluster, &primary)?;
    let postmaster = primary.processes()?.postmaster;
    isolate(cluster, &primary)?;
    wait_until("a standby is promoted", TIMEOUT, || Ok(first.is_ok("/primary") || second.is_ok("/primary")))?;
    cluster.client().sh("touch commit")?;
    ensure!(!session.wait(TIMEOUT)?.success, "the transaction has committed");
    primary.thaw();
    ensure!(!answers(&primary)?, "SIGCONT has resumed PostgreSQL");
    let status = primary.get("/patroni")?.text;
    ensure!(status.contains("\"state\":\"suspended\"") && !primary.is_ok("/health"), "{status}");
    cluster.lab().set_rules(Vec::new())?;
    primary.wait_ok("/replica")?;
    ensure!(primary.processes()?.postmaster != postmaster && !primary.has_logged_event("primary_resumed"));
    Ok(())
}

/// A client that still reaches a suspended primary gives up by its own keepalive settings. One without them keeps its session.
fn direct_client(cluster: &Cluster) -> Result<()> {
    cluster.configure(json!({ "primacy": { "suspend_timeout": "10min" } }));
    cluster.dcs(json!({ "failsafe_mode": false }));
    let [node] = cluster.start()?;
    let connect = |options: &str| {
        let conninfo = format!("host={} user=postgres dbname=postgres {options}", node.host.address());
        cluster.client().spawn_sql(&conninfo, &["SELECT pg_sleep(12)", "SELECT repeat('x', 1000000)"])
    };
    let impatient =
        connect("tcp_user_timeout=3000 keepalives_idle=1 keepalives_interval=1 keepalives_count=2")?;
    let patient = connect("")?;
    node.wait_sql("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'", "2")?;
    let cut = |rule| Rule { ports: vec![2379], ..rule };
    cluster.lab().set_rules(Rule::isolate(node.host).into_iter().map(cut).collect())?;
    node.wait_log(SUSPENDED)?;
    let output = impatient.wait(TIMEOUT)?;
    ensure!(output.text.contains("timed out"), "{}", output.text);
    cluster.lab().set_rules(Vec::new())?;
    patient.wait(TIMEOUT)?.checked().map(drop)
}

/// After `suspend_timeout`, the former primary is killed and serves reads as a standby.
fn timeout(cluster: &Cluster) -> Result<()> {
    cluster.configure(json!({ "primacy": { "suspend_timeout": "4s" } }));
    cluster.dcs(json!({ "failsafe_mode": false }));
    let [node] = cluster.start()?;
    isolate(cluster, &node)?;
    sleep(Duration::from_secs(1));
    ensure!(!answers(&node)?, "PostgreSQL still answers");
    node.wait_sql("SELECT pg_is_in_recovery()", "t")
}

/// The next agent does not inherit a suspension.
fn agent_crash(cluster: &Cluster) -> Result<()> {
    cluster.configure(json!({ "primacy": { "suspend_timeout": "10min" } }));
    cluster.dcs(json!({ "failsafe_mode": false }));
    let [node] = cluster.start()?;
    let postmaster = node.processes()?.postmaster;
    isolate(cluster, &node)?;
    node.signal(&[Target::Agent], Signal::Kill)?;
    wait_until("PostgreSQL is killed", TIMEOUT, || Ok(node.processes()?.postmaster != postmaster))?;
    cluster.lab().set_rules(Vec::new())?;
    node.wait_ok("/primary")
}
