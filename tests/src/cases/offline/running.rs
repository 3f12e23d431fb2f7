//! Takes over real Patroni clusters under load, without restarting PostgreSQL.

use crate::cluster::pgbench::ROWS;
use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::load::{self, Load, query};
use super::patroni::Patroni;
use crate::cases::harness::{Cluster, Job, Node, TIMEOUT, wait_until};
use crate::network::{CLIENT, Rule, SUBNET};

/// Patroni's keys are in the v2 keyspace, the files are laid out as on Debian, and the timeline is above 1.
pub(super) fn asynchronous(cluster: &Cluster) -> Result<()> {
    let _etcd = use_v2_keyspace(cluster)?;
    let mut patroni = Patroni::install(cluster)?;
    let [a, b, c] = cluster.nodes();
    use_debian_layout(&a, &[&b, &c])?;
    patroni.start(&[&a, &b, &c])?;
    patroni.ctl(&a, "switchover --force --candidate h2")?;
    patroni.wait_for_standbys(&b, &[&a, &c])?;
    a.rest("PATCH", "/config", json!({ "postgresql": { "parameters": { "work_mem": "7MB" } } }))?;
    load::create_tables(cluster, &b)?;
    let (load, before) = (Load::start(cluster, &b)?, postmasters(&[&a, &b, &c])?);
    let timeline = b.get("/patroni")?.body["timeline"].take();
    ensure!(timeline.as_u64() > Some(1), "the timeline is {timeline}");

    let report = b.cli(&["adopt", "--running", "--dry-run"])?.checked()?;
    ensure!(report.contains("role rewinder") && !report.contains("role replicator"), "{report}");
    patroni.pause_and_stop(&[&a, &b, &c])?;
    adopt(&b, &[&a, &c])?;
    start_and_resume(cluster, &[&a, &c, &b])?;
    let rows = load.finish(&b)?.to_string();
    ensure!(postmasters(&[&a, &b, &c])? == before, "a server was restarted");
    ensure!(b.get("/patroni")?.body["timeline"] == timeline, "the timeline has changed");
    ensure!(query(&b, "SHOW work_mem")? == "7MB", "the dynamic configuration was lost");
    // The running servers still read the files outside their data directories.
    b.cli(&["edit-config", "--force", "--set", "ttl=5", "--pg", "work_mem=9MB"])?.checked()?;
    for node in [&a, &b, &c] {
        node.wait_sql("SHOW work_mem", "9MB")?;
        node.wait_sql(ROWS, &rows)?;
    }

    b.crash()?;
    cluster.wait_primary()?.wait_sql(ROWS, &rows)?;
    b.start()?;
    cluster.wait_healthy()?;
    b.wait_sql(ROWS, &rows)?;
    b.wait_sql("SHOW maintenance_work_mem", "77MB")
}

/// Patroni's keys are in the v3 keyspace. Each unsafe state is refused, and the adoption is killed at several stages.
pub(super) fn synchronous(cluster: &Cluster) -> Result<()> {
    let mut patroni = Patroni::install(cluster)?;
    cluster.dcs(json!({ "synchronous_mode": true }));
    let [a, b, c] = cluster.nodes();
    patroni.start(&[&a, &b, &c])?;
    wait_until("a synchronous standby", TIMEOUT, || Ok(b.is_ok("/sync") || c.is_ok("/sync")))?;
    load::create_tables(cluster, &a)?;
    let (load, before) = (Load::start(cluster, &a)?, postmasters(&[&a, &b, &c])?);
    let watch = r"SELECT 'names=' || current_setting('synchronous_standby_names') \watch 0.02";
    let mut names = a.spawn(&["sh", "-c", r#"printf '%s\n' "$0" | psql -XAt"#, watch])?;

    dry_runs_change_nothing(cluster, &a)?;
    refused(&a, "is not paused")?;
    patroni.ctl(&a, "pause --wait")?;
    [&a, &b].into_iter().try_for_each(|node| patroni.stop(node))?;
    refused(&b, "running on h3")?;
    patroni.stop(&c)?;
    adopt_with_interruptions(&b)?;
    let early = b.try_run(&[&b.program(), "agent", &b.config_file()])?;
    ensure!(!early.success && early.text.contains("adoption is not complete"), "{}", early.text);
    refused(&a, "h3 is not prepared")?;
    c.cli(&["adopt", "--running"])?.checked()?;
    cluster.lab().set_rules(Rule::isolate(c.host))?;
    refused(&a, "h3 is unreachable")?;
    cluster.lab().set_rules(Vec::new())?;
    // The partition may have ended the replication connection.
    let streaming = format!(
        "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming' AND flush_lsn >= '{}'",
        query(&a, "SELECT pg_current_wal_lsn()")?
    );
    wait_until("both standbys stream", TIMEOUT, || Ok(query(&a, &streaming)? == "2"))?;
    adopt_with_interruptions(&a)?;
    adopt(&a, &[&b]).context("repeat a complete adoption")?;

    // The leader's agent must keep waiting for a standby whose agent has not started.
    a.start()?;
    wait_until("a quorum", TIMEOUT, || {
        Ok(cluster.etcdctl(&["get", "/service/lab/primacy/rule"])?.contains("acks"))
    })?;
    start_and_resume(cluster, &[&b, &c])?;
    load.finish(&a)?;
    ensure!(postmasters(&[&a, &b, &c])? == before, "a server was restarted");
    ensure!(
        names.is_running() && !names.text().contains("names=\n"),
        "commits did not always wait for a standby"
    );

    a.cli(&["edit-config", "--force", "--set", "ttl=5"])?.checked()?;
    let load = Load::start(cluster, &a)?;
    a.crash()?;
    let (acknowledged, leader) = (load.acknowledged()?, cluster.wait_primary()?);
    let rows: u64 = leader.sql(ROWS)?.parse()?;
    ensure!(rows >= acknowledged, "{rows} rows remain of {acknowledged}");
    Ok(())
}

/// One server has been restarted by its guard, and two have not. None is restarted on the way back.
pub(crate) fn back_to_patroni(cluster: &Cluster) -> Result<()> {
    let mut patroni = Patroni::install(cluster)?;
    cluster.dcs(json!({ "synchronous_mode": "quorum" }));
    let [a, b, c] = cluster.nodes();
    patroni.start(&[&a, &b, &c])?;
    load::create_tables(cluster, &a)?;
    patroni.pause_and_stop(&[&a, &b, &c])?;
    adopt(&a, &[&b, &c])?;
    start_and_resume(cluster, &[&a, &b, &c])?;
    cluster.switchover(&a, &b)?;
    cluster.wait_healthy()?;
    let (load, before) = (Load::start(cluster, &b)?, postmasters(&[&a, &b, &c])?);

    b.cli(&["pause"])?.checked()?;
    a.stop()?;
    let early = a.cli(&["adopt", "--revert"])?;
    ensure!(!early.success && early.text.contains("running on h2"), "{}", early.text);
    [&b, &c].into_iter().try_for_each(Node::stop)?;
    for node in [&a, &b, &c] {
        node.cli(&["adopt", "--revert"])?.checked()?;
    }
    patroni.start(&[&b, &a, &c])?;
    patroni.ctl(&b, "resume --wait")?;
    let rows = load.finish(&b)?.to_string();
    ensure!(postmasters(&[&a, &b, &c])? == before, "a server was restarted");

    // A guard that still supervised this standby would kill it at its promotion.
    patroni.ctl(&b, "switchover --force --candidate h1")?;
    patroni.wait_for_standbys(&a, &[&b, &c])?;
    ensure!(postmasters(&[&a])?[0] == before[0], "the promoted server was restarted");
    patroni.pause_and_stop(&[&a, &b, &c])?;
    adopt(&a, &[&b, &c])?;
    start_and_resume(cluster, &[&a, &b, &c])?;
    a.wait_sql(ROWS, &rows)
}

/// Patroni's keys are in Consul or ZooKeeper. patronictl keeps working after the takeover.
pub(crate) fn on_other_store(cluster: &Cluster) -> Result<()> {
    let mut patroni = Patroni::install(cluster)?;
    cluster.dcs(json!({ "synchronous_mode": true }));
    let [a, b, c] = cluster.nodes();
    patroni.start(&[&a, &b])?;
    c.start()?;
    c.wait_log(&format!("has initialized this scope in {}", cluster.etcd().store.name()))?;
    c.stop()?;
    ensure!(!c.data().join("PG_VERSION").exists(), "h3 has run initdb in Patroni's scope");
    wait_until("h3's member key expires", TIMEOUT, || {
        Ok(cluster.etcd().values("/service/lab/members/h3")?.is_empty())
    })?;
    wait_until("a synchronous standby", TIMEOUT, || Ok(b.is_ok("/sync")))?;

    load::create_tables(cluster, &a)?;
    let (load, before) = (Load::start(cluster, &a)?, postmasters(&[&a, &b])?);
    refused(&a, "is not paused")?;
    patroni.pause_and_stop(&[&a, &b])?;
    b.cli(&["adopt", "--running"])?.checked()?;
    a.cli(&["adopt", "--running", "--exclude", "h3"])?.checked()?;
    start_and_resume(cluster, &[&a, &b])?;
    let rows = load.finish(&a)?.to_string();
    ensure!(postmasters(&[&a, &b])? == before, "a server was restarted");

    c.start()?;
    cluster.wait_healthy()?;
    patroni.ctl(&b, "pause --wait")?;
    patroni.ctl(&b, "resume --wait")?;
    patroni.edit_config(&b, "-s ttl=5 -p work_mem=9MB")?;
    c.wait_sql("SHOW work_mem", "9MB")?;
    patroni.ctl(&a, "switchover --force --candidate h2")?;
    ensure!(cluster.wait_healthy()? == b, "h2 is not the primary");
    b.crash()?;
    cluster.wait_primary()?.wait_sql(ROWS, &rows)
}

fn adopt(primary: &Node, standbys: &[&Node]) -> Result<()> {
    standbys
        .iter()
        .chain([&primary])
        .try_for_each(|node| node.cli(&["adopt", "--running"])?.checked().map(drop))
}

/// Kills the command as soon as it has created each of its files, and then lets it finish.
fn adopt_with_interruptions(node: &Node) -> Result<()> {
    const SCRIPT: &str = r#""$0" adopt --running -c "$1" &
        until [ -e "$2" ] || ! kill -0 $!; do sleep 0.01; done; kill -KILL $!; wait; test -e "$2""#;
    for file in ["data/primacy.source.conf", "data/postgresql.conf.before-primacy", "data/primacy.json"] {
        node.run(&["sh", "-c", SCRIPT, &node.program(), &node.config_file(), file])?;
    }
    node.cli(&["adopt", "--running"])?.checked().map(drop)
}

fn start_and_resume(cluster: &Cluster, nodes: &[&Node]) -> Result<()> {
    nodes.iter().try_for_each(|node| node.start())?;
    let primary = cluster.wait_healthy()?;
    primary.cli(&["resume"])?.checked().map(drop)
}

fn refused(node: &Node, reason: &str) -> Result<()> {
    let output = node.cli(&["adopt", "--running"])?;
    ensure!(!output.success && output.text.contains(reason), "expected {reason:?}: {}", output.text);
    Ok(())
}

fn dry_runs_change_nothing(cluster: &Cluster, primary: &Node) -> Result<()> {
    let state = || -> Result<[String; 2]> {
        let keys = cluster.etcdctl(&["get", "--prefix", "--keys-only", "/service/"])?;
        Ok([keys, primary.sh("ls -A . data; cat data/*.conf")?])
    };
    let before = state()?;
    // Patroni has not read this file again, so it still applies the old lines and values.
    primary.configure(json!({ "postgresql": {
        "parameters": { "work_mem": "5MB", "shared_buffers": "40MB" },
        "pg_ident": ["admins alice postgres"],
    }}));
    let report = primary.cli(&["adopt", "--running", "--dry-run"])?.checked()?;
    let (now, later) = report.split_once("at the next restart").unwrap_or_default();
    let expected = [
        "is not paused",
        "running on h1",
        "running on h2",
        "h3 is not prepared",
        "work_mem: default -> '5MB'",
    ];
    ensure!(
        expected.iter().all(|line| now.contains(line)) && !report.contains("max_connections"),
        "{report}"
    );
    let expected =
        ["shared_buffers: '32MB' -> '40MB'", "pg_hba + local all postgres peer", "pg_ident + admins"];
    ensure!(expected.iter().all(|line| later.contains(line)), "{report}");
    let report = primary.cli(&["adopt", "--dry-run"])?.checked()?;
    ensure!(report.contains("the agent of h2 is running") && report.contains("work_mem"), "{report}");
    primary.configure(json!({ "postgresql": { "parameters": { "temp_buffers": "much" } } }));
    let report = primary.cli(&["adopt", "--running", "--dry-run"])?;
    ensure!(!report.success && report.text.contains("1 blocker"), "{}", report.text);
    primary.configure(json!({ "postgresql": { "parameters": { "temp_buffers": null } } }));
    ensure!(state()? == before, "a dry run has changed something");
    Ok(())
}

/// The process ID and start time of each postmaster.
fn postmasters(nodes: &[&Node]) -> Result<Vec<String>> {
    nodes.iter().map(|node| node.sh("sed -n '1p;3p' data/postmaster.pid")).collect()
}

fn use_v2_keyspace(cluster: &Cluster) -> Result<Job> {
    let endpoint = format!("{}:2479", CLIENT.address());
    cluster.configure(json!({ "etcd3": null, "etcd": { "host": endpoint } }));
    let (url, peer) = (format!("http://{endpoint}"), "http://127.0.0.1:2480");
    let command = format!(
        "etcd --enable-v2 --listen-client-urls {url} --advertise-client-urls {url} --listen-peer-urls {peer} \
         --initial-advertise-peer-urls {peer} --initial-cluster default={peer}"
    );
    let etcd = cluster.client().spawn(&command.split(' ').collect::<Vec<_>>())?;
    wait_until("etcd is up", TIMEOUT, || {
        cluster.etcdctl(&["get", "/"]).map(|_| etcd.text().contains("ready to serve"))
    })?;
    Ok(etcd)
}

/// Creates a cluster on `first`, and gives each node a configuration directory as `pg_createcluster` does. The
/// `pg_hba.conf` in it has no line for the socket, and the configuration has no `pg_hba`.
fn use_debian_layout(first: &Node, others: &[&Node]) -> Result<()> {
    first.sh("initdb -N -k && rm data/*.conf && touch data/postgresql.auto.conf")?;
    for node in others.iter().chain([&first]) {
        node.configure(json!({ "postgresql": { "config_dir": node.home().join("etc"), "pg_hba": null } }));
        node.sh(&format!(
            r#"mkdir -p etc/conf.d && cd etc && touch pg_ident.conf
            echo 'maintenance_work_mem = 77MB' > conf.d/memory.conf
            printf '%s\n' 'host replication replicator {SUBNET} md5' 'host all all {SUBNET} trust' > pg_hba.conf
            printf '%s\n' "data_directory = '$PGDATA'" "hba_file = '$PWD/pg_hba.conf'" \
                "ident_file = '$PWD/pg_ident.conf'" "include_dir = 'conf.d'" > postgresql.conf
            # Patroni would otherwise restore the leader's base file, whose paths are not this host's.
            cp postgresql.conf postgresql.base.conf"#
        ))?;
    }
    first.sh(
        "echo \"CREATE ROLE replicator LOGIN REPLICATION PASSWORD 'lab-replication'; CREATE ROLE rewinder SUPERUSER LOGIN\" \
         | postgres --single -D etc postgres",
    )
    .map(drop)
}
