//! Planned role changes behind PgBouncer.

use crate::cluster::pgbench::{self, Pgbench, ROWS};
use std::fs;

use anyhow::{Result, ensure};
use serde_json::json;

use super::{long_transaction, spawn_switchover, start};
use crate::cases::harness::{Cluster, Node, TIMEOUT, wait_until};
use crate::cluster::pgbouncer::{Pooler, section, write_member_files};
use crate::network::{CLIENT, NODES};
use crate::system::{packages, paths};

/// A busy test machine can stall a transaction for longer than the default.
fn long_timeouts() -> serde_json::Value {
    json!({ "drain_timeout": 30, "pause_timeout": 100 })
}

fn create_tables(primary: &Node) -> Result<()> {
    pgbench::create_tables(primary, "", 1)
}

/// Waits until the cluster is healthy and the clients have committed on its primary, which is returned.
fn keep_committing(cluster: &Cluster, loads: &mut [Pgbench]) -> Result<Node> {
    let primary = cluster.wait_healthy()?;
    let before = primary.sql(ROWS)?.parse::<u64>()?;
    let committed = wait_until("pgbench commits", TIMEOUT, || {
        Ok(loads.iter_mut().any(|load| load.check().is_err())
            || primary.sql(ROWS)?.parse::<u64>()? > before + 20)
    });
    loads.iter_mut().try_for_each(Pgbench::check)?;
    committed.map(|()| primary)
}

/// Ends the load, and checks that the primary has exactly the transactions that the clients have counted.
fn finish(primary: &Node, loads: impl IntoIterator<Item = Pgbench>) -> Result<()> {
    let transactions = loads.into_iter().map(Pgbench::finish).sum::<Result<u64>>()?;
    assert_eq!(primary.sql(ROWS)?, transactions.to_string());
    println!("  {transactions} transactions, none failed");
    Ok(())
}

/// One PgBouncer runs on the client host and one on a member. Some clients open a connection for each transaction.
pub(crate) fn twenty_switchovers(cluster: &Cluster) -> Result<()> {
    cluster.mode("quorum");
    let [_, _, third] = cluster.nodes();
    let (remote, local) =
        (Pooler::start(&cluster.client(), CLIENT, "")?, Pooler::start(&third, third.host, "")?);
    println!("  {}", remote.admin("SHOW VERSION")?);
    cluster.configure(section(&[&remote, &local]));
    cluster.configure(json!({ "primacy": { "pgbouncer": long_timeouts() } }));
    let nodes = cluster.start::<3>()?;
    create_tables(&nodes[0])?;
    [&remote, &local].iter().try_for_each(|pooler| pooler.wait_serves(nodes[0].host))?;
    let mut loads =
        [remote.pgbench("-c 6 -R 80")?, remote.pgbench("-c 2 -R 4 -C")?, local.pgbench("-c 2 -R 20")?];
    let mut primary = keep_committing(cluster, &mut loads)?;
    for round in 1..=20 {
        let next = &nodes[round % nodes.len()];
        cluster.wait_electable(&[next])?;
        cluster.switchover(&primary, next)?;
        primary = keep_committing(cluster, &mut loads)?;
        assert_eq!(&primary, next);
    }
    ensure!(!nodes.iter().any(|node| node.log().contains("$ecret")), "a log has the password");
    finish(&primary, loads)
}

/// A rolling restart whose command is killed. The agents finish it, and no transaction fails.
pub(super) fn rolling_restart(cluster: &Cluster) -> Result<()> {
    let pooler = Pooler::start(&cluster.client(), CLIENT, "")?;
    cluster.configure(section(&[&pooler]));
    cluster.configure(json!({ "primacy": { "pgbouncer": long_timeouts() } }));
    let [first, second] = cluster.start()?;
    create_tables(&first)?;
    pooler.wait_serves(first.host)?;
    let mut loads = [pooler.pgbench("-c 2 -R 50")?];
    keep_committing(cluster, &mut loads)?;
    let command =
        first.spawn(&[&first.program(), "restart", "--rolling", "--force", "-c", &first.config_file()])?;
    wait_until("the standby restarts", TIMEOUT, || Ok(command.text().contains("restarting the standby")))?;
    drop(command);
    let steps = second.cli(&["procedure", "--follow"])?.checked()?;
    ensure!(steps.contains("switching over from h1 to h2") && steps.ends_with("complete"), "{steps}");
    assert_eq!(keep_committing(cluster, &mut loads)?, second);
    finish(&second, loads)
}

/// Every other way to stop a primary on purpose, over TLS.
pub(crate) fn every_kind(cluster: &Cluster) -> Result<()> {
    let client = cluster.client();
    client.sh(&format!(
        "openssl req -x509 -newkey rsa:2048 -nodes -days 1 -subj /CN=pooler -addext subjectAltName=IP:{} \
         -keyout pooler.key -out pooler.crt",
        CLIENT.address()
    ))?;
    let tls =
        "client_tls_sslmode = require\nclient_tls_key_file = pooler.key\nclient_tls_cert_file = pooler.crt";
    let pooler = Pooler::start(&client, CLIENT, &format!("{tls}\nauth_type = md5"))?;
    cluster.configure(section(&[&pooler]));
    cluster.configure(json!({ "primacy": { "pgbouncer": long_timeouts() } }));
    cluster.configure(json!({ "primacy": { "pgbouncer": { "cacert": client.home().join("pooler.crt") } } }));
    let [first, second] = cluster.start()?;
    create_tables(&first)?;
    pooler.wait_serves(first.host)?;
    let mut loads = [pooler.pgbench("-c 4 -R 100")?];
    let mut run = |arguments: &[&str]| {
        println!("  primacy {}", arguments.join(" "));
        first.cli(arguments)?.checked()?;
        keep_committing(cluster, &mut loads)
    };
    run(&["list"])?;
    assert_eq!(run(&["switchover", "--force"])?, second);
    assert_eq!(run(&["restart", "h2", "--force"])?, second);
    assert_eq!(run(&["restart", "--rolling", "--force"])?, first);
    run(&["pause", "--wait"])?;
    assert_eq!(run(&["restart", "h1", "--force"])?, first);
    run(&["resume", "--wait"])?;
    let soon = first.run(&["date", "-u", "-d", "5 seconds", "+%FT%TZ"])?;
    first.cli(&["switchover", "--force", "--candidate", "h2", "--scheduled", &soon])?.checked()?;
    second.wait_ok("/primary")?;
    keep_committing(cluster, &mut loads)?;
    println!("  the primary's agent stops");
    second.stop()?;
    assert_eq!(keep_committing(cluster, &mut loads)?, first);
    finish(&first, loads)?;

    println!("  the last agent does not leave a pause behind");
    first.stop()?;
    ensure!(!pooler.is_paused("primacy_pause")?, "PgBouncer is paused");
    Ok(())
}

/// HAProxy closes the sessions to a member that fails its check.
pub(crate) fn behind_haproxy(cluster: &Cluster) -> Result<()> {
    packages::install_tools()?;
    let client = cluster.client();
    let server =
        |host: crate::network::Host| format!("  server {host} {}:5432 check port 8008\n", host.address());
    let proxy = format!(
        "listen primary\n  bind 127.0.0.1:5000\n  timeout connect 5s\n  timeout client 1h\n  timeout server 1h\n  \
         timeout check 10s\n  option httpchk OPTIONS /primary\n  http-check expect status 200\n  \
         default-server inter 500ms fall 2 rise 1 on-marked-down shutdown-sessions\n{}",
        NODES.map(server).concat()
    );
    fs::write(client.home().join("haproxy.cfg"), proxy)?;
    let haproxy = paths::program("haproxy").unwrap_or_default().display().to_string();
    let _proxy = client.spawn(&[&haproxy, "-db", "-f", "haproxy.cfg"])?;
    switch_behind(cluster, "127.0.0.1", 2)
}

/// `primacy proxy` holds new connections, so the resume needs no delay.
pub(crate) fn behind_the_proxy(cluster: &Cluster) -> Result<()> {
    cluster.mode("quorum");
    let [first] = cluster.nodes();
    first.configure(json!({ "primacy": { "require_proxy_source": false } }));
    first.configure(json!({ "proxy": { "read_write": format!("{}:5000", first.host.address()) } }));
    switch_behind(cluster, &first.host.address(), 0)
}

/// Switches over while PgBouncer connects to port 5000 of `proxy`, and only its database `postgres` is paused.
fn switch_behind(cluster: &Cluster, proxy: &str, resume_delay: u64) -> Result<()> {
    let entries = format!("[databases]\npostgres = host={proxy} port=5000\nprimacy_pause_postgres = port=1");
    let pooler = Pooler::start(&cluster.client(), CLIENT, &entries)?;
    cluster.configure(section(&[&pooler]));
    cluster.configure(json!({ "primacy": { "pgbouncer": long_timeouts() } }));
    let keys = json!({ "config_dir": null, "databases": ["postgres"], "resume_delay": resume_delay });
    cluster.configure(json!({ "primacy": { "pgbouncer": keys } }));
    let nodes = cluster.start::<2>()?;
    create_tables(&nodes[0])?;
    pooler.wait_serves(nodes[0].host)?;
    let mut loads = [pooler.pgbench("-c 4 -R 100")?];
    let mut primary = keep_committing(cluster, &mut loads)?;
    for round in 1..=3 {
        cluster.switchover(&primary, &nodes[round % 2])?;
        primary = keep_committing(cluster, &mut loads)?;
    }
    finish(&primary, loads)
}

/// A transaction that outlasts the drain fails alone. An operator's pauses survive a switchover.
pub(crate) fn operator_and_long_transactions(cluster: &Cluster) -> Result<()> {
    let ([first, second], pooler) = start(cluster, json!({ "drain_timeout": 4, "pause_timeout": 100 }))?;
    let entries = "postgres = {server}\nother = {server} dbname=postgres\nsessions = {server} dbname=postgres pool_mode=session";
    write_member_files(&cluster.client(), "pgbouncer.ini", entries, "primacy_pause")?;
    pooler.admin("RELOAD")?;
    pooler.admin("PAUSE other")?;
    let long = long_transaction(&pooler, &first)?;
    let switchover = spawn_switchover(cluster, &first)?;
    pooler.wait_marked(true)?;
    let held = pooler.spawn_sql(&["SELECT host(inet_server_addr())"])?;
    switchover.wait(TIMEOUT)?.checked()?;
    // PgBouncer 1.25 sends a notice to a client that has waited for 5 s.
    let output = held.wait(TIMEOUT)?.checked()?;
    ensure!(output.ends_with(&second.host.address()), "the held query returned {output}");
    ensure!(!long.wait(TIMEOUT)?.success, "the long transaction has succeeded");
    first.wait_log("the shutdown will abort them")?;
    ensure!(pooler.is_paused("other")?, "the operator's pause of one database has ended");

    println!("  a session is not awaited");
    let session = cluster.client().spawn_sql(&pooler.conninfo("sessions"), &["SELECT pg_sleep(600)"])?;
    second.wait_sql("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'", "1")?;
    cluster.wait_healthy()?;
    cluster.switchover(&second, &first)?;
    ensure!(!session.wait(TIMEOUT)?.success, "the session has survived");
    ensure!(!second.log().contains("the shutdown will abort them"), "the drain has waited for a session");
    pooler.wait_serves(first.host)?;

    println!("  an operator has paused all databases");
    pooler.admin("PAUSE")?;
    let mut held = pooler.spawn_sql(&["SELECT host(inet_server_addr())"])?;
    cluster.wait_healthy()?;
    cluster.switchover(&first, &second)?;
    wait_until("PgBouncer is repointed", TIMEOUT, || Ok(pooler.admin("SHOW DATABASES")?.contains("|h2|")))?;
    ensure!(held.is_running() && !pooler.is_paused("primacy_pause")?, "the agents took the pause over");
    pooler.admin("RESUME")?;
    held.wait(TIMEOUT)?;
    pooler.wait_serves(second.host)
}
