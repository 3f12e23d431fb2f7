//! Cases for a slow etcd and for Patroni's v2 keyspace.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, sleep_until};

use crate::cases::harness::{Case, Cluster, Job, TIMEOUT, wait_until};
use crate::client::in_namespace;
use crate::network::CLIENT;

pub(crate) const CASES: &[Case] = &[
    Case::full("etcd-slow", slow),
    Case::full("etcd-slow-tls-auth", slow_with_tls_and_auth),
    Case::full("etcd-v2-keyspace", v2_keyspace),
];

/// The latency that the relay adds to each round trip.
const LATENCY: Duration = Duration::from_millis(600);
const RELAY_PORT: u16 = 2579;
/// The client port of the additional etcd that some cases start with their own options.
const OWN_PORT: u16 = 2479;

fn slow(cluster: &Cluster) -> Result<()> {
    // This member has to learn the cluster's ttl from etcd.
    cluster.dcs(json!({ "ttl": 10 }));
    cluster.nodes::<3>()[2].configure(json!({ "bootstrap": { "dcs": { "ttl": null } } }));
    operate_through_relay(cluster, 2379)
}

fn slow_with_tls_and_auth(cluster: &Cluster) -> Result<()> {
    let (shell, address) = (cluster.client(), CLIENT.address());
    shell.sh(&format!(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=etcd \
         -addext subjectAltName=IP:{address} -keyout key -out certificate"
    ))?;
    let _etcd = start_etcd(cluster, "https", "--cert-file certificate --key-file key")?;
    for command in ["user add root:secret", "user grant-role root root", "auth enable"] {
        let command =
            format!("etcdctl --endpoints https://{address}:{OWN_PORT} --cacert certificate {command}");
        wait_until(&command, TIMEOUT, || shell.sh(&command).map(|_| true))?;
    }
    let cacert = shell.home().join("certificate");
    cluster.configure(json!({ "etcd3": { "protocol": "https", "cacert": cacert, "username": "root", "password": "secret" } }));
    cluster.dcs(json!({ "ttl": 10, "synchronous_mode": "quorum" }));
    operate_through_relay(cluster, OWN_PORT)
}

fn operate_through_relay(cluster: &Cluster, port: u16) -> Result<()> {
    let _relay = start_relay(cluster, port)?;
    cluster.configure(json!({ "etcd3": { "hosts": format!("{}:{RELAY_PORT}", CLIENT.address()) } }));
    let [first, second, third] = cluster.start()?;
    first.sql("CREATE TABLE t AS SELECT 42")?;
    ensure!(third.cli(&["list"])?.checked()?.contains("Leader"));
    third.cli(&["edit-config", "--force", "-s", "postgresql.parameters.work_mem=7MB"])?.checked()?;
    second.wait_sql("SHOW work_mem", "7MB")?;
    first.cli(&["switchover", "--force", "--candidate", &second.name()])?.checked()?;
    assert_eq!(cluster.wait_healthy()?, second);
    // Give the new leader time to list the standbys in the election quorum, because only listed members can
    // take over.
    std::thread::sleep(LATENCY * 8);
    second.crash()?;
    assert_eq!(cluster.wait_primary()?.sql("INSERT INTO t TABLE t RETURNING *")?, "42");
    second.start()?;
    cluster.wait_healthy().map(drop)
}

fn v2_keyspace(cluster: &Cluster) -> Result<()> {
    let _etcd = start_etcd(cluster, "http", "--enable-v2")?;
    let endpoint = format!("{}:{OWN_PORT}", CLIENT.address());
    let v2 = |args: &str| {
        cluster.client().sh(&format!("ETCDCTL_API=2 etcdctl --endpoints http://{endpoint} {args}"))
    };
    wait_until("etcd is up", TIMEOUT, || v2(r#"set /service/lab/config '{"ttl":7}'"#).map(|_| true))?;
    v2("set /service/lab/members/old {}")?;
    cluster.configure(json!({ "etcd3": null, "etcd": { "host": endpoint } }));
    let [adopted, empty, unrelated] = cluster.nodes();
    empty.start()?;
    wait_until("a decision", TIMEOUT, || {
        Ok(empty.log().contains("v2 keyspace (") || empty.is_ok("/primary"))
    })?;
    ensure!(!empty.data().join("PG_VERSION").exists(), "bootstrapped beside Patroni's cluster");
    empty.stop()?;

    adopted.run(&["initdb", "--no-sync", "--data-checksums"])?;
    let refusal = |expected: &str| {
        let output = adopted.cli(&["adopt", "--accept-loss"])?;
        ensure!(!output.success && output.text.contains(expected), "{}", output.text);
        Ok(())
    };
    refusal("still registered")?;
    v2("rm /service/lab/members/old")?;
    adopted.cli(&["adopt", "--accept-loss"])?.checked()?;
    adopted.start()?;
    adopted.wait_ok("/primary")?;
    ensure!(adopted.get("/config")?.body["ttl"] == 7, "the dynamic configuration was not imported");

    unrelated.configure(json!({ "scope": "other" }));
    unrelated.start()?;
    unrelated.wait_ok("/primary")
}

fn start_etcd(cluster: &Cluster, scheme: &str, options: &str) -> Result<Job> {
    let url = format!("{scheme}://{}:{OWN_PORT}", CLIENT.address());
    let peer = "http://127.0.0.1:2480";
    let command = format!(
        "etcd --listen-client-urls {url} --advertise-client-urls {url} --listen-peer-urls {peer} \
         --initial-advertise-peer-urls {peer} --initial-cluster default={peer} {options}"
    );
    cluster.client().spawn(&command.split(' ').collect::<Vec<_>>())
}

/// Relays connections to `port` with [`LATENCY`], until the result is dropped.
fn start_relay(cluster: &Cluster, port: u16) -> Result<oneshot::Sender<()>> {
    let (running, stopped) = oneshot::channel();
    in_namespace(cluster.lab().namespace(CLIENT)?, move || async move {
        let listener =
            TcpListener::bind((Ipv4Addr::UNSPECIFIED, RELAY_PORT)).await.expect("the relay's port");
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(relay(client, port));
            }
        });
        let _ = stopped.await;
    })?;
    Ok(running)
}

async fn relay(client: TcpStream, port: u16) -> Result<()> {
    // Simulates the round trip of the TCP handshake.
    sleep(LATENCY).await;
    let server = TcpStream::connect((CLIENT.address(), port)).await?;
    client.set_nodelay(true).and(server.set_nodelay(true))?;
    let (client, server) = (client.into_split(), server.into_split());
    tokio::try_join!(delay(client.0, server.1), delay(server.0, client.1)).map(drop)
}

async fn delay(mut from: OwnedReadHalf, mut to: OwnedWriteHalf) -> Result<()> {
    let (queue, mut queued) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        let mut buffer = [0; 16_384];
        while let Ok(length @ 1..) = from.read(&mut buffer).await {
            let _ = queue.send((Instant::now() + LATENCY / 2, buffer[..length].to_vec()));
        }
    });
    while let Some((due, bytes)) = queued.recv().await {
        sleep_until(due).await;
        to.write_all(&bytes).await.context("relay")?;
    }
    Ok(())
}
