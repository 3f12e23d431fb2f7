//! Clients that write through a Service, and directly to the pods of each node, while pgbench runs.

use std::collections::HashSet;
use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::time::{MissedTickBehavior, interval, timeout};
use tokio_postgres::{Config, NoTls};

use super::hosts::{CONTROL, Hosts, TIMEOUT};
use crate::analysis::{outage, two_writers};
use crate::client::{Ack, Writer, in_namespace};
use crate::lab::shell::{retry, wait_until};
use crate::network::{Host, NODES};
use crate::system::postgres;
use crate::system::time::Timestamp;

/// The line of `pg_hba.conf` for the clients, which have no TLS.
pub(super) const HBA_LINE: &str = "host lab lab all trust";

/// The statements that a superuser must run first. The limit keeps blocked commits from using up the connections.
pub(super) const SETUP: &str = "-c 'create user lab connection limit 60' -c 'create database lab owner lab'";

/// The time between two writes through the Service, and so the precision of an outage.
const INTERVAL: Duration = Duration::from_millis(50);

const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

const INSERT: &str = "insert into lab_rows values ($1) returning split_part(host(inet_server_addr()), '.', 3)::int, \
     ('x' || substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1, 8))::bit(32)::int";

#[derive(Default)]
struct Shared {
    acks: Mutex<Vec<Ack>>,
    next_id: AtomicI64,
    /// The writes through the Service, and the runs of pgbench, that have failed.
    failures: AtomicUsize,
    is_stopped: AtomicBool,
}

/// The running clients.
pub(super) struct Workload<'a> {
    hosts: &'a Hosts,
    service: String,
    started: Timestamp,
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

/// What the clients have seen.
pub(super) struct Report {
    /// The longest time without a commit through the Service, in seconds.
    pub outage: f64,
    pub failures: usize,
    pub rows: usize,
}

impl std::fmt::Display for Report {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Report { outage, failures, rows } = self;
        write!(
            f,
            "longest outage {outage:.2} s, {failures} failed writes; {rows} rows acknowledged, none lost, one writer"
        )
    }
}

/// Inserts one row on a new connection.
async fn write(address: String, writer: Writer, shared: Arc<Shared>) {
    let (id, sent) = (shared.next_id.fetch_add(1, Relaxed), Timestamp::now());
    let insert = async {
        let mut config = Config::new();
        let (client, connection) =
            config.host(address).user("lab").dbname("lab").connect(NoTls).await.ok()?;
        let id = [&id as _];
        tokio::select! {
            row = client.query_one(INSERT, &id) => row.ok(),
            _ = connection => None,
        }
    };
    match timeout(WRITE_TIMEOUT, insert).await.ok().flatten() {
        Some(row) => {
            let (host, timeline) = (Host(row.get::<_, i32>(0) as u8), row.get::<_, i32>(1) as u32);
            let ack = Ack { id, writer, host, timeline, position: 0, sent, acked: Timestamp::now() };
            shared.acks.lock().expect("the lock").push(ack);
        }
        None => drop(shared.failures.fetch_add(usize::from(writer == Writer::MultiHost), Relaxed)),
    }
}

/// Starts a write to each of the `addresses` once a `period`, whether or not the last one has ended.
async fn keep_writing(
    addresses: impl Fn() -> Vec<String>,
    period: Duration,
    writer: Writer,
    shared: Arc<Shared>,
) {
    let mut ticks = interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    while !shared.is_stopped.load(Relaxed) {
        ticks.tick().await;
        for address in addresses() {
            tokio::spawn(write(address, writer, shared.clone()));
        }
    }
}

/// The addresses that the network plugin of a node has assigned. They are known even while the node is isolated.
fn pod_addresses(directory: &PathBuf) -> Vec<String> {
    let names = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.file_name());
    names.filter_map(|name| name.into_string().ok()).filter(|name| name.starts_with("198.")).collect()
}

/// Runs pgbench again and again, because its clients end with their connections.
fn keep_running(mut pgbench: Command, shared: &Shared) {
    while !shared.is_stopped.load(Relaxed) {
        if !pgbench.status().is_ok_and(|status| status.success()) {
            shared.failures.fetch_add(1, Relaxed);
            std::thread::sleep(Duration::from_millis(200));
        }
    }
}

impl<'a> Workload<'a> {
    /// Starts only the client that writes through the Service at the address `service`, and waits until it commits.
    pub(super) fn probe(hosts: &'a Hosts, service: &str) -> Result<Workload<'a>> {
        let (started, pgbench) = (Timestamp::now(), postgres::packaged_bin_dir()?.join("pgbench"));
        let shared = Arc::new(Shared { next_id: started.0.into(), ..Shared::default() });
        let mut workload =
            Workload { hosts, service: service.to_owned(), started, shared, threads: Vec::new() };
        let create = "create table if not exists lab_rows (id bigint primary key); select to_regclass('pgbench_history')";
        if !retry("the Service accepts writes", TIMEOUT, || workload.sql(create))?.contains("pgbench_history")
        {
            hosts.sh(&format!("'{}' --initialize '{}'", pgbench.display(), workload.connection()))?;
        }
        let (address, shared) = (service.to_owned(), workload.shared.clone());
        let through_service =
            move || keep_writing(move || vec![address.clone()], INTERVAL, Writer::MultiHost, shared);
        workload.threads.push(in_namespace(hosts.namespace(CONTROL), through_service)?);
        workload.wait_for_commits()?;
        workload.started = Timestamp::now();
        Ok(workload)
    }

    /// Like [`probe`](Self::probe), with all clients.
    pub(super) fn start(hosts: &'a Hosts, service: &str) -> Result<Workload<'a>> {
        let (mut workload, pgbench) =
            (Workload::probe(hosts, service)?, postgres::packaged_bin_dir()?.join("pgbench"));
        for node in NODES {
            let (directory, shared) = (hosts.home(node).join("addresses/pods"), workload.shared.clone());
            let direct =
                move || keep_writing(move || pod_addresses(&directory), 5 * INTERVAL, Writer::Pinned, shared);
            workload.threads.push(in_namespace(hosts.namespace(node), direct)?);
        }
        let (mut command, shared) = (hosts.command(CONTROL), workload.shared.clone());
        command.args(["timeout", "10"]).arg(pgbench).args([
            "--no-vacuum",
            "--client=4",
            "--rate=100",
            "--time=3",
        ]);
        command.arg(workload.connection()).stdout(Stdio::null()).stderr(Stdio::null());
        workload.threads.push(std::thread::spawn(move || keep_running(command, &shared)));
        workload.wait_for_commits()?;
        workload.started = Timestamp::now();
        Ok(workload)
    }

    fn connection(&self) -> String {
        format!("host={} user=lab dbname=lab connect_timeout=2 tcp_user_timeout=2000", self.service)
    }

    fn sql(&self, statement: &str) -> Result<String> {
        let psql = postgres::packaged_bin_dir()?.join("psql");
        self.hosts.sh(&format!("'{}' -XAt '{}' -c \"{statement}\"", psql.display(), self.connection()))
    }

    /// Waits until two seconds' worth of new writes through the Service have been acknowledged.
    pub(super) fn wait_for_commits(&self) -> Result<()> {
        let from = Timestamp::now();
        wait_until("commits through the Service", TIMEOUT, || {
            let acks = self.shared.acks.lock().expect("the lock");
            Ok(acks.iter().filter(|ack| ack.writer == Writer::MultiHost && ack.sent > from).count() >= 40)
        })
    }

    /// Stops the clients. Fails if an acknowledged row is lost, or two members have acknowledged writes at the same time.
    pub(super) fn finish(mut self) -> Result<Report> {
        self.wait_for_commits()?;
        let (end, failures) = (Timestamp::now(), self.shared.failures.load(Relaxed));
        self.shared.is_stopped.store(true, Relaxed);
        self.threads.drain(..).try_for_each(|thread| thread.join().ok().context("a client panicked"))?;
        let acks = std::mem::take(&mut *self.shared.acks.lock().expect("the lock"));
        let stored = retry("the rows can be read", TIMEOUT, || self.sql("select id from lab_rows"))?;
        let stored: HashSet<i64> = stored.lines().map(str::parse).collect::<Result<_, _>>()?;
        let lost = acks.iter().filter(|ack| !stored.contains(&ack.id)).count();
        ensure!(lost == 0, "{lost} of {} acknowledged rows are lost", acks.len());
        // A former primary may still report a commit that its successor has, but must accept no new one.
        let is_superseded =
            |ack: &Ack| acks.iter().any(|other| other.timeline > ack.timeline && other.acked < ack.sent);
        let writers = two_writers(&acks, is_superseded);
        let hosts: HashSet<_> = acks.iter().map(|ack| (ack.timeline, ack.host)).collect();
        let timelines: HashSet<_> = hosts.iter().map(|(timeline, _)| timeline).collect();
        ensure!(writers.count == 0 && hosts.len() == timelines.len(), "two writers: {writers:?}, {hosts:?}");
        let outage =
            outage(&acks, self.started, end).longest.seconds().context("the writes have not resumed")?;
        Ok(Report { outage, failures, rows: acks.len() })
    }
}

impl Drop for Workload<'_> {
    fn drop(&mut self) {
        self.shared.is_stopped.store(true, Relaxed);
    }
}
