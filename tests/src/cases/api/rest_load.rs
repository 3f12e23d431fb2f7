//! The REST port under thousands of idle, slow and malformed connections.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use primacy_tls::{Client, ServerVerification};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use crate::cases::harness::{Case, Cluster, Node};
use crate::client::{REST_PORT, http, in_namespace};
use crate::cluster::deployment::Deployment;
use crate::host::init::raise_open_files;
use crate::network::{Action, CLIENT, Peer, Rule};

pub(crate) const CASES: &[Case] = &[Case::full("rest-many-connections", many_connections)];

const CLIENTS: u32 = 5_000;
const DURATION: Duration = Duration::from_secs(30);

/// The clients start within this time, after which the agent closes a stalled connection.
const RAMP: Duration = Duration::from_secs(5);

/// The timeout of a load balancer's health check.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);

const MEMORY_MAX_MIB: u64 = 300;

/// Prints the time of each heartbeat.
const WATCH: &str = "etcdctl --endpoints=https://$0:2379 --cacert=tls/ca.crt --cert=tls/member.crt --key=tls/member.key \
     watch /service/main/primacy/beat | while read -r line; do [ \"$line\" != PUT ] || date +%s.%N; done";

/// The health checks come from the same address as the other connections, over a link with a round trip of 20 ms.
fn many_connections(cluster: &Cluster) -> Result<()> {
    raise_open_files()?;
    let (deployment, [primary, second, third]) = Deployment::start(cluster)?;
    let (from, to) = (Peer::Only(CLIENT), Peer::Only(primary.host));
    cluster.lab().set_rules(vec![Rule {
        from,
        to,
        ports: vec![REST_PORT],
        action: Action::Delay { millis: 20 },
    }])?;
    let writer = deployment.ledger.keep_writing(&[&primary])?;
    let watch = || second.spawn(&["sh", "-c", WATCH, &second.host.address()]);
    let heartbeats = watch()?;
    std::thread::sleep(2 * RAMP);
    let (gap_before, memory_before) = (longest_gap(&heartbeats.text())?, peak_memory_mib(&primary)?);

    let (heartbeats, logged) = (watch()?, primary.log().len());
    let (address, namespace) =
        (format!("{}:{REST_PORT}", primary.host.address()), cluster.lab().namespace(CLIENT)?);
    let same = address.clone();
    let load = in_namespace(namespace.clone(), move || connect_all(same))?;
    let checks =
        in_namespace(namespace, move || check_health(address))?.join().ok().context("the checks panicked")?;
    let connections = load.join().ok().context("the clients panicked")??;
    let (checks, gap, memory) = (checks?, longest_gap(&heartbeats.text())?, peak_memory_mib(&primary)?);
    println!(
        "{connections} connections; slowest of {} health checks {:.2?}; longest heartbeat interval {gap:.2} s, before \
         {gap_before:.2} s; peak memory {memory} MiB, before {memory_before} MiB",
        checks.len(),
        checks.iter().max().context("no health check")?
    );
    ensure!(connections >= CLIENTS as usize, "only {connections} connections were made");
    ensure!(memory < MEMORY_MAX_MIB, "the agent used {memory} MiB");
    ensure!(!primary.log()[logged..].contains("lives_on_promises"), "a late heartbeat started failsafe mode");
    drop(writer);
    ensure!(deployment.check_members(&[&primary, &second, &third], &Default::default())? == primary);
    Ok(())
}

/// Runs the clients, each of which reconnects when it is disconnected. Returns the number of connections.
async fn connect_all(address: String) -> Result<usize> {
    let tls = Client::new(Default::default(), ServerVerification::Nothing, "http/1.1")?;
    let count = Arc::new(AtomicUsize::new(0));
    for number in 0..CLIENTS {
        let (address, tls, count) = (address.clone(), tls.clone(), count.clone());
        tokio::spawn(async move {
            sleep(RAMP * number / CLIENTS).await;
            while let Ok(stream) = TcpStream::connect(&address).await {
                count.fetch_add(1, Relaxed);
                // The agent is expected to close the connection.
                let _ = misbehave(number, stream, &tls).await;
            }
        });
    }
    sleep(DURATION).await;
    Ok(count.load(Relaxed))
}

async fn misbehave(number: u32, stream: TcpStream, tls: &Client) -> std::io::Result<()> {
    let request = match number % 50 {
        0 => "GET /primary HTTP/1.1\r\nHost: x\r\n\r\n".to_owned(),
        1 => "POST /join HTTP/1.1\r\nHost: x\r\nContent-Length: 1000\r\n\r\n{".to_owned(),
        2 => format!("GET /primary HTTP/1.1\r\nCookie: {}", "x".repeat(30_000)),
        3 => return send(tls.connect("localhost", stream).await?, RAMP / 2, b"\0 not HTTP\r\n\r\n").await,
        4..15 => return send(stream, RAMP * 4 / 5, b"not TLS\r\n\r\n").await,
        // The start of a TLS record of 512 bytes.
        15..30 => return send(stream, RAMP / 2, b"\x16\x03\x01\x02\x00\x01").await,
        _ => return send(stream, Duration::ZERO, b"").await,
    };
    send(tls.connect("localhost", stream).await?, Duration::ZERO, request.as_bytes()).await
}

/// Sends `bytes` after `delay`, and waits until the agent closes the connection.
async fn send(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    delay: Duration,
    bytes: &[u8],
) -> std::io::Result<()> {
    sleep(delay).await;
    stream.write_all(bytes).await?;
    stream.flush().await?;
    tokio::io::copy(&mut stream, &mut tokio::io::sink()).await.map(drop)
}

/// Returns the duration of each health check, or the first failure.
async fn check_health(address: String) -> Result<Vec<Duration>> {
    let (start, mut durations) = (Instant::now(), Vec::new());
    while start.elapsed() < DURATION {
        let sent = Instant::now();
        let response =
            timeout(CHECK_TIMEOUT, http::send_with_tls(&address, "GET", "/primary", None, None)).await;
        let response = response.context("a health check timed out")?.context("a health check failed")?;
        ensure!(response.code == 200, "a health check returned {}", response.text);
        durations.push(sent.elapsed());
        sleep(Duration::from_millis(100)).await;
    }
    Ok(durations)
}

fn longest_gap(times: &str) -> Result<f64> {
    let seconds: Vec<f64> = times.lines().filter_map(|line| line.parse().ok()).collect();
    seconds
        .windows(2)
        .map(|pair| pair[1] - pair[0])
        .reduce(f64::max)
        .with_context(|| format!("no heartbeats: {times}"))
}

fn peak_memory_mib(node: &Node) -> Result<u64> {
    let line = node.sh("grep VmHWM /proc/$(cat data.run/agent.lock)/status")?;
    Ok(line.split_whitespace().nth(1).context("no VmHWM")?.parse::<u64>()? / 1024)
}
