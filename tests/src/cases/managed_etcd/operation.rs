//! Cases in which the agents run etcd.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::cases::harness::{Case, Cluster, Node, Signal, TIMEOUT, Target, wait_until};
use crate::client::Etcd;
use crate::host::Service;
use crate::host::managed_etcd::ManagedEtcd;

pub(crate) const CASES: &[Case] = &[
    Case::quick("managed-etcd-outlives-agent", outlives_agent),
    Case::full("managed-etcd-two-hosts", two_hosts),
    Case::full("managed-etcd-witness", witness),
    Case::full("managed-etcd-leader-placement", leader_placement),
    Case::full("managed-etcd-leave", leave),
    Case::full("managed-etcd-size", size_levels_off),
    Case::full("managed-etcd-no-space", no_space),
];

const MIB: u64 = 1 << 20;

/// Makes the nodes run etcd with these further settings, and lets the first one create the cluster.
pub(crate) fn manage(cluster: &Cluster, settings: Value) -> Result<Etcd> {
    for node in cluster.nodes::<3>() {
        let member = cluster.lab().managed_etcd(node.host);
        member.install()?;
        node.configure(json!({ "etcd3": { "hosts": ManagedEtcd::endpoints() }, "primacy": { "etcd": member.section() } }));
        node.configure(json!({ "primacy": { "etcd": settings } }));
    }
    let [first] = cluster.nodes();
    cluster.lab().managed_etcd(first.host).allow_bootstrap()?;
    Etcd::new(cluster.lab())
}

fn etcd_pid(node: &Node) -> Result<i32> {
    node.processes()?.etcd.with_context(|| format!("etcd is not running on {node:?}"))
}

fn wait_writable(etcd: &Etcd, node: &Node) -> Result<()> {
    wait_until("etcd accepts writes", TIMEOUT, || etcd.put(node.host, "/probe", b"x").map(|()| true))
}

fn outlives_agent(cluster: &Cluster) -> Result<()> {
    let etcd = manage(cluster, json!({}))?;
    let [node] = cluster.start()?;
    let (pid, id) = (etcd_pid(&node)?, etcd.member(node.host)?.id);
    node.stop()?;
    etcd.put(node.host, "/probe", b"written without an agent")?;
    node.start()?;
    node.wait_ok("/primary")?;
    let agent = node.processes()?.agent;
    node.signal(&[Target::Agent], Signal::Kill)?;
    wait_until("a new agent", TIMEOUT, || Ok(node.processes()?.agent.is_some_and(|new| Some(new) != agent)))?;
    node.wait_ok("/primary")?;
    assert_eq!(etcd_pid(&node)?, pid);

    // This agent is not etcd's parent, but it must still notice the exit.
    node.signal(&[Target::Etcd], Signal::Kill)?;
    wait_until("a new etcd", TIMEOUT, || Ok(etcd_pid(&node)? != pid))?;
    wait_writable(&etcd, &node)?;
    assert_eq!(etcd.member(node.host)?.id, id);
    Ok(())
}

/// The loss of the second host must not stop etcd, and the loss of the first must be recoverable from the second.
fn two_hosts(cluster: &Cluster) -> Result<()> {
    let etcd = manage(cluster, json!({}))?;
    let [first, second] = cluster.start()?;
    first.sql("CREATE TABLE t AS SELECT 42 AS n")?;
    wait_until("a learner", TIMEOUT, || Ok(etcd.member(second.host)?.is_learner))?;
    second.crash()?;
    wait_writable(&etcd, &first)?;
    first.sql("INSERT INTO t VALUES (1)")?;
    second.start()?;
    assert_eq!(cluster.wait_healthy()?, first);
    second.wait_sql("SELECT sum(n) FROM t", "43")?;
    wait_until("the learner knows that the standby is electable", TIMEOUT, || {
        let endpoint = format!("--endpoints={}:2379", second.host.address());
        let rule = cluster.etcdctl(&[&endpoint, "get", "--consistency=s", "/service/lab/primacy/rule"])?;
        Ok(rule.contains(&second.name()))
    })?;

    first.crash()?;
    second.stop()?;
    second.cli(&["etcd", "stop"])?.checked()?;
    second.cli(&["etcd", "recover", "--accept-loss"])?.checked()?;
    second.start()?;
    second.wait_ok("/primary")?;
    assert_eq!(second.sql("SELECT count(*) FROM t")?, "2");
    assert_eq!(etcd.member_names(second.host)?, [second.name()]);
    Ok(())
}

/// Two databases and a witness survive the loss of each host in turn.
fn witness(cluster: &Cluster) -> Result<()> {
    let etcd = manage(cluster, json!({}))?;
    cluster.mode("quorum");
    let [first, second, witness] = cluster.nodes();
    witness.configure(
        json!({ "postgresql": null, "bootstrap": null, "watchdog": null, "primacy": { "witness": true } }),
    );
    cluster.start::<2>()?;
    // The harness would wait for a started node to stream.
    cluster.lab().set_enabled(witness.host, Service::Agent, true)?;
    etcd.wait_until_complete()?;
    first.sql("CREATE TABLE t (n int)")?;
    for (round, (lost, survivor)) in [(&first, &second), (&second, &first)].into_iter().enumerate() {
        assert_eq!(cluster.wait_healthy()?, *lost);
        lost.sql("INSERT INTO t VALUES (1)")?;
        lost.crash()?;
        survivor.wait_ok("/primary")?;
        survivor.sql("INSERT INTO t VALUES (1)")?;
        assert_eq!(survivor.sql("SELECT count(*) FROM t")?, (2 * round + 2).to_string());
        lost.start()?;
        etcd.wait_until_complete()?;
    }
    assert_eq!(cluster.wait_healthy()?, first);
    ensure!(
        witness.processes()?.postmaster.is_none() && !witness.is_ok("/replica") && !witness.is_ok("/primary")
    );
    witness.crash()?;
    wait_writable(&etcd, &first)?;
    cluster.switchover(&first, &second)
}

fn leader_placement(cluster: &Cluster) -> Result<()> {
    let etcd = manage(cluster, json!({}))?;
    let nodes = cluster.start::<3>()?;
    etcd.wait_until_complete()?;
    // The first node has created etcd and is the primary.
    wait_until("etcd's leader leaves the first primary", TIMEOUT, || Ok(etcd.leader()? != nodes[0].host))?;
    let leader = etcd.leader()?;
    let next = nodes.iter().find(|node| node.host == leader).context("the etcd leader's node")?;
    cluster.switchover(&nodes[0], next)?;
    wait_until("etcd's leader leaves the new primary", TIMEOUT, || Ok(etcd.leader()? != next.host))?;
    let term = etcd.member(etcd.leader()?)?.term;
    // Longer than the pause between two handovers.
    std::thread::sleep(Duration::from_secs(35));
    assert_eq!(etcd.member(next.host)?.term, term, "leadership keeps moving");
    assert_eq!(cluster.wait_healthy()?, *next);
    Ok(())
}

fn leave(cluster: &Cluster) -> Result<()> {
    let etcd = manage(cluster, json!({}))?;
    let [first, second, third] = cluster.start()?;
    etcd.wait_until_complete()?;
    third.crash()?;
    for (node, command) in
        [(&second, &["etcd", "leave", "--force"][..]), (&first, &["etcd", "remove", "h2", "--force"])]
    {
        let output = node.cli(command)?;
        ensure!(!output.success && output.text.contains("h3"), "{command:?} with h3 down: {}", output.text);
    }
    third.start()?;
    etcd.wait_until_complete()?;
    etcd.move_leader(third.host)?;
    third.cli(&["etcd", "leave", "--force"])?.checked()?;
    wait_until("the member stops", TIMEOUT, || Ok(third.processes()?.etcd.is_none()))?;
    third.stop()?;
    third.start()?;
    assert_eq!(cluster.wait_healthy()?, first);
    // Longer than etcd refuses new members after a change.
    std::thread::sleep(Duration::from_secs(8));
    assert_eq!(etcd.member_names(first.host)?, ["h1", "h2"]);
    wait_writable(&etcd, &first)
}

/// Overwrites one key, which stands in for months of heartbeats.
fn size_levels_off(cluster: &Cluster) -> Result<()> {
    const WRITES_PER_PERIOD: u64 = 100;
    const VALUE: [u8; 16 << 10] = [b'x'; 16 << 10];
    let etcd = manage(cluster, json!({ "history": "2s" }))?;
    let [first, ..] = cluster.start::<3>()?;
    etcd.wait_until_complete()?;
    let mut sizes = Vec::new();
    for _ in 0..10 {
        let end = Instant::now() + Duration::from_secs(4);
        for _ in 0..WRITES_PER_PERIOD {
            wait_until("a write", TIMEOUT, || etcd.put(first.host, "/churn", &VALUE).map(|()| true))?;
        }
        std::thread::sleep(end.saturating_duration_since(Instant::now()));
        sizes.push(etcd.members()?.iter().map(|member| member.db_size).max().context("no member responds")?);
    }
    println!(
        "largest etcd database after each 1,600 kB of writes, in kB: {:?}",
        Vec::from_iter(sizes.iter().map(|size| size >> 10))
    );
    let second_half = 5 * WRITES_PER_PERIOD * VALUE.len() as u64;
    ensure!(sizes[9].saturating_sub(sizes[4]) < second_half / 4, "the database keeps growing: {sizes:?}");
    assert_eq!(cluster.wait_healthy()?, first);
    Ok(())
}

fn no_space(cluster: &Cluster) -> Result<()> {
    let etcd = manage(cluster, json!({ "quota_bytes": 8 * MIB }))?;
    let [first, ..] = cluster.start::<3>()?;
    etcd.wait_until_complete()?;
    let mut refusals = (0..400).filter_map(|_| etcd.put(first.host, "/churn", &[b'x'; 128 << 10]).err());
    ensure!(
        refusals.any(|error| error.to_string().contains("space exceeded")),
        "etcd never ran out of space"
    );
    wait_writable(&etcd, &first)?;
    wait_until("all databases are defragmented", TIMEOUT, || {
        Ok(etcd.members()?.iter().filter(|member| member.db_size < 2 * MIB).count() == 3)
    })?;
    assert_eq!(cluster.wait_healthy()?, first);

    // Below the quota, the members are defragmented one by one and the leader hands over first.
    for _ in 0..24 {
        wait_until("a write", TIMEOUT, || etcd.put(first.host, "/churn", &[b'x'; 128 << 10]).map(|()| true))?;
    }
    let leader = etcd.member(etcd.leader()?)?;
    ensure!(leader.db_size > 2 * MIB, "{leader:?}");
    let endpoint = format!("--endpoints={}:2379", leader.host.address());
    cluster.etcdctl(&[&endpoint, "compact", "--physical", &leader.revision.to_string()])?;
    wait_until("all databases are defragmented again", TIMEOUT, || {
        Ok(etcd.members()?.iter().filter(|member| member.db_size < 2 * MIB).count() == 3)
    })?;
    ensure!(etcd.member(leader.host)?.term > leader.term, "the leader was defragmented without a handover");
    assert_eq!(cluster.wait_healthy()?, first);
    Ok(())
}
