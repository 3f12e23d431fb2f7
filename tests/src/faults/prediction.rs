//! `cargo lab predict`: compares the outages that `primacy-sim predict` gives for the lab's own files with measured ones.

use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Args;
use serde::Deserialize;
use serde_json::Value;

use super::context::FaultContext;
use super::run::wait_healthy;
use crate::analysis;
use crate::client::{Clients, Writer};
use crate::cluster::Cluster;
use crate::lab::Lab;
use crate::lab::shell::poll_until;
use crate::network::{Action, Host, NODES, Peer, Rule};
use crate::system::command::capture;
use crate::system::paths;
use crate::system::processes::{Signal, Target};
use crate::system::time::Timestamp;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fault {
    PrimaryHostLoss,
    AgentFreeze,
    PostgresFreeze,
    PostmasterCrash,
    Switchover,
}

impl Fault {
    /// The name in `primacy-sim predict`.
    fn name(self) -> &'static str {
        match self {
            Fault::PrimaryHostLoss => "primary-host-loss",
            Fault::AgentFreeze => "agent-freeze",
            Fault::PostgresFreeze => "postgres-freeze",
            Fault::PostmasterCrash => "postmaster-crash",
            Fault::Switchover => "switchover",
        }
    }
}

/// The `timing` object of a prediction.
#[derive(Deserialize)]
struct Timing {
    ttl_seconds: f64,
    heartbeat_seconds: f64,
    early_failover_after_seconds: f64,
    synchronous: bool,
}

/// The faults that are compared. A host loss comes first, while early failover is still enabled.
const FAULTS: [Fault; 5] = [
    Fault::PrimaryHostLoss,
    Fault::AgentFreeze,
    Fault::PostgresFreeze,
    Fault::PostmasterCrash,
    Fault::Switchover,
];

/// The largest accepted error of a prediction, in percent of the measured median.
const TOLERANCE_PERCENT: f64 = 25.0;

const SIMULATED_RUNS: u64 = 200;

/// The time for which the cluster must be healthy before a fault.
const HEALTHY: Duration = Duration::from_secs(1);

/// The time after a change from which the agent probes PostgreSQL only at [`PROBE_INTERVAL`], as in the predicted cluster.
const SETTLED: Duration = Duration::from_secs(6);

const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The options of `cargo lab predict`.
#[derive(Args, Debug)]
pub struct Arguments {
    /// The round-trip time between the nodes in milliseconds, an even number. Clients have no delay.
    #[arg(long, default_value_t = 0, value_name = "MILLISECONDS")]
    rtt: u64,
    /// The number of runs per fault.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    times: u32,
}

/// Prints the comparison, and returns whether every prediction is within the tolerance.
pub fn run(lab: &Lab, arguments: &Arguments) -> Result<bool> {
    ensure!(
        arguments.rtt.is_multiple_of(2),
        "--rtt: each direction is delayed by whole milliseconds; use an even number"
    );
    let predicted = predict(lab, arguments.rtt)?;
    let effects = predicted["faults"].as_array().context("the prediction has no faults")?;
    let measured = measure_all(lab, &Timing::deserialize(&predicted["timing"])?, arguments);
    lab.set_rules(Vec::new())?;
    println!("\n| Fault | Measured (min to max) | Predicted | Error |\n|---|--:|--:|--:|");
    let mut passed = true;
    for (fault, mut seconds) in FAULTS.iter().zip(measured?) {
        seconds.sort_by(f64::total_cmp);
        let (last, name) = (seconds.len() - 1, fault.name());
        let effect = effects.iter().find(|effect| effect["name"] == name).context(name)?;
        let median = seconds[last / 2].midpoint(seconds[last.div_ceil(2)]);
        let prediction = effect["outage_seconds"]["p50"]["value"].as_f64().unwrap_or(f64::INFINITY);
        let error = (prediction / median - 1.0) * 100.0;
        let (min, max) = (seconds[0], seconds[last]);
        println!("| `{name}` | {median:.2} s ({min:.2} to {max:.2}) | {prediction:.2} s | {error:+.0} % |");
        passed &= error.abs() <= TOLERANCE_PERCENT;
    }
    Ok(passed)
}

/// Runs the simulator on the agents' own files, as a user would, and returns its report on that configuration.
fn predict(lab: &Lab, rtt: u64) -> Result<Value> {
    let members = NODES.map(|host| format!("{host}/agent.yml")).join(", ");
    let rtt = if rtt > 0 { format!(", rtt: {{lab: {rtt}ms}}") } else { String::new() };
    let file = paths::lab_dir(&lab.name).join("topology.yml");
    fs::write(&file, format!("sites:\n  lab: {{members: [{members}]{rtt}}}\n"))
        .with_context(|| format!("write {}", file.display()))?;
    let mut simulator = Command::new(paths::executable("primacy-sim"));
    simulator.arg("predict").arg(file).args(["--json", "--runs", &SIMULATED_RUNS.to_string()]);
    simulator.args(["--fault", &FAULTS.map(Fault::name).join(",")]);
    Ok(serde_json::from_str::<Value>(&capture(simulator)?)?["configurations"][0].take())
}

/// The outages of each fault in seconds.
fn measure_all(lab: &Lab, timing: &Timing, arguments: &Arguments) -> Result<Vec<Vec<f64>>> {
    let pairs = NODES.into_iter().flat_map(|from| NODES.map(|to| (Peer::Only(from), Peer::Only(to))));
    let action = Action::Delay { millis: arguments.rtt / 2 };
    let delays = pairs.map(|(from, to)| Rule { from, to, ports: Vec::new(), action });
    let delays: Vec<_> = delays.filter(|_| arguments.rtt > 0).collect();
    lab.set_rules(delays.clone())?;
    let cluster = Cluster::attach(lab)?;
    let clients = Clients::start(lab)?;
    let early_failover_after = Duration::from_secs_f64(timing.early_failover_after_seconds);
    // A new agent takes part in no early failover for `ttl`.
    std::thread::sleep(Duration::from_secs_f64(timing.ttl_seconds).saturating_sub(early_failover_after));
    let mut outages = vec![Vec::new(); FAULTS.len()];
    for round in 0..arguments.times {
        for (fault, outages) in FAULTS.into_iter().zip(&mut outages) {
            let healthy = match fault {
                Fault::PrimaryHostLoss if timing.synchronous => early_failover_after,
                Fault::PostgresFreeze => SETTLED,
                _ => HEALTHY,
            };
            wait_healthy(&clients, Timestamp::now(), Duration::ZERO)?;
            fill_segment(&clients, (f64::from(round) + 0.5) / f64::from(arguments.times))?;
            wait_healthy(&clients, Timestamp::now(), healthy)?;
            // The rounds spread the fault evenly over the time between the two probes or heartbeats that would reveal it.
            let interval = match fault {
                Fault::PostgresFreeze => PROBE_INTERVAL,
                _ => Duration::from_secs_f64(timing.heartbeat_seconds),
            };
            std::thread::sleep(interval * round / arguments.times);
            let mut ctx = FaultContext::new(&cluster, &clients);
            let seconds = measure(&mut ctx, fault, &delays).with_context(|| fault.name())?;
            println!("{:<20} {seconds:.3} s", fault.name());
            outages.push(seconds);
        }
    }
    wait_healthy(&clients, Timestamp::now(), HEALTHY)?;
    Ok(outages)
}

/// Writes WAL until this fraction of the current segment is full, and waits for the standbys. A new replication connection receives
/// that part again. In production it has any size, but the lab's clients alone would write almost nothing.
fn fill_segment(clients: &Clients, fraction: f64) -> Result<()> {
    const SEGMENT: u32 = 16 << 20;
    let primary = clients.nodes().primary().context("the cluster has no primary")?;
    let target = (f64::from(SEGMENT) * fraction).round();
    let missing = format!("({target} - (pg_current_wal_lsn() - '0/0') % {SEGMENT} + {SEGMENT}) % {SEGMENT}");
    let padding = format!("SELECT pg_logical_emit_message(false, 'lab', repeat('x', ({missing})::int))");
    let end = clients.query(primary, &padding)?.concat();
    // Crash recovery must not replay the padding.
    clients.query(primary, "CHECKPOINT")?;
    let behind = format!("SELECT count(*) FROM pg_stat_replication WHERE flush_lsn < '{end}'");
    poll_until("the standbys catch up", 60, || Ok(clients.query(primary, &behind)?.concat() == "0"))
}

/// Injects a fault, repairs it once writes have resumed, and returns the outage in seconds.
fn measure(ctx: &mut FaultContext, fault: Fault, delays: &[Rule]) -> Result<f64> {
    let (lab, primary) = (ctx.lab(), ctx.primary()?);
    if fault == Fault::PrimaryHostLoss {
        ctx.etcd().place_leader(primary, false)?;
    }
    let start = Timestamp::now();
    match fault {
        Fault::PrimaryHostLoss => {
            lab.set_rules([&Rule::isolate(primary), delays].concat())?;
            lab.power(primary, false)?;
        }
        Fault::AgentFreeze => ctx.signal(primary, &[Target::Agent], Signal::Stop)?,
        Fault::PostgresFreeze => ctx.signal(primary, &Target::POSTGRES, Signal::Stop)?,
        Fault::PostmasterCrash => ctx.signal(primary, &[Target::Postmaster], Signal::Kill)?,
        Fault::Switchover => ctx.switchover(primary, ctx.successor(primary))?,
    }
    wait_for_writes(ctx.clients, (fault != Fault::PostmasterCrash).then_some(primary))?;
    let outage = ctx.clients.with_history(|history| analysis::outage(&history.acks, start, Timestamp::now()));
    lab.set_rules(delays.to_vec())?;
    lab.power(primary, true)?;
    lab.thaw(primary, &Target::ALL);
    ensure!(ctx.problems.is_empty(), "{}", ctx.problems.join("; "));
    outage.longest.seconds().context("writes did not resume")
}

/// Waits until the client that follows the primary has a new acknowledgement, from another host than `replaced`.
fn wait_for_writes(clients: &Clients, replaced: Option<Host>) -> Result<()> {
    // Acknowledgements that were under way at the fault do not count.
    let (since, end) = (Timestamp::now().plus(HEALTHY), Instant::now() + Duration::from_secs(120));
    loop {
        let last =
            clients.with_history(|it| it.acks.iter().rfind(|ack| ack.writer == Writer::MultiHost).copied());
        if last.is_some_and(|ack| ack.acked > since && Some(ack.host) != replaced) {
            return Ok(());
        }
        ensure!(Instant::now() < end, "writes did not resume within 120 s");
        std::thread::sleep(Duration::from_millis(20));
    }
}
