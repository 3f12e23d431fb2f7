//! `cargo lab bench overload`: checks that overload causes no role change.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tokio::sync::oneshot;

use super::load::{self, ROLE};
use super::system::{Setup, System};
use super::watch::Watch;
use crate::client::{REST_PORT, http, in_namespace};
use crate::cluster::Cluster;
use crate::lab::Options;
use crate::lab::logs::{AgentLogs, events};
use crate::lab::shell::Job;
use crate::network::Host;
use crate::system::paths;
use crate::system::time::Timestamp;

/// The clients of a reconnect storm. Each opens a new connection for every query.
const STORM_CLIENTS: u32 = 100;

const CHECK_INTERVAL: Duration = Duration::from_millis(100);
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// The events by which a member stops being a running primary. One incident can log several.
const PRIMARY_STOPS: [&str; 7] = [
    "lease_ends",
    "lost_lease",
    "released",
    "primary_died",
    "primary_hangs",
    "primary_given_up",
    "guard_lost",
];

/// The options of the overload test.
#[derive(Debug, clap::Args)]
pub(super) struct Arguments {
    /// The duration of the overload.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=10_000))]
    minutes: u64,
    /// The number of pgbench clients that stay connected.
    #[arg(long, default_value_t = 150, value_parser = clap::value_parser!(u32).range(1..=900))]
    clients: u32,
    /// pgbench's scale. Each bulk load inserts 50,000 rows per unit.
    #[arg(long, default_value_t = 40, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    scale: u32,
    /// shared_buffers of each node.
    #[arg(long, value_name = "SIZE", default_value = "1GB")]
    shared_buffers: String,
    /// Keeps the logs of all hosts even if the run passes.
    #[arg(long)]
    logs: bool,
}

/// Overloads a new cluster and prints a table. Returns whether the primary kept its role and every load ran.
pub(super) fn run(arguments: &Arguments, options: &Options) -> Result<bool> {
    let setup = Setup {
        system: System::Primacy,
        overrides: &options.dynamic,
        shared_buffers: &arguments.shared_buffers,
        max_connections: arguments.clients + 2 * STORM_CLIENTS,
        parameters: &[],
        uses_init: false,
    };
    let (cluster, _) = setup.start(options)?;
    let result = measure(&cluster, arguments);
    if arguments.logs || !matches!(result, Ok(true)) {
        cluster.save_logs(&paths::reports().join("overload-logs"));
    }
    result
}

fn measure(cluster: &Cluster, arguments: &Arguments) -> Result<bool> {
    load::create_role(cluster)?;
    eprintln!("loading pgbench at scale {}", arguments.scale);
    load::create_tables(cluster, arguments.scale)?;
    let primary = load::wait_caught_up(cluster)?;
    sleep(System::Primacy.settling_time());
    let logs = AgentLogs::from_now(&cluster.lab().name);
    let heartbeats = Watch::start(cluster.etcd(), primary.others()[0], "/service/lab/primacy/beat")?;
    let (stop, stopped) = oneshot::channel();
    let checker = in_namespace(cluster.etcd().namespace.clone(), move || check_health(primary, stopped))?;
    let started = Timestamp::now();
    let [steady, storms, bulk] = apply_load(cluster, primary, arguments)?;
    let ended = Timestamp::now();
    drop(stop);
    let checks = checker.join().ok().context("the health checker panicked")?;
    let beats = heartbeats.finish()?.into_iter().map(|change| change.at);
    let times: Vec<Timestamp> = [started].into_iter().chain(beats).chain([ended]).collect();
    let longest_gap = times.windows(2).map(|pair| pair[1].since(pair[0])).fold(0.0, f64::max);
    let names: Vec<String> =
        logs.texts().iter().flat_map(|(_, text)| events(text)).map(|event| event.name).collect();
    let count = |wanted: &[&str]| names.iter().filter(|name| wanted.contains(&name.as_str())).count();
    let last = load::wait_caught_up(cluster)?;
    let transactions: f64 = cluster.node(last).value("SELECT count(*) FROM pgbench_history")?.parse()?;
    let rows = [
        ("Role changes", count(&["took"]).to_string()),
        ("Events that stopped the primary", count(&PRIMARY_STOPS).to_string()),
        ("Elections begun", count(&["holder_is_silent", "lapsed", "saw_release"]).to_string()),
        (
            "Failed health checks on the primary",
            format!("{} of {}", checks.refused + checks.unanswered, checks.all),
        ),
        ("Of these, without a response in 2 s", checks.unanswered.to_string()),
        ("Slowest health check", format!("{:.2} s", checks.slowest.as_secs_f64())),
        ("Longest gap between heartbeats", format!("{longest_gap:.2} s")),
        ("Heartbeats not confirmed in time", count(&["beat_missed"]).to_string()),
        ("pgbench transactions per second", format!("{:.0}", transactions / ended.since(started))),
        ("Reconnect storms", storms.started.to_string()),
        ("Bulk loads", bulk.started.to_string()),
        ("Load programs that failed", (steady.failed + storms.failed + bulk.failed).to_string()),
    ];
    println!(
        "| Overload with {} clients for {} min | Result |\n|---|--:|",
        arguments.clients, arguments.minutes
    );
    rows.iter().for_each(|(name, value)| println!("| {name} | {value} |"));
    let panics = logs.panics();
    ensure!(panics.is_empty(), "{}", panics.join("\n"));
    Ok(count(&["took"]) + count(&PRIMARY_STOPS) == 0
        && last == primary
        && steady.failed + storms.failed + bulk.failed == 0)
}

/// A program that is started again after a pause whenever it ends.
struct Load {
    job: Option<Job>,
    pause: Duration,
    due: Instant,
    started: u32,
    failed: u32,
}

impl Load {
    fn new(pause: u64) -> Load {
        let pause = Duration::from_secs(pause);
        Load { job: None, pause, due: Instant::now() + pause, started: 0, failed: 0 }
    }

    fn keep_running(&mut self, start: impl FnOnce() -> Result<Job>) -> Result<()> {
        if let Some(job) = self.job.take_if(|job| !job.is_running()) {
            let output = job.wait(1)?;
            if !output.success {
                self.failed += 1;
                let mut errors = output.text.lines().filter(|line| line.to_lowercase().contains("error"));
                eprintln!("a load failed: {}", errors.next().unwrap_or(&output.text));
            }
            self.due = Instant::now() + self.pause;
        }
        if self.job.is_none() && Instant::now() >= self.due {
            self.job = Some(start()?);
            self.started += 1;
        }
        Ok(())
    }
}

/// Runs the steady clients, the reconnect storms and the bulk loads. Their pauses differ, so they overlap in varying ways.
fn apply_load(cluster: &Cluster, primary: Host, arguments: &Arguments) -> Result<[Load; 3]> {
    let Arguments { minutes, clients, scale, .. } = arguments;
    let rows = scale * 50_000;
    let bulk_load = [
        "DROP TABLE IF EXISTS bulk",
        &format!("CREATE TABLE bulk AS SELECT generate_series(1, {rows}) AS id, repeat('x', 84) AS filler"),
        "CREATE INDEX ON bulk (id)",
    ];
    let (mut steady, mut storms, mut bulk) = (Load::new(1), Load::new(20), Load::new(13));
    let started = Instant::now();
    eprintln!("overloading {primary} for {minutes} min");
    while started.elapsed().as_secs() < minutes * 60 {
        steady.keep_running(|| {
            load::pgbench(cluster, primary, &format!("-c {clients} -j 4 -T {}", minutes * 60))
        })?;
        storms.keep_running(|| {
            load::pgbench(cluster, primary, &format!("-S -C -c {STORM_CLIENTS} -j {STORM_CLIENTS} -T 10"))
        })?;
        bulk.keep_running(|| {
            cluster.node(primary).spawn_sql(&format!("dbname=postgres user={ROLE}"), &bulk_load)
        })?;
        sleep(Duration::from_millis(250));
    }
    Ok([steady, storms, bulk].map(|load| Load { job: None, ..load }))
}

#[derive(Default)]
struct HealthChecks {
    all: u64,
    refused: u64,
    unanswered: u64,
    slowest: Duration,
}

/// Polls `GET /primary` like a load balancer, until the sender of `stopped` is dropped.
async fn check_health(primary: Host, mut stopped: oneshot::Receiver<()>) -> HealthChecks {
    let mut checks = HealthChecks::default();
    while tokio::time::timeout(CHECK_INTERVAL, &mut stopped).await.is_err() {
        let sent = Instant::now();
        match http::Http::default().call(primary, REST_PORT, "/primary", None, CHECK_TIMEOUT).await {
            Ok(response) => checks.refused += u64::from(response.code != 200),
            Err(_) => checks.unanswered += 1,
        }
        checks.all += 1;
        checks.slowest = checks.slowest.max(sent.elapsed());
    }
    checks
}
