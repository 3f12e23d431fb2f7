//! `primacy doctor`, `primacy list` and the metrics name the common causes of an outage.

use anyhow::{Result, ensure};

use super::doctor::expect;
use crate::cases::harness::{Case, Cluster, Job, Node, TIMEOUT, wait_until};
use crate::network::{Action, Peer, Rule};

pub(crate) const CASES: &[Case] =
    &[Case::full("doctor-sessions", sessions), Case::full("doctor-replication", replication)];

fn sessions(cluster: &Cluster) -> Result<()> {
    let [node] = cluster.start()?;
    node.sql("CREATE TABLE orders (id int)")?;
    lock_queue(&node)?;
    retained_wal(&node)?;

    println!("  all connections are in use");
    let limit = "SELECT current_setting('max_connections')::int - 3";
    let _clients = node.spawn(&[
        "sh",
        "-c",
        &format!("for n in $(seq {}); do psql -Xqc 'SELECT pg_sleep(600)' & done; wait", node.sql(limit)?),
    ])?;
    expect(&node, &[("critical postgres.connections h1", "refuses new connections")])?;
    wait_metric(&node, "primacy_connections{", |count| count >= 90)?;
    node.sh("pkill -INT -x psql")?;

    println!("  new sessions fail");
    node.sql("ALTER ROLE CURRENT_USER NOLOGIN")?;
    expect(&node, &[("critical postgres.connections h1", "is not permitted to log in")]).map(drop)
}

fn lock_queue(node: &Node) -> Result<()> {
    println!("  a migration waits for an idle transaction, and a query for the migration");
    let _idle = spawn_sql(node, &["BEGIN", "TABLE orders", r"\! sleep 600"])?;
    let idle = "FROM pg_stat_activity WHERE state = 'idle in transaction' AND query = 'TABLE orders'";
    node.wait_sql(&format!("SELECT count(*) {idle}"), "1")?;
    let pid = node.sql(&format!("SELECT pid {idle}"))?;
    let _migration = spawn_sql(node, &["ALTER TABLE orders ADD note text"])?;
    node.wait_sql("SELECT count(*) FROM pg_locks WHERE NOT granted", "1")?;
    let query = spawn_sql(node, &["TABLE orders"])?;
    expect(node, &[("warning postgres.locks h1", &format!("pg_terminate_backend({pid})"))])?;
    wait_metric(node, "primacy_lock_waiting_sessions{", |count| count == 2)?;
    node.sql(&format!("SELECT pg_terminate_backend({pid})"))?;
    query.wait(TIMEOUT)?.checked().map(drop)
}

fn retained_wal(node: &Node) -> Result<()> {
    println!("  a slot has no consumer");
    node.sql("SELECT pg_create_physical_replication_slot('stopped', true)")?;
    for _ in 0..66 {
        node.sql("INSERT INTO orders VALUES (1); SELECT pg_switch_wal()")?;
    }
    expect(node, &[("warning postgres.retained_wal h1", "slot stopped retains")])?;
    wait_metric(node, "primacy_slot_retained_bytes{", |bytes| bytes >= 1 << 30)?;
    node.sql("SELECT pg_drop_replication_slot('stopped')").map(drop)
}

fn replication(cluster: &Cluster) -> Result<()> {
    let [first, second] = cluster.start()?;
    cluster.wait_electable(&[&second])?;

    println!("  replay hangs");
    let startup = second.sql("SELECT pid FROM pg_stat_activity WHERE backend_type = 'startup'")?;
    second.run(&["kill", "-STOP", &startup])?;
    first.sql("CREATE TABLE orders (id int)")?;
    expect(&first, &[("warning cluster.members h2", "has replayed none")])?;
    wait_metric(&second, "primacy_replay_stalled_seconds{", |seconds| seconds >= 10)?;
    second.run(&["kill", "-CONT", &startup])?;
    wait_metric(&second, "primacy_replay_stalled_seconds{", |seconds| seconds == 0)?;

    println!("  a firewall blocks replication");
    let rule = Rule {
        from: Peer::Only(second.host),
        to: Peer::Only(first.host),
        ports: vec![5432],
        action: Action::Drop,
    };
    cluster.lab().set_rules(vec![rule])?;
    expect(&first, &[("warning cluster.members h2", "no WAL arrives from h1: ")])?;
    cluster.lab().set_rules(Vec::new())?;
    cluster.wait_healthy()?;
    cluster.wait_electable(&[&second])?;

    println!("  the primary's host is lost");
    first.crash()?;
    second.wait_ok("/primary")?;
    wait_output(&second, "doctor", "there was a failover from h1 to h2")?;
    wait_output(&second, "list", "h1 is down")?;
    second.cli(&["forget", "h1"])?.checked()?;
    let list = second.cli(&["list"])?.checked()?;
    ensure!(!list.contains("h1"), "{list}");
    Ok(())
}

fn spawn_sql(node: &Node, statements: &[&str]) -> Result<Job> {
    let mut words = vec!["psql", "-Xq", "-vON_ERROR_STOP=1"];
    words.extend(statements.iter().flat_map(|statement| ["-c", statement]));
    node.spawn(&words)
}

fn wait_output(node: &Node, command: &str, expected: &str) -> Result<()> {
    wait_until(&format!("{command} prints {expected:?}"), TIMEOUT, || {
        let text = node.cli(&[command])?.text;
        ensure!(text.contains(expected), "{text}");
        Ok(true)
    })
}

fn wait_metric(node: &Node, start: &str, is_expected: impl Fn(u64) -> bool) -> Result<()> {
    wait_until(&format!("the metric {start} has its value"), TIMEOUT, || {
        let page = node.get("/metrics")?.text;
        let samples = page.lines().filter(|line| line.starts_with(start));
        Ok(samples.filter_map(|line| line.rsplit(' ').next()?.parse().ok()).any(&is_expected))
    })
}
