//! Cases for the `route` checks of `primacy doctor`.

use std::fs;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use crate::cases::harness::{Case, Cluster, Node, TIMEOUT, wait_until};
use crate::cluster::pgbouncer::{Pooler, section};
use crate::network::{Action, CLIENT, Peer, Rule, SUBNET};

pub(crate) const CASES: &[Case] = &[
    Case::full("routes-proxy", standalone_proxy),
    Case::full("routes-embedded", embedded_proxy),
    Case::full("routes-pgbouncer", pgbouncer),
];

/// Waits until `check` has a result with this status and text. With `ok`, all of its results must have that status.
fn expect(node: &Node, check: &str, status: &str, text: &str) -> Result<()> {
    println!("  {status}: {text}");
    wait_until(&format!("{check} is {status} with {text:?}"), TIMEOUT, || {
        let report: Value = serde_json::from_str(&node.cli(&["doctor", "-o", "json"])?.text)?;
        let found: Vec<_> =
            report["checks"].as_array().into_iter().flatten().filter(|it| it["id"] == check).collect();
        let has_it =
            found.iter().any(|it| it["status"] == status && it["message"].to_string().contains(text));
        ensure!(
            has_it && (status != "ok" || found.iter().all(|it| it["status"] == "ok")),
            "{}",
            json!(found)
        );
        Ok(true)
    })
}

/// Drops the client host's packets to one port of `node`, and no others.
fn block(cluster: &Cluster, node: &Node, port: u16) -> Result<()> {
    let rule =
        Rule { from: Peer::Only(CLIENT), to: Peer::Only(node.host), ports: vec![port], action: Action::Drop };
    cluster.lab().set_rules(vec![rule]).map(drop)
}

fn reload(node: &Node, patch: Value) -> Result<()> {
    node.configure(patch);
    node.cli(&["reload", &node.name()])?.checked().map(drop)
}

fn set_hba(node: &Node, line: &str) -> Result<()> {
    reload(node, json!({ "postgresql": { "pg_hba": ["local all all trust", line] } }))
}

fn standalone_proxy(cluster: &Cluster) -> Result<()> {
    let ([first, second], client) = (cluster.start()?, cluster.client());
    let expect = |status, text| expect(&second, "route.proxy", status, text);
    expect("skipped", "no proxy")?;
    let member = format!("--member={}:8008", first.host.address());
    let proxy = client.spawn(&[
        &first.program(),
        "proxy",
        "--scope=lab",
        &member,
        "--read-write=127.0.0.1:5000",
        "--max-connections=1",
    ])?;
    expect("ok", "reaches the primary")?;
    block(cluster, &second, 8008)?;
    expect("warning", "cannot connect to the agent of h2")?;
    block(cluster, &first, 5432)?;
    expect("critical", "cannot connect to PostgreSQL")?;
    block(cluster, &first, 8008)?;
    expect("critical", "knows no primary")?;
    cluster.lab().set_rules(Vec::new())?;
    expect("ok", "reaches the primary")?;
    let session = client.spawn_sql("host=127.0.0.1 port=5000", &["\\! sleep 600"])?;
    expect("critical", "connection limit")?;
    drop(session);
    set_hba(&first, "host all all 127.0.0.1/32 md5")?;
    expect("critical", "admits no application")?;
    drop(proxy);
    expect("warning", "has reached no agent")
}

fn embedded_proxy(cluster: &Cluster) -> Result<()> {
    const SOURCE: &str = "127.0.0.9";
    cluster.configure(json!({ "primacy": { "require_proxy_source": false } }));
    let [member, _] = cluster.start()?;
    let address = member.host.address();
    reload(&member, json!({ "proxy": { "read_write": format!("{address}:8008") } }))?;
    expect(&member, "route.proxy", "critical", "is not running")?;
    reload(&member, json!({ "proxy": { "read_write": format!("{address}:5000") } }))?;
    expect(&member, "route.proxy", "ok", "reaches the primary")?;
    expect(&member, "route.access", "critical", "without a password")?;
    member.wait_log("Set proxy.source_address")?;
    let validation =
        member.try_run(&[&member.program(), "validate", "--ignore-listen-port", &member.config_file()])?;
    ensure!(validation.text.contains("Set proxy.source_address"), "{}", validation.text);
    cluster.nodes::<2>().iter().try_for_each(|node| set_hba(node, "host all all all md5"))?;
    expect(&member, "route.access", "warning", "replication and rewind")?;

    reload(&member, json!({ "proxy": { "source_address": CLIENT.address() } }))?;
    member.wait_log("proxy.source_address: cannot use")?;
    reload(&member, json!({ "proxy": { "source_address": SOURCE } }))?;
    expect(&member, "route.access", "ok", "no member's access")?;
    let login = format!("host={address} port=5000 user=replicator replication=true");
    let text = cluster.client().spawn_sql(&login, &["IDENTIFY_SYSTEM"])?.wait(TIMEOUT)?.text;
    ensure!(text.contains("no pg_hba.conf entry") && text.contains(SOURCE), "{text}");
    Ok(())
}

fn pgbouncer(cluster: &Cluster) -> Result<()> {
    let mut pooler =
        Pooler::start(&cluster.client(), CLIENT, "server_connect_timeout = 3\nserver_tls_sslmode = disable")?;
    cluster.configure(section(&[&pooler]));
    let [first, second] = cluster.start()?;
    let expect = |status, text| expect(&second, "route.pgbouncer", status, text);
    expect("ok", "controls PgBouncer")?;
    for (command, text, undo) in [
        ("PAUSE", "it is paused", "RESUME"),
        ("PAUSE postgres", "\" is paused", "RESUME postgres"),
        ("DISABLE postgres", "is disabled", "ENABLE postgres"),
    ] {
        pooler.admin(command)?;
        expect("critical", text)?;
        pooler.admin(undo)?;
    }
    block(cluster, &first, 5432)?;
    expect("critical", "gets no connection")?;
    cluster.lab().set_rules(Vec::new())?;
    let own = fs::read_to_string(pooler.member_file("h1"))?;
    for (text, status, message) in [
        (
            own.replace(&first.host.address(), &second.host.address()),
            "critical",
            "none of its entries leads to h1",
        ),
        (
            own.replace(
                "postgres =",
                &format!("shop = host={} port=5432\npostgres =", second.host.address()),
            ),
            "warning",
            "sends shop to a standby",
        ),
        (own.replace("postgres =", "* ="), "ok", "controls PgBouncer"),
    ] {
        fs::write(pooler.member_file("h1"), text)?;
        pooler.admin("RELOAD")?;
        expect(status, message)?;
    }
    set_hba(&first, &format!("host all all {SUBNET} reject"))?;
    expect("critical", "server_tls_sslmode is disable")?;

    fs::remove_file(pooler.member_file("h2"))?;
    cluster.wait_electable(&[&second])?;
    first.crash()?;
    expect("critical", "h2.ini")?;
    pooler.kill();
    expect("critical", "admin console is unavailable")
}
