//! The three-member etcd under test, and the counters of its processes.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use primacy_etcd::{Client, Config, Instant, Keys};
use rustix::param::{clock_ticks_per_second, page_size};
use tokio::task::LocalSet;

use crate::client::http;
use crate::cluster::TIMEOUT;
use crate::lab::Lab;
use crate::lab::shell::retry;
use crate::network::CLIENT;
use crate::system::command::ChildGuard;
use crate::system::paths;

const CLIENT_PORTS: [u16; 3] = [23_791, 23_792, 23_793];

/// The time limit of the benchmark's own requests, which must also succeed on an overloaded etcd.
pub(crate) const SETUP_TIMEOUT: Duration = Duration::from_secs(30);

/// The counters that show what clients have asked for: a label, a metric, and the gRPC method if the metric has one.
pub(super) const REQUEST_COUNTERS: [(&str, &str, &str); 8] = [
    ("Transactions/s", "grpc_server_msg_received_total", "Txn"),
    ("Puts/s", "grpc_server_msg_received_total", "Put"),
    ("Reads/s", "grpc_server_msg_received_total", "Range"),
    ("Lease renewals/s", "grpc_server_msg_received_total", "LeaseKeepAlive"),
    ("Watch requests/s", "grpc_server_msg_received_total", "Watch"),
    ("Watch messages/s", "grpc_server_msg_sent_total", "Watch"),
    ("Bytes received/s", "etcd_network_client_grpc_received_bytes_total", ""),
    ("Bytes sent/s", "etcd_network_client_grpc_sent_bytes_total", ""),
];

/// The client addresses, starting at member `first`. Agents that list them in turn spread their connections evenly.
pub(super) fn endpoints(first: usize) -> Vec<String> {
    (first..first + CLIENT_PORTS.len())
        .map(|at| format!("{}:{}", CLIENT.address(), CLIENT_PORTS[at % 3]))
        .collect()
}

/// A client for the benchmark's own requests.
pub(super) fn patient_client() -> Result<Client> {
    Ok(Client::new(Config { try_timeout: SETUP_TIMEOUT, ..Config::new(endpoints(0)) })?)
}

/// Runs `work` in a new runtime, so that all its tasks and connections end with it.
pub(crate) fn in_runtime<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    LocalSet::new().block_on(&runtime, work)
}

/// A running etcd with default settings. Dropping it removes its data.
pub(super) struct Etcd {
    members: Vec<ChildGuard>,
    directory: PathBuf,
}

/// The counters of all members at one time, summed.
pub(super) struct Reading {
    at: Instant,
    /// The metrics by name and gRPC method.
    metrics: BTreeMap<(String, String), f64>,
    cpu_seconds: f64,
    own_cpu_seconds: f64,
    written_bytes: f64,
    largest_resident_bytes: f64,
    connections: usize,
}

/// The activity between two readings. Rates are per second.
#[derive(Clone)]
pub(super) struct Rates {
    /// In the order of [`REQUEST_COUNTERS`].
    pub requests: [f64; 8],
    pub watches: f64,
    pub connections: usize,
    /// The cores used by all members together, and by this process.
    pub cores: f64,
    pub own_cores: f64,
    pub largest_resident_bytes: f64,
    /// This and the following rates are the mean of the members.
    pub written_bytes: f64,
    pub syncs: f64,
    pub database_growth: f64,
    pub leader_changes: f64,
}

impl Etcd {
    /// Starts the members with empty databases, and waits for a quorum.
    pub(super) fn start(lab: &Lab) -> Result<Etcd> {
        let root = paths::lab_dir(&lab.name);
        let peer = |port: u16| format!("http://127.0.0.1:{}", port + 10);
        let all = CLIENT_PORTS.map(|port| format!("{port}={}", peer(port))).join(",");
        let start = |port: &u16| {
            let (client, peer) = (format!("http://{}:{port}", CLIENT.address()), peer(*port));
            let arguments = format!(
                "--name {port} --data-dir fleet-etcd/{port} --listen-client-urls {client} --advertise-client-urls {client} \
                 --listen-peer-urls {peer} --initial-advertise-peer-urls {peer} --initial-cluster {all} \
                 --pre-vote=true --logger zap --log-level error"
            );
            let log = fs::File::options()
                .create(true)
                .append(true)
                .open(root.join(format!("{CLIENT}/etcd.log")))?;
            let mut etcd = Command::new(root.join("bin/etcd"));
            etcd.args(arguments.split(' '))
                .current_dir(&root)
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(log);
            Ok(ChildGuard(etcd.spawn().context("start etcd")?))
        };
        let members = CLIENT_PORTS.iter().map(start).collect::<Result<_>>()?;
        let etcd = Etcd { members, directory: root.join("fleet-etcd") };
        for endpoint in endpoints(0) {
            let read = async || {
                let client = Client::new(Config::new([endpoint.clone()]))?;
                Ok(client.range(Keys::one("health"), Instant::now() + SETUP_TIMEOUT).await?)
            };
            retry(&format!("etcd at {endpoint}"), TIMEOUT, || in_runtime(read()))?;
        }
        Ok(etcd)
    }

    /// Discards all history, as etcd's periodic compaction does.
    pub(super) async fn compact(&self) -> Result<()> {
        let (client, deadline) = (patient_client()?, Instant::now() + SETUP_TIMEOUT);
        let revision = client.read(Keys::one("health"), deadline).await?.header.revision;
        Ok(client.compact(revision, deadline).await.map(drop)?)
    }

    /// Reads the members' metrics and process counters.
    pub(super) async fn read(&self) -> Result<Reading> {
        let mut reading = Reading {
            at: Instant::now(),
            metrics: BTreeMap::new(),
            cpu_seconds: 0.0,
            own_cpu_seconds: process(std::process::id())?.0,
            written_bytes: 0.0,
            largest_resident_bytes: 0.0,
            connections: connections()?,
        };
        for member in &self.members {
            let (cpu_seconds, resident_bytes, written_bytes) = process(member.0.id())?;
            reading.cpu_seconds += cpu_seconds;
            reading.written_bytes += written_bytes;
            reading.largest_resident_bytes = reading.largest_resident_bytes.max(resident_bytes);
        }
        let addresses = endpoints(0);
        let get = |at: usize| http::send(&addresses[at], "GET", "/metrics", None, None);
        let all = tokio::time::timeout(SETUP_TIMEOUT, async { tokio::try_join!(get(0), get(1), get(2)) });
        for response in <[_; 3]>::from(all.await?.context("read etcd's metrics")?) {
            for (key, value) in response.text.lines().filter_map(parse_metric) {
                *reading.metrics.entry(key).or_default() += value;
            }
        }
        Ok(reading)
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        // A clean shutdown would wait for a transfer of the leadership.
        self.members.iter_mut().for_each(|member| drop(member.0.kill()));
        self.members.clear();
        // The lab removes any remains.
        let _ = fs::remove_dir_all(&self.directory);
    }
}

impl Reading {
    fn metric(&self, name: &str, method: &str) -> f64 {
        self.metrics.get(&(name.to_owned(), method.to_owned())).copied().unwrap_or(0.0)
    }

    /// The activity since an earlier reading.
    pub(super) fn since(&self, earlier: &Reading) -> Rates {
        let (seconds, members) = ((self.at - earlier.at).as_secs_f64(), CLIENT_PORTS.len() as f64);
        let rate =
            |name: &str, method: &str| (self.metric(name, method) - earlier.metric(name, method)) / seconds;
        let per_member = |name: &str| rate(name, "") / members;
        Rates {
            requests: REQUEST_COUNTERS.map(|(_, name, method)| rate(name, method)),
            watches: self.metric("etcd_debugging_mvcc_watcher_total", ""),
            connections: self.connections,
            cores: (self.cpu_seconds - earlier.cpu_seconds) / seconds,
            own_cores: (self.own_cpu_seconds - earlier.own_cpu_seconds) / seconds,
            largest_resident_bytes: self.largest_resident_bytes,
            written_bytes: (self.written_bytes - earlier.written_bytes) / seconds / members,
            syncs: per_member("etcd_disk_wal_fsync_duration_seconds_count")
                + per_member("etcd_disk_backend_commit_duration_seconds_count"),
            database_growth: per_member("etcd_mvcc_db_total_size_in_use_in_bytes"),
            leader_changes: per_member("etcd_server_leader_changes_seen_total") * seconds,
        }
    }
}

/// Parses a line of Prometheus text into the metric's name, its gRPC method and its value.
fn parse_metric(line: &str) -> Option<((String, String), f64)> {
    let (series, value) = line.rsplit_once(' ').filter(|_| !line.starts_with('#'))?;
    let method = series.split_once("grpc_method=\"").and_then(|(_, rest)| rest.split('"').next());
    Some(((series.split('{').next()?.to_owned(), method.unwrap_or_default().to_owned()), value.parse().ok()?))
}

/// A process's CPU seconds, resident bytes, and bytes written to storage.
fn process(pid: u32) -> Result<(f64, f64, f64)> {
    let read = |file| fs::read_to_string(format!("/proc/{pid}/{file}")).context("an etcd member has exited");
    let (stat, io) = (read("stat")?, read("io")?);
    // The fields are numbered as in proc_pid_stat(5); the third is the first after the name.
    let field = |number: usize| stat.rsplit_once(") ")?.1.split(' ').nth(number - 3)?.parse::<f64>().ok();
    let values = || {
        let written = io.lines().find_map(|line| line.strip_prefix("write_bytes: "))?.parse().ok()?;
        Some((
            (field(14)? + field(15)?) / clock_ticks_per_second() as f64,
            field(24)? * page_size() as f64,
            written,
        ))
    };
    values().with_context(|| format!("parse the counters in /proc/{pid}"))
}

/// The established connections to the client ports, in this thread's network namespace.
fn connections() -> Result<usize> {
    const ESTABLISHED: &str = "01";
    let ports = CLIENT_PORTS.map(|port| format!(":{port:04X}"));
    let is_client = |line: &&str| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [_, local, _, ESTABLISHED, ..] => ports.iter().any(|port| local.ends_with(port)),
        _ => false,
    };
    Ok(fs::read_to_string("/proc/thread-self/net/tcp")?.lines().filter(is_client).count())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_metrics_with_and_without_labels() {
        let key = |name: &str, method: &str| (name.to_owned(), method.to_owned());
        let labelled = r#"sent_total{grpc_method="Txn",grpc_service="etcdserverpb.KV"} 12"#;
        assert_eq!(parse_metric(labelled), Some((key("sent_total", "Txn"), 12.0)));
        assert_eq!(parse_metric("size_bytes 2.048e+06"), Some((key("size_bytes", ""), 2_048_000.0)));
        assert_eq!(parse_metric("# HELP size_bytes since 1970"), None);
    }
}
