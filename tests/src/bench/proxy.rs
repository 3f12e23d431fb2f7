//! `cargo lab bench proxy`: compares `primacy proxy` with HAProxy in TCP mode.
//!
//! The clients, both proxies and PostgreSQL run on one lab host, so no packet passes the lab's user-space switch.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;

use crate::cases::harness::{Cluster, Node};
use crate::client::{REST_PORT, in_namespace};
use crate::lab::Options;
use crate::lab::program::Program;
use crate::network::CLIENT;
use crate::system::packages::{self, Requirement};
use crate::system::paths;

const POSTGRES_PORT: u16 = 5432;
/// The port of the stand-in for PostgreSQL. Ten thousand real backends would need tens of gigabytes.
const IDLE_SERVER_PORT: u16 = 5433;
/// The file descriptors that Primacy's proxy does not use for sessions.
const RESERVED_FILES: u64 = 448;

const STARTUP: &[u8] = b"\0\0\0\x17\0\x03\0\0user\0postgres\0\0";
const AUTHENTICATION_OK: &[u8] = b"R\0\0\0\x08\0\0\0\0";
const QUERY: &[u8] = &[b'Q'; 100];
const RESULT: &[u8] = &[b'D'; 16_000];

/// The arguments of `cargo lab bench proxy`.
#[derive(Debug, clap::Args)]
pub(super) struct Arguments {
    /// Duration of each pgbench run, in seconds.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..))]
    seconds: u32,
    /// Number of runs of each workload through each path.
    #[arg(long, default_value_t = 9, value_parser = clap::value_parser!(u32).range(1..))]
    times: u32,
    /// Number of pgbench clients.
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..))]
    clients: u32,
    /// Number of idle sessions for the memory measurement.
    #[arg(long, default_value_t = 10_000)]
    idle: u64,
    /// Number of threads of each proxy [default: the proxy's own choice].
    #[arg(long)]
    threads: Option<u32>,
}

/// One way to reach PostgreSQL.
struct Path {
    name: &'static str,
    port: u16,
    proxy: Option<Program>,
}

/// The result of one pgbench run.
#[derive(Clone, Copy)]
struct Sample {
    tps: f64,
    /// The proxy's CPU time per transaction, in microseconds.
    cpu: f64,
}

/// Runs the benchmark and prints its tables.
///
/// # Errors
/// Fails if a server does not start, or if a transaction or an idle session fails.
pub(super) fn run(arguments: &Arguments, options: &Options) -> Result<bool> {
    packages::install_for(&[Requirement { package: "haproxy", program: "haproxy" }])?;
    let idle = sessions_within_file_limit(arguments.idle)?;
    let cluster = Cluster::new(options)?;
    cluster.parameters(json!({ "shared_buffers": "256MB" }));
    let [node] = cluster.start()?;
    node.run(&["pgbench", "-iq", "-s5", "postgres"])?;
    node.sql("CHECKPOINT")?;

    let [haproxy, primacy] = start_proxies(&node, POSTGRES_PORT, idle, arguments)?;
    let paths = [Path { name: "Direct", port: POSTGRES_PORT, proxy: None }, haproxy, primacy];
    let mut rows = Vec::new();
    for workload in ["-S", "-S -C"] {
        rows.extend(throughput(&node, &paths, workload, arguments)?);
    }
    drop(paths);
    let Arguments { seconds, times, clients, .. } = arguments;
    println!("Medians of {times} interleaved runs of {seconds} s with {clients} clients.\n");
    println!("| pgbench | Path | Transactions/s | Range | Relative to HAProxy | Proxy CPU per transaction |");
    println!("|---|---|---|---|---|---|\n{}\n", rows.join("\n"));

    let address = format!("{}:{IDLE_SERVER_PORT}", node.host.address());
    node.stop()?;
    node.configure(json!({ "postgresql": { "connect_address": address } }));
    cluster.start::<1>()?;
    println!(
        "| Proxy | Idle sessions | Resident memory | Without sessions | Per session |\n|---|---|---|---|---|"
    );
    for path in start_proxies(&node, IDLE_SERVER_PORT, idle, arguments)? {
        println!("{}", memory(&cluster, &node, &path, idle)?);
    }
    Ok(true)
}

/// Raises the limit on open files, which the proxies inherit, and returns how many of `wanted` sessions it allows.
fn sessions_within_file_limit(wanted: u64) -> Result<u64> {
    let hard = getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX);
    setrlimit(Resource::Nofile, Rlimit { current: Some(hard), maximum: Some(hard) })?;
    let possible = hard.saturating_sub(RESERVED_FILES) / 2;
    if possible < wanted {
        eprintln!(
            "Each session needs two file descriptors, so `ulimit -Hn` of {hard} allows only {possible}."
        );
    }
    Ok(wanted.min(possible))
}

/// Starts HAProxy as the manual configures it, without logging, and then Primacy's proxy.
fn start_proxies(node: &Node, server_port: u16, idle: u64, arguments: &Arguments) -> Result<[Path; 2]> {
    let address = node.host.address();
    // With -C, a client's previous connection may still be closing.
    let limit = idle.max(u64::from(arguments.clients) * 4);
    let threads = arguments.threads.map(|threads| format!("nbthread {threads}")).unwrap_or_default();
    let haproxy = format!(
        "global\n maxconn {limit}\n {threads}\n\
         listen primary\n mode tcp\n bind {address}:5100\n timeout connect 5s\n timeout client 1h\n timeout server 1h\n \
         option httpchk OPTIONS /primary\n http-check expect status 200\n \
         server primary {address}:{server_port} check port {REST_PORT} inter 500ms\n timeout check 5s\n"
    );
    std::fs::write(node.home().join("haproxy.cfg"), haproxy)?;
    let primacy = json!({
        "scope": "lab",
        "etcd3": { "hosts": format!("{}:2379", CLIENT.address()) },
        "proxy": { "read_write": format!("{address}:5000"), "max_connections": limit, "threads": arguments.threads },
    });
    std::fs::write(node.home().join("proxy.yml"), primacy.to_string())?;
    let start = |name, port, command: &[&str]| {
        let proxy = Program::spawn(node, command)?;
        proxy.wait_listening(port)?;
        anyhow::Ok(Path { name, port, proxy: Some(proxy) })
    };
    let haproxy = paths::program("haproxy").context("haproxy is not installed")?;
    Ok([
        start("HAProxy", 5100, &[&haproxy.to_string_lossy(), "-db", "-f", "haproxy.cfg"])?,
        start("Primacy", 5000, &[&node.program(), "proxy", "proxy.yml"])?,
    ])
}

/// Returns one table row for each of `paths`, of which HAProxy is the second.
fn throughput(node: &Node, paths: &[Path; 3], workload: &str, arguments: &Arguments) -> Result<Vec<String>> {
    let mut samples: [Vec<Sample>; 3] = Default::default();
    pgbench(node, &paths[0], workload, arguments).context("warm the cache")?;
    for round in 0..arguments.times as usize {
        // The order rotates, so that a trend in the machine's speed favours no path.
        for index in (round..round + paths.len()).map(|index| index % paths.len()) {
            samples[index].push(pgbench(node, &paths[index], workload, arguments)?);
        }
    }
    let sorted = |samples: &[Sample], field: fn(&Sample) -> f64| {
        let mut values: Vec<_> = samples.iter().map(field).collect();
        values.sort_by(f64::total_cmp);
        values
    };
    let median = |values: &[f64]| (values[values.len() / 2] + values[(values.len() - 1) / 2]) / 2.0;
    let reference = median(&sorted(&samples[1], |sample| sample.tps));
    let row = |(path, samples): (&Path, &Vec<Sample>)| {
        let (tps, cpu) =
            (sorted(samples, |sample| sample.tps), median(&sorted(samples, |sample| sample.cpu)));
        let cpu = if path.proxy.is_some() { format!("{cpu:.1} µs") } else { String::new() };
        let (name, middle, low, high) = (path.name, median(&tps), tps[0], tps[tps.len() - 1]);
        format!(
            "| `{workload}` | {name} | {middle:.0} | {low:.0} to {high:.0} | {:.2} | {cpu} |",
            middle / reference
        )
    };
    Ok(paths.iter().zip(&samples).map(row).collect())
}

fn pgbench(node: &Node, path: &Path, workload: &str, arguments: &Arguments) -> Result<Sample> {
    let cpu = || path.proxy.as_ref().map_or(Ok(0.0), Program::cpu_seconds);
    let (Arguments { seconds, clients, .. }, host, port) = (arguments, node.host.address(), path.port);
    // pgbench connects synchronously, so each client needs a thread to reconnect in parallel.
    let cpus = std::thread::available_parallelism().map_or(1, |cpus| cpus.get() as u32);
    let threads = if workload.contains("-C") { *clients } else { cpus.min(*clients) };
    let before = cpu()?;
    let report = node.sh(&format!(
        "pgbench -n {workload} -c{clients} -j{threads} -T{seconds} -h{host} -p{port} postgres"
    ))?;
    let used = cpu()? - before;
    let number = |label: &str| {
        let value = report
            .split_once(label)
            .and_then(|(_, rest)| rest.split_whitespace().next()?.parse::<f64>().ok());
        value.with_context(|| format!("no {label:?} in {report}"))
    };
    Ok(Sample { tps: number("tps = ")?, cpu: used * 1e6 / number("actually processed: ")? })
}

/// Returns the table row for `count` idle sessions through `path`.
fn memory(cluster: &Cluster, node: &Node, path: &Path, count: u64) -> Result<String> {
    let proxy = path.proxy.as_ref().context("no proxy")?;
    let before = proxy.resident_bytes()? as f64;
    let (namespace, host, port) = (cluster.lab().namespace(node.host)?, node.host.address(), path.port);
    let open = move || async move {
        tokio::time::timeout(Duration::from_secs(120), open_sessions(&host, port, count)).await
    };
    let sessions = in_namespace(namespace, open)?.join().map_err(|_| anyhow!("the client panicked"))?;
    let _sessions = sessions.with_context(|| format!("{} did not open {count} sessions", path.name))??;
    let after = proxy.resident_bytes()? as f64;
    let each = (after - before) / count.max(1) as f64 / 1e3;
    Ok(format!("| {} | {count} | {:.1} MB | {:.1} MB | {each:.1} kB |", path.name, after / 1e6, before / 1e6))
}

/// Plays both ends of `count` sessions. Once all are open, each carries a query and a result of 16 kB.
async fn open_sessions(host: &str, port: u16, count: u64) -> Result<Vec<std::net::TcpStream>> {
    let listener = TcpListener::bind((host, IDLE_SERVER_PORT)).await?;
    let (sender, mut served) = mpsc::unbounded_channel();
    // The proxy may abandon a connection and repeat its startup, so the server does not count connections.
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(stream, sender.clone()));
        }
    });
    let mut clients = Vec::new();
    for _ in 0..count {
        let mut client = TcpStream::connect((host, port)).await?;
        exchange(&mut client, STARTUP, AUTHENTICATION_OK).await?;
        clients.push(client);
    }
    let mut sockets = Vec::new();
    for mut client in clients {
        exchange(&mut client, QUERY, RESULT).await?;
        sockets.push(client.into_std()?);
        sockets.push(served.recv().await.context("the server has stopped")?.into_std()?);
    }
    Ok(sockets)
}

async fn exchange(client: &mut TcpStream, request: &[u8], expected: &[u8]) -> Result<()> {
    let mut received = vec![0; expected.len()];
    client.write_all(request).await?;
    client.read_exact(&mut received).await?;
    ensure!(received == expected, "unexpected answer: {}", received.escape_ascii());
    Ok(())
}

/// Answers the startup packet and one query, and passes the open socket to `served`.
async fn serve(mut stream: TcpStream, served: mpsc::UnboundedSender<TcpStream>) -> Result<()> {
    for (request, answer) in [(STARTUP, AUTHENTICATION_OK), (QUERY, RESULT)] {
        stream.read_exact(&mut vec![0; request.len()]).await?;
        stream.write_all(answer).await?;
    }
    Ok(served.send(stream)?)
}
