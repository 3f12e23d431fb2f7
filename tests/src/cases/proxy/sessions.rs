//! Cases for sessions through `primacy proxy` with real clients: TLS, cancel requests, limits and the drain.
//!
//! Direct SSL negotiation and encrypted cancel requests are tested with PostgreSQL 17 or later, and protocol 3.2
//! with 18.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use serde_json::{Value, json};
use tokio_postgres::NoTls;
use tokio_postgres::error::SqlState;

use crate::cases::harness::{Case, Cluster, Node, TIMEOUT, wait_for, wait_until};
use crate::client::in_namespace;
use crate::lab::program::Program;
use crate::network::{CLIENT, SUBNET};
use crate::system::postgres;

pub(crate) const CASES: &[Case] = &[
    Case::full("proxy-tls", tls),
    Case::full("proxy-cancel", cancel),
    Case::full("proxy-bad-clients", bad_clients),
    Case::full("proxy-limit-and-drain", limit_and_drain),
];

pub(crate) const READ_WRITE: u16 = 5000;
const READ_ONLY: u16 = 5001;
const SLEEP: &str = "SELECT pg_sleep(600)";
const CANCELED: &str = "canceling statement due to user request";

/// Starts `N` members that accept TLS. The user `app` needs TLS and SCRAM.
pub(crate) fn start_with_tls<const N: usize>(cluster: &Cluster) -> Result<[Node; N]> {
    let client = cluster.client();
    client.sh(&format!(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=database \
         -addext subjectAltName=IP:{} -keyout server.key -out server.crt",
        CLIENT.address()
    ))?;
    for node in cluster.nodes::<N>() {
        for name in ["server.key", "server.crt"] {
            let text = std::fs::read_to_string(client.home().join(name))?;
            node.run(&["sh", "-c", r#"umask 077; echo "$1" > "$0""#, name, &text])?;
        }
        let file = |name: &str| node.home().join(name);
        node.configure(json!({ "postgresql": {
            "parameters": { "ssl": "on", "ssl_cert_file": file("server.crt"), "ssl_key_file": file("server.key") },
            "pg_hba": [
                "local all all trust",
                format!("host replication replicator {SUBNET} scram-sha-256"),
                format!("hostssl all app {SUBNET} scram-sha-256"),
                format!("host all postgres {SUBNET} trust"),
            ],
        } }));
    }
    cluster.start()
}

/// Starts a proxy on the client host, with `port` for the primary and the next port for standbys.
pub(crate) fn start_proxy(cluster: &Cluster, port: u16, mut section: Value) -> Result<Program> {
    let (client, address) = (cluster.client(), CLIENT.address());
    section["read_write"] = json!(format!("{address}:{port}"));
    section["read_only"] = json!(format!("{address}:{}", port + 1));
    let config = json!({ "scope": "lab", "etcd3": { "hosts": format!("{address}:2379") }, "proxy": section });
    let file = format!("proxy-{port}.yml");
    std::fs::write(client.home().join(&file), config.to_string())?;
    let proxy = Program::spawn(&client, &[&cluster.nodes::<1>()[0].program(), "proxy", &file])?;
    proxy.wait_listening(port + 1)?;
    Ok(proxy)
}

pub(crate) fn conninfo(port: u16, options: &str) -> String {
    format!("host={} port={port} dbname=postgres connect_timeout={TIMEOUT} {options}", CLIENT.address())
}

/// Returns the member on which `count` sessions run `query`.
fn wait_running<'a>(nodes: &'a [Node], query: &str, count: usize) -> Result<&'a Node> {
    let running =
        format!("SELECT count(*) FROM pg_stat_activity WHERE state = 'active' AND query = '{query}'");
    wait_for(&format!("`{query}` runs"), TIMEOUT, || {
        Ok(nodes.iter().find(|node| node.sql(&running).is_ok_and(|found| found == count.to_string())))
    })
}

fn spawn_psql(cluster: &Cluster, conninfo: &str, query: &str) -> Result<Program> {
    Program::spawn(&cluster.client(), &["psql", "-XAtw", "-d", conninfo, "-c", query])
}

/// Presses Ctrl-C in a psql that runs [`SLEEP`].
fn interrupt(psql: Program) -> Result<()> {
    psql.signal("INT")?;
    let output = psql.job.wait(TIMEOUT)?;
    ensure!(output.text.contains(CANCELED), "{}", output.text);
    Ok(())
}

/// Runs `work` on a thread in the client's network namespace.
fn on_client<T: Send + 'static>(
    cluster: &Cluster,
    work: impl Future<Output = Result<T>> + Send + 'static,
) -> Result<T> {
    let namespace = cluster.lab().namespace(CLIENT)?;
    let limited = move || async move { tokio::time::timeout(Duration::from_secs(TIMEOUT), work).await? };
    in_namespace(namespace, limited)?.join().map_err(|_| anyhow!("the client panicked"))?
}

fn tls(cluster: &Cluster) -> Result<()> {
    let [primary] = start_with_tls(cluster)?;
    let _proxy = start_proxy(cluster, READ_WRITE, json!({}))?;
    primary.sql("CREATE USER app PASSWORD 'secret'")?;
    let strict = "user=app sslmode=verify-full sslrootcert=server.crt channel_binding=require";
    let major = postgres::major()?;
    let variants = [(14, ""), (17, "sslnegotiation=direct"), (18, "min_protocol_version=3.2")];
    for (_, variant) in variants.into_iter().filter(|(since, _)| major >= *since) {
        let login = |password| conninfo(READ_WRITE, &format!("{strict} {variant} password={password}"));
        let query = "SELECT ssl, repeat('x', 1000000) FROM pg_stat_ssl WHERE pid = pg_backend_pid()";
        let row = cluster.client().sql_in(&login("secret"), &[query])?;
        ensure!(row == format!("t|{}", "x".repeat(1_000_000)), "{variant}: {} bytes", row.len());
        let error =
            cluster.client().sql_in(&login("wrong"), &[query]).err().context("a wrong password works")?;
        ensure!(format!("{error:#}").contains("password authentication failed"), "{error:#}");
    }
    Ok(())
}

fn cancel(cluster: &Cluster) -> Result<()> {
    let nodes: [Node; 3] = start_with_tls(cluster)?;
    let _proxy = start_proxy(cluster, READ_WRITE, json!({ "balance": "least_connections" }))?;
    let _other = start_proxy(cluster, 6000, json!({ "balance": "source" }))?;
    let major = postgres::major()?;
    let variants = [(14, "sslmode=disable"), (14, "sslmode=require"), (18, "min_protocol_version=3.2")];
    for (_, variant) in variants.into_iter().filter(|(since, _)| major >= *since) {
        // One session on each member, so that a request to the wrong one cannot succeed.
        let mut sessions = Vec::new();
        for port in [READ_WRITE, READ_ONLY, READ_ONLY] {
            let query = format!("{SLEEP}, {}", sessions.len());
            let psql = spawn_psql(cluster, &conninfo(port, variant), &query)?;
            sessions.push((psql, wait_running(&nodes, &query, 1)?, query));
        }
        ensure!(nodes.iter().all(|node| sessions.iter().any(|session| session.1 == node)), "{sessions:?}");
        while let Some((psql, ..)) = sessions.pop() {
            interrupt(psql).context(variant)?;
            sessions.iter().try_for_each(|(_, _, query)| wait_running(&nodes, query, 1).map(drop))?;
        }
    }
    for _ in 0..2 {
        on_client(cluster, cancel_through(6001))?;
    }
    if major >= 17 {
        nodes[0].sql("CREATE EXTENSION dblink")?;
        [READ_WRITE, 6001, 6001].into_iter().try_for_each(|port| cancel_inside_tls(&nodes[0], port))?;
    }
    Ok(())
}

/// Starts a query on the read-only port, and cancels it through another proxy's `port`.
async fn cancel_through(port: u16) -> Result<()> {
    let (client, connection) = tokio_postgres::connect(&conninfo(READ_ONLY, "user=postgres"), NoTls).await?;
    tokio::spawn(connection);
    let token = client.cancel_token();
    let query = tokio::spawn(async move { client.simple_query(SLEEP).await });
    // A request that arrives before the query has no effect.
    while !query.is_finished() {
        token
            .cancel_query_raw(tokio::net::TcpStream::connect((CLIENT.address(), port)).await?, NoTls)
            .await?;
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    let error = query.await?.err().context("the query succeeded")?;
    ensure!(error.code() == Some(&SqlState::QUERY_CANCELED), "{error:?}");
    Ok(())
}

/// psql never encrypts a cancel request, but dblink does from PostgreSQL 17.
fn cancel_inside_tls(node: &Node, port: u16) -> Result<()> {
    let statements = [
        &format!("SELECT dblink_connect('c', '{}')", conninfo(port, "sslmode=require")),
        &format!("SELECT dblink_send_query('c', '{SLEEP}')"),
        "SELECT pg_sleep(2)",
        "SELECT dblink_cancel_query('c')",
        "SELECT * FROM dblink_get_result('c', false) AS result(sleep text)",
    ];
    let text = node.spawn_sql("postgres", &statements)?.wait(TIMEOUT)?.checked()?;
    ensure!(text.contains(CANCELED), "{text}");
    Ok(())
}

/// pgbench keeps its sessions, and can open new ones, beside clients that send garbage, nothing, or never read.
fn bad_clients(cluster: &Cluster) -> Result<()> {
    let [primary] = cluster.start()?;
    let proxy = start_proxy(cluster, READ_WRITE, json!({ "max_connections": 20 }))?;
    let (client, database) = (cluster.client(), conninfo(READ_WRITE, ""));
    client.run(&["pgbench", "-iq", &database])?;
    let before = proxy.resident_bytes()?;
    let pgbench = |mode| client.spawn(&["pgbench", "-n", mode, "-c2", "-R20", "-T12", &database]);
    let benchmarks = [pgbench("-N")?, pgbench("-SC")?];
    let (mut silent, _unread) = on_client(cluster, async { misbehave() })?;
    primary.wait_sql("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'ClientWrite'", "1")?;
    for benchmark in benchmarks {
        benchmark.wait(TIMEOUT)?.checked()?;
    }
    let mut farewell = Vec::new();
    silent.last_mut().context("no silent client")?.read_to_end(&mut farewell)?;
    ensure!(String::from_utf8_lossy(&farewell).contains("startup timeout"), "{}", farewell.escape_ascii());
    let growth = proxy.resident_bytes()?.saturating_sub(before);
    ensure!(growth < 20 << 20, "the proxy grew by {growth} bytes");
    ensure!(!primary.postgres_log().contains("startup packet"), "garbage reached PostgreSQL");
    Ok(())
}

/// Sends garbage, and returns connections with half a startup packet and one that does not read a large result.
fn misbehave() -> Result<(Vec<TcpStream>, TcpStream)> {
    let send = |bytes: &[u8]| {
        let mut stream = TcpStream::connect((CLIENT.address(), READ_WRITE))?;
        stream.set_read_timeout(Some(Duration::from_secs(TIMEOUT)))?;
        stream.write_all(bytes).map(|()| stream)
    };
    let query = b"SELECT repeat('x', 100000), generate_series(1, 100000)\0";
    let length = (query.len() as u32 + 4).to_be_bytes();
    let unread = send(&[&b"\0\0\0\x17\0\x03\0\0user\0postgres\0\0Q"[..], &length, query].concat())?;
    for byte in 1..=255 {
        let mut tag = [0];
        send(&[byte; 16])?.read_exact(&mut tag)?;
        ensure!(tag == *b"E", "bytes of {byte} were answered with {tag:?}");
    }
    Ok(((0..300).map(|_| send(b"\0\0\0\x17\0")).collect::<Result<_, _>>()?, unread))
}

fn limit_and_drain(cluster: &Cluster) -> Result<()> {
    let nodes: [Node; 1] = start_with_tls(cluster)?;
    let mut proxy = start_proxy(cluster, READ_WRITE, json!({ "max_connections": 2, "drain_timeout": 15 }))?;
    let database = conninfo(READ_WRITE, "");
    let refusal =
        || Ok::<_, anyhow::Error>(spawn_psql(cluster, &database, "SELECT 1")?.job.wait(TIMEOUT)?.text);
    let [canceled, cut] = [spawn_psql(cluster, &database, SLEEP)?, spawn_psql(cluster, &database, SLEEP)?];
    wait_running(&nodes, SLEEP, 2)?;
    let text = refusal()?;
    ensure!(
        text.contains("FATAL:  Primacy's proxy has too many clients already (max_connections is 2)"),
        "{text}"
    );
    interrupt(canceled)?;

    let waiting = "DO $$ BEGIN WHILE NOT EXISTS (TABLE done) LOOP PERFORM pg_sleep(0.1); END LOOP; END $$";
    nodes[0].sql("CREATE TABLE done ()")?;
    let finishing = spawn_psql(cluster, &database, waiting)?;
    wait_running(&nodes, waiting, 1)?;
    proxy.signal("TERM")?;
    wait_until("the port is closed", TIMEOUT, || Ok(refusal()?.contains("Connection refused")))?;
    nodes[0].sql("INSERT INTO done DEFAULT VALUES")?;
    finishing.job.wait(TIMEOUT)?.checked()?;
    ensure!(proxy.job.is_running(), "the proxy did not wait for the other session");
    let output = cut.job.wait(TIMEOUT)?;
    ensure!(!output.success && output.text.contains("connection to server was lost"), "{}", output.text);
    proxy.job.wait(TIMEOUT)?.checked().map(drop)
}
