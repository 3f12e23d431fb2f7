//! `cargo lab fence`: checks that a large primary commits nothing after its lease deadline.
//!
//! Writers loop inside the server, so they need no client and do not notice the postmaster's death. Each logs the time after every
//! commit. The deadline is read from the guard's timer.

use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::OpenOptionsExt;
use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use rustix::process::{Pid, Resource, Rlimit, Signal, kill_process, setrlimit};
use serde_json::json;
use tokio::runtime::Runtime;
use tokio_postgres::{Client, NoTls};

use crate::cases::harness::{Cluster, Node};
use crate::cluster::size::{SESSIONS, Size, TOUCHED_PAGES};
use crate::lab::Options;
use crate::network::Rule;
use crate::system::processes::children_of;
use crate::tally::Tally;

/// Seconds from the guard's deadline to the lease deadline: the default `primacy.kill_budget`.
const KILL_BUDGET: f64 = 0.5;
/// Seconds after the lease deadline for which processes are given to exit.
const EXIT_TIMEOUT: f64 = 60.0;
/// The agent's message when it gives up waiting for them.
const FAILED_KILL: &str = "could not kill PostgreSQL";

/// The options of `cargo lab fence`. Every combination of the listed values is run.
#[derive(Clone, Debug, clap::Args)]
pub struct Arguments {
    /// The number of runs per combination.
    #[arg(long, default_value_t = 1)]
    runs: usize,
    /// The size of the server.
    #[arg(long, default_value = "small")]
    size: Size,
    /// shared_buffers [default: 1GB; at production size, 3GB].
    #[arg(long, value_name = "SIZE")]
    shared_buffers: Option<String>,
    /// The number of open sessions [default: 1000; at production size, 200].
    #[arg(long)]
    sessions: Option<usize>,
    /// The size in MB of the cached table that each session reads first. Larger tables make backends slower
    /// to exit [default: 8; at production size, 2200].
    #[arg(long)]
    table_mb: Option<usize>,
    /// The privileges of the guard.
    #[arg(long, value_delimiter = ',', default_value = "plain,cgroup")]
    guard: Vec<Privilege>,
    /// The load that the sessions generate.
    #[arg(long, value_delimiter = ',', default_value = "idle")]
    load: Vec<Load>,
    /// The processes that receive SIGKILL, or `network` to isolate the host.
    #[arg(long, value_delimiter = ',', default_value = "agent,network")]
    kill: Vec<Victim>,
}

impl Arguments {
    fn sessions(&self) -> usize {
        self.sessions.unwrap_or(self.size.choose(1_000, SESSIONS as usize))
    }

    fn table_pages(&self) -> usize {
        self.table_mb.unwrap_or(self.size.choose(8, 2_200)) * 128
    }

    /// The statement with which a session reads the table, or at production size pages from all over it.
    fn first_read(&self) -> String {
        let percent = (100.0 * f64::from(TOUCHED_PAGES) / self.table_pages() as f64).min(100.0);
        let sample = self.size.choose(String::new(), format!(" TABLESAMPLE SYSTEM ({percent})"));
        format!(
            "SET max_parallel_workers_per_gather = 0; DO 'BEGIN PERFORM count(*) FROM cached{sample}; END'"
        )
    }
}

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
enum Privilege {
    /// No cgroup and normal priority.
    Plain,
    /// A delegated cgroup and normal priority.
    Cgroup,
    /// No cgroup and real-time priority.
    Realtime,
}

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
enum Load {
    /// Only the first and the last session commit.
    Idle,
    /// All sessions commit.
    Busy,
    /// The first and the last session commit, and all others compute without pause.
    Cpu,
}

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
enum Victim {
    Agent,
    Guard,
    Both,
    /// No process. The host is cut off instead, so that the guard suspends PostgreSQL first.
    Network,
}

/// Runs all combinations.
pub fn run(arguments: &Arguments, options: &Options) -> Result<Tally> {
    // The measuring thread must not be starved by the load. Its children get normal priority.
    let thread = rustix::thread::gettid().to_string();
    if !Command::new("chrt").args(["--reset-on-fork", "--fifo", "--pid", "2", &thread]).status()?.success() {
        eprintln!("measuring without real-time priority: times under load are imprecise");
    }
    let files = rustix::process::getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files })?;
    let mut tally = Tally::default();
    for &privilege in &arguments.guard {
        let cluster =
            Cluster::new(&Options { name: format!("fence-{}", std::process::id()), ..options.clone() })?;
        let node = prepare(&cluster, arguments)?;
        for &load in &arguments.load {
            for &victim in &arguments.kill {
                for _ in 0..arguments.runs {
                    let name = format!("{privilege:?}, {load:?}, kill {victim:?}").to_lowercase();
                    tally.log(&name, run_once(&cluster, arguments, privilege, load, victim));
                    cluster.lab().set_rules(Vec::new())?;
                    node.crash()?;
                }
            }
        }
    }
    Ok(tally)
}

fn prepare(cluster: &Cluster, arguments: &Arguments) -> Result<Node> {
    let [node] = cluster.nodes();
    let buffers = arguments.shared_buffers.as_deref().unwrap_or(arguments.size.shared_buffers());
    cluster.parameters(json!({ "shared_buffers": buffers, "max_connections": arguments.sessions() + 20, "log_error_verbosity": "terse", "log_min_error_statement": "panic" }));
    cluster.dcs(json!({ "failsafe_mode": false }));
    node.run(&["mkfifo", "watchdog"])?;
    // Disable the health check, so that only fencing can stop the primary.
    node.configure(json!({ "primacy": { "health_age": 0, "suspend_timeout": 5 }, "watchdog": { "mode": "automatic", "device": node.home().join("watchdog") } }));
    cluster.start::<1>()?;
    // With this fill factor, each row occupies one 8 kB page.
    node.sql(&format!(
        "CREATE ROLE fence SUPERUSER LOGIN; CREATE TABLE commits (); CREATE TABLE cached WITH (fillfactor = 10) AS \
         SELECT repeat('x', 500) FROM generate_series(1, {})", arguments.table_pages()))?;
    if arguments.size == Size::Production {
        // Without the vacuum, the sessions would write hint bits.
        node.sql_in("postgres", &["CREATE EXTENSION pg_prewarm", "VACUUM cached", "CHECKPOINT"])?;
    }
    node.stop()?;
    node.crash()?;
    Ok(node)
}

fn run_once(
    cluster: &Cluster,
    arguments: &Arguments,
    privilege: Privilege,
    load: Load,
    victim: Victim,
) -> Result<String> {
    let [node] = &cluster.nodes();
    let nonblocking = rustix::fs::OFlags::NONBLOCK.bits().cast_signed();
    let mut watchdog =
        File::options().read(true).custom_flags(nonblocking).open(node.home().join("watchdog"))?;
    let [agent, guard, postmaster] = start(node, privilege)?;
    if arguments.size == Size::Production {
        node.sql("SELECT pg_prewarm('cached')")?;
    }
    let earlier_failures = failed_kills(node);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let sessions = runtime.block_on(connect(node, arguments))?;
    let mut backends = children_of(postmaster);
    ensure!(backends.len() >= arguments.sessions(), "sessions were lost before the fault");
    fs::write(node.home().join("data.run/postgres.log"), "")?;
    start_load(&runtime, &sessions, load);
    let mut deadline = lease_deadline(guard).context("the guard is not armed")?;
    ensure!(last_commit(node).is_some(), "nothing was committed before the fault");
    was_closed(&mut watchdog);
    for (pid, spared) in [(agent, Victim::Guard), (guard, Victim::Agent)] {
        if victim != spared && victim != Victim::Network {
            kill_process(Pid::from_raw(pid).context("a process ID")?, Signal::KILL)?;
        }
    }
    if victim == Victim::Network {
        cluster.lab().set_rules(Rule::isolate(node.host))?;
    }
    let mut closed = None;
    while let Some(pid) = backends.last() {
        if fs::read_link(format!("/proc/{pid}/cwd")).is_err() {
            backends.pop();
            continue;
        }
        // A lease renewal that was in flight during the kill may have moved the deadline.
        if now() < deadline - 2.0 * KILL_BUDGET {
            deadline = lease_deadline(guard).unwrap_or(deadline);
        }
        ensure!(
            now() < deadline + EXIT_TIMEOUT,
            "sessions still run {EXIT_TIMEOUT} s after the lease deadline"
        );
        std::thread::sleep(Duration::from_millis(10));
        closed = closed.or_else(|| was_closed(&mut watchdog).then(now));
    }
    let gone = now() - deadline;
    let last = last_commit(node).context("the log has no commits")? - deadline;
    let closed = closed.map_or("not before that".to_owned(), |at| format!("{:+.2} s", at - deadline));
    let line = format!(
        "relative to the lease deadline: last commit {last:+.2} s, last backend exit {gone:+.2} s, watchdog closed {closed}"
    );
    ensure!(last < 0.0, "{line}");
    ensure!(failed_kills(node) == earlier_failures, "{line}; the agent logged {FAILED_KILL:?}");
    Ok(line)
}

/// Starts a primary whose agent is not restarted. Returns the PIDs of agent, guard and postmaster.
fn start(node: &Node, privilege: Privilege) -> Result<[i32; 3]> {
    if privilege == Privilege::Cgroup {
        node.start()?;
    } else {
        // Start the agent from a shell, because as a service of the lab it would get a delegated cgroup.
        node.sh(&format!("setsid {} agent {} >agent.log 2>&1 &", node.program(), node.config_file()))?;
    }
    node.wait_ok("/primary")?;
    node.supervise(false)?;
    let found = node.processes()?;
    let [Some(agent), Some(guard), Some(postmaster)] = [found.agent, found.guard, found.postmaster] else {
        anyhow::bail!("a process is missing: {found:?}");
    };
    let in_cgroup = fs::read_to_string(format!("/proc/{postmaster}/cgroup"))?.contains("/postgres-");
    ensure!(in_cgroup == (privilege == Privilege::Cgroup), "PostgreSQL has a cgroup: {in_cgroup}");
    if privilege == Privilege::Realtime {
        let args = ["--all-tasks", "--reset-on-fork", "--fifo", "--pid", "1", &guard.to_string()];
        ensure!(Command::new("chrt").args(args).status()?.success(), "real-time priority is not available");
    }
    Ok([agent, guard, postmaster])
}

async fn connect(node: &Node, arguments: &Arguments) -> Result<Vec<std::sync::Arc<Client>>> {
    let mut config = tokio_postgres::Config::new();
    config.host_path(node.home().with_file_name("run")).user("fence").dbname("postgres");
    let mut sessions = Vec::new();
    for _ in 0..arguments.sessions() {
        let (client, connection) = config.connect(NoTls).await?;
        tokio::spawn(connection);
        client.batch_execute(&arguments.first_read()).await?;
        sessions.push(client.into());
    }
    Ok(sessions)
}

fn start_load(runtime: &Runtime, sessions: &[std::sync::Arc<Client>], load: Load) {
    let commit = "LOOP INSERT INTO commits DEFAULT VALUES; COMMIT; \
                  RAISE LOG 'committed at %', extract(epoch FROM clock_timestamp()); END LOOP";
    // The other sessions start together shortly before the fault, because their load may soon starve the
    // agent.
    let wait = format!("PERFORM pg_sleep_until(to_timestamp({}))", now() + 1.5);
    for (index, session) in sessions.iter().cloned().enumerate() {
        let body = match load {
            _ if index == 0 || index + 1 == sessions.len() => commit.to_owned(),
            Load::Idle => continue,
            Load::Busy => format!("{wait}; {commit}"),
            Load::Cpu => format!("{wait}; LOOP END LOOP"),
        };
        runtime.spawn(async move { session.batch_execute(&format!("DO $$ BEGIN {body}; END $$")).await });
    }
    runtime.block_on(async {
        tokio::time::sleep(Duration::from_secs(if load == Load::Idle { 1 } else { 2 })).await
    });
}

/// The lease deadline as Unix time, computed from the time left on the guard's timer.
fn lease_deadline(guard: i32) -> Option<f64> {
    (3..32).find_map(|descriptor| {
        let at = now();
        let info = fs::read_to_string(format!("/proc/{guard}/fdinfo/{descriptor}")).ok()?;
        let (seconds, nanoseconds) = info.split_once("it_value: (")?.1.split_once(')')?.0.split_once(", ")?;
        let left = seconds.parse::<f64>().ok()? + nanoseconds.parse::<f64>().ok()? / 1e9;
        (left > 0.0).then_some(at + left + KILL_BUDGET)
    })
}

fn failed_kills(node: &Node) -> usize {
    (node.log() + &node.read("postgres/agent.log")).matches(FAILED_KILL).count()
}

fn last_commit(node: &Node) -> Option<f64> {
    let log = node.postgres_log();
    log.lines().filter_map(|line| line.split_once("committed at ")?.1.parse().ok()).reduce(f64::max)
}

/// Whether the character that disarms a watchdog was written since the last call.
fn was_closed(watchdog: &mut File) -> bool {
    let mut written = Vec::new();
    // Fails with `WouldBlock` once the FIFO is empty.
    let _ = watchdog.read_to_end(&mut written);
    written.contains(&b'V')
}

fn now() -> f64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64()
}
