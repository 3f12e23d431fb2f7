//! `cargo lab`: runs real clusters on this machine and injects faults.

use std::path::PathBuf;
use std::process::{Command, ExitCode};

use anyhow::{Context, Result};
use clap::{Parser, Subcommand, ValueEnum};
use primacy_tests::bench;
use primacy_tests::cases::{self, fencing::fence};
use primacy_tests::chaos::interrupt::Interrupt;
use primacy_tests::chaos::{self, life};
use primacy_tests::deploy;
use primacy_tests::faults::report::{self, StatusLine};
use primacy_tests::faults::{self, Fault, Outcome};
use primacy_tests::kubernetes;
use primacy_tests::lab::{EtcdOptions, Lab, Options, journals, rerun_as_root, run_internal_process};
use primacy_tests::network::{self, Host};
use primacy_tests::patroni;
use primacy_tests::system::command::{cargo, is_root};
use primacy_tests::system::time::Timestamp;
use primacy_tests::system::{build, packages, paths, postgres};
use primacy_tests::tally::Tally;

/// Runs etcd, Primacy and PostgreSQL on three simulated hosts, injects faults, and measures outage and data
/// loss.
#[derive(Parser)]
#[command(name = "cargo lab", version)]
struct Arguments {
    /// The lab's name (a-z, 0-9 and -). Labs with different names can run at the same time.
    #[arg(long, global = true, default_value = "lab", value_parser = paths::lab_name)]
    name: String,
    /// Sets a key under bootstrap.dcs, for example `--set ttl=20`.
    #[arg(long = "set", global = true, value_name = "KEY=VALUE")]
    dynamic: Vec<String>,
    /// The replication mode; a shorthand for setting synchronous_mode.
    #[arg(long, global = true)]
    mode: Option<Mode>,
    /// The PostgreSQL to run: a major version from 14 to 19, or its bin directory [env: PRIMACY_TEST_PG].
    #[arg(long, global = true, value_name = "MAJOR|BIN_DIR")]
    postgres: Option<postgres::Choice>,
    /// The agent executable to test, instead of a build of the checkout [env: PRIMACY_LAB_AGENT].
    #[arg(long, global = true, value_name = "PATH")]
    agent: Option<PathBuf>,
    #[command(flatten)]
    etcd: EtcdOptions,
    #[command(subcommand)]
    run: LabCommand,
}

#[derive(Clone, Copy, ValueEnum)]
enum Mode {
    /// Asynchronous replication.
    Async,
    /// Commits wait for one fixed synchronous standby.
    Sync,
    /// Commits wait for any one standby.
    Quorum,
    /// Like quorum, and commits block while no standby is available.
    Strict,
}

impl Mode {
    fn settings(self) -> &'static [(&'static str, &'static str)] {
        match self {
            Mode::Async => &[("synchronous_mode", "off")],
            Mode::Sync => &[("synchronous_mode", "on")],
            Mode::Quorum => &[("synchronous_mode", "quorum")],
            Mode::Strict => &[("synchronous_mode", "quorum"), ("synchronous_mode_strict", "true")],
        }
    }
}

#[derive(Subcommand)]
enum LabCommand {
    /// Starts a lab in the background and waits until its cluster is healthy.
    Up {
        /// Starts only the network, the hosts and etcd, without agents.
        #[arg(long)]
        bare: bool,
    },
    /// Shows the processes of each host and the active network rules.
    Status {
        /// Prints JSON instead of a table.
        #[arg(long)]
        json: bool,
    },
    /// Injects faults one at a time and checks the result. Starts a temporary lab if none is running.
    Fault {
        /// Fault names or short IDs, `quick`, `etcd` or `all`. Without an argument, lists the faults.
        #[arg(value_name = "FAULT")]
        ids: Vec<String>,
        /// The number of runs per fault.
        #[arg(long, default_value_t = 1)]
        times: usize,
        /// Prints JSON instead of text.
        #[arg(long)]
        json: bool,
    },
    /// Compares the outages that `primacy-sim predict` gives for the lab's cluster with measured ones.
    Predict(faults::prediction::Arguments),
    /// Runs regression cases, each on a new cluster.
    Case {
        /// Names of cases or areas, `quick` or `all`. Without an argument, lists the cases.
        names: Vec<String>,
        /// Keeps the logs of cases that pass, too.
        #[arg(long)]
        logs: bool,
        /// Fails if a case is skipped.
        #[arg(long)]
        no_skips: bool,
    },
    /// Checks that a primary with many sessions commits nothing after its lease deadline.
    Fence(fence::Arguments),
    /// Tests the watchdog against the kernel's softdog in a QEMU guest, which it installs.
    Watchdog,
    /// Runs scenarios from tests/scenarios on real processes and checks the result.
    Scenario {
        /// Scenario names. Without an argument, runs all that the lab supports.
        names: Vec<String>,
        /// The number of runs per scenario.
        #[arg(long, default_value_t = 1)]
        times: usize,
    },
    /// Injects random, overlapping faults and checks the whole run. Ctrl-C stops early and prints the result
    /// so far.
    Chaos {
        /// The duration of fault injection in minutes.
        #[arg(long, default_value_t = 10)]
        minutes: u64,
        /// The seed of the fault plan; random by default.
        #[arg(long)]
        seed: Option<u64>,
        /// Keeps the logs of all hosts even if the run passes.
        #[arg(long)]
        logs: bool,
        #[command(flatten)]
        workload: chaos::WorkloadOptions,
    },
    /// Draws a cluster and a sequence of operations, faults and mistakes from a seed, and runs them through the
    /// command line.
    Life(life::Arguments),
    /// Installs HAProxy, PgBouncer, keepalived, patronictl and check_patroni, and tests them against the
    /// cluster.
    Tools,
    /// Bootstraps and operates clusters with configuration files like Patroni's samples.
    Samples,
    /// Installs the packages on three Debian hosts with real systemd, and operates the cluster.
    Deploy(deploy::Arguments),
    /// Installs the Helm chart on a Kubernetes with three nodes, and operates the cluster.
    Kubernetes(kubernetes::Arguments),
    /// Compares Primacy with Patroni under the same faults, or runs another benchmark.
    Bench(bench::Arguments),
    /// Measures the agent's response times and memory use.
    Benchmark,
    /// Runs a program in the network namespace of a host.
    Exec {
        /// h1, h2, h3 or client.
        host: String,
        /// The program and its arguments.
        #[arg(trailing_var_arg = true, required = true)]
        command: Vec<String>,
    },
    /// The cluster of `cargo demo`.
    #[command(hide = true)]
    Demo,
    /// Tests the lab's simulated network: partitions, delays, directions and ports.
    Check,
    /// Stops the lab and removes its files.
    Down,
}

impl LabCommand {
    /// Whether the command reports figures that need an optimized agent and lab.
    fn measures_speed(&self) -> bool {
        matches!(self, LabCommand::Bench(_) | LabCommand::Benchmark | LabCommand::Predict(_))
    }

    /// The workspace's executables that the command runs.
    fn executables(&self) -> Vec<&'static str> {
        use LabCommand::*;
        match self {
            Case { names: list, .. } | Fault { ids: list, .. } if list.is_empty() => Vec::new(),
            Status { .. } | Exec { .. } | Deploy(_) | Check | Down => Vec::new(),
            Kubernetes(arguments) if !arguments.loads_agent() => Vec::new(),
            Fault { .. } | Scenario { .. } | Chaos { .. } | Predict(_) => vec!["primacy", "primacy-sim"],
            _ => vec!["primacy"],
        }
    }
}

fn main() -> ExitCode {
    let all: Vec<String> = std::env::args().collect();
    let result = match run_internal_process(&all) {
        Some(inner) => inner.map(|()| true),
        None => run(Arguments::parse(), &all[1..]),
    };
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("lab: {error:#}");
            ExitCode::from(2)
        }
    }
}

/// Runs the subcommand and returns whether all its checks passed.
fn run(arguments: Arguments, args: &[String]) -> Result<bool> {
    let options = options(&arguments)?;
    if build::is_run_by_cargo() {
        if arguments.run.measures_speed() && !build::IS_RELEASE {
            let release = cargo().args(["run", "--release", "--bin", "lab", "--"]).args(args).status();
            return Ok(release.context("run cargo")?.success());
        }
        let mut executables = arguments.run.executables();
        executables.retain(|name| *name != "primacy" || options.agent == paths::executable(name));
        if !executables.is_empty() {
            build::update(&executables)?;
        }
    }
    // SAFETY: no thread has been started yet.
    unsafe { postgres::select(arguments.postgres) }?;
    if let LabCommand::Case { names, .. } = &arguments.run {
        cases::prepare(&cases::select(names)?)?;
    }
    if let LabCommand::Kubernetes(arguments) = &arguments.run {
        arguments.prepare()?;
    }
    match arguments.run {
        LabCommand::Case { names, .. } if names.is_empty() => list_cases(),
        LabCommand::Fault { ids, .. } if ids.is_empty() => list(),
        LabCommand::Deploy(arguments) => deploy::run(&arguments, &options, args),
        _ if !is_root() => {
            // Ctrl-C also reaches the child process. Ignore it here and wait for the child to exit.
            let _interrupt = Interrupt::listen()?;
            rerun_as_root(args)
        }
        LabCommand::Up { bare } => up(&options, bare),
        LabCommand::Status { json } => status(&options.name, json),
        LabCommand::Fault { ids, times, json } => {
            let is_managed =
                Lab::find(&options.name).map_or(options.etcd.is_managed, |lab| lab.has_managed_etcd());
            fault(&options, &faults::select(&ids, is_managed)?, times, json)
        }
        LabCommand::Case { names, logs, no_skips } => {
            packages::check()?;
            let tally = cases::run(&cases::select(&names)?, &options, logs);
            Ok(print_totals(&tally) && !(no_skips && tally.skipped > 0))
        }
        LabCommand::Predict(arguments) => {
            let lab = ready(&options)?;
            faults::prediction::run(&lab, &arguments).inspect_err(|_| save_logs(&lab, "predict"))
        }
        LabCommand::Fence(arguments) => Ok(print_totals(&fence::run(&arguments, &options)?)),
        LabCommand::Watchdog => Ok(print_totals(&primacy_tests::watchdog::run()?)),
        LabCommand::Scenario { names, times } => {
            fault(&options, &faults::scenario::named(&names)?, times, false)
        }
        LabCommand::Chaos { minutes, seed, logs, workload } => {
            chaos(&options, minutes, seed, logs, &workload)
        }
        LabCommand::Life(arguments) => {
            packages::check()?;
            Ok(print_totals(&life::run(&arguments, &options)?))
        }
        LabCommand::Exec { host, command } => exec(&options.name, &host, &command),
        LabCommand::Kubernetes(arguments) => kubernetes::run(&arguments, &options),
        LabCommand::Tools => tools(&options),
        LabCommand::Samples => packages::check().map(|()| print_totals(&patroni::run_samples(&options))),
        LabCommand::Bench(arguments) => bench::run(&arguments, &options),
        LabCommand::Benchmark => {
            packages::check()?;
            patroni::measure(&options).inspect(|lines| print!("{lines}")).map(|_| true)
        }
        LabCommand::Demo => primacy_tests::demo::run(&options),
        LabCommand::Check => network::check::run(),
        LabCommand::Down => down(&options.name),
    }
}

fn options(arguments: &Arguments) -> Result<Options> {
    let pair = |text: &String| {
        let (key, value) =
            text.split_once('=').with_context(|| format!("--set {text}: expected KEY=VALUE"))?;
        Ok((key.to_string(), value.to_string()))
    };
    let uses_init = arguments.etcd.uses_init || matches!(arguments.run, LabCommand::Demo);
    let is_managed = arguments.etcd.is_managed || uses_init;
    let mode = arguments.mode.or(uses_init.then_some(Mode::Quorum)).into_iter().flat_map(Mode::settings);
    let mode = mode.map(|(key, value)| Ok(((*key).to_owned(), (*value).to_owned())));
    let dynamic = mode.chain(arguments.dynamic.iter().map(pair)).collect::<Result<_>>()?;
    Ok(Options {
        has_spares: false,
        name: arguments.name.clone(),
        agent: arguments.agent.clone().unwrap_or_else(paths::agent),
        dynamic,
        etcd: EtcdOptions { is_managed, uses_init, ..arguments.etcd.clone() },
    })
}

fn up(options: &Options, bare: bool) -> Result<bool> {
    packages::check()?;
    let lab = Lab::start(options)?;
    if !bare {
        faults::prepare(&lab).inspect_err(|_| save_logs(&lab, "up"))?;
    }
    lab.detach()?;
    println!("The lab is running; its files are in {}.", paths::lab_dir(&options.name).display());
    status(&options.name, false)
}

fn status(name: &str, json: bool) -> Result<bool> {
    let status = Lab::find(name)?.status()?;
    if json {
        println!("{}", serde_json::to_string_pretty(&status)?);
        return Ok(true);
    }
    println!("host    address      etcd PID  agent PID  guard PID  postmaster PID  backends");
    let pid = |pid: Option<i32>| pid.map_or("-".to_string(), |pid| pid.to_string());
    for host in status.hosts.iter().filter(|host| host.on) {
        let (etcd, agent, guard) = (pid(host.etcd), pid(host.agent), pid(host.guard));
        let (address, postmaster) = (host.host.address(), pid(host.postmaster));
        let name = host.host;
        println!(
            "{name:<7} {address:<12} {etcd:<9} {agent:<10} {guard:<10} {postmaster:<15} {}",
            host.backends
        );
    }
    for rule in &status.rules {
        println!("network: {}", serde_json::to_string(rule)?);
    }
    Ok(true)
}

fn list() -> Result<bool> {
    println!("{:<34} {:<13} description", "name", "short ID");
    for fault in faults::ALL {
        println!("{:<34} {:<13} {}", fault.name, fault.id, fault.title);
    }
    Ok(true)
}

fn list_cases() -> Result<bool> {
    for (area, cases) in cases::AREAS {
        for case in *cases {
            println!("{area:<12} {:<6} {}", if case.quick { "quick" } else { "" }, case.name);
        }
    }
    Ok(true)
}

fn chaos(
    options: &Options,
    minutes: u64,
    seed: Option<u64>,
    logs: bool,
    workload: &chaos::WorkloadOptions,
) -> Result<bool> {
    let interrupt = Interrupt::listen()?;
    let seed = seed.unwrap_or_else(|| Timestamp::now().0 as u64 % 1_000_000);
    println!("seed {seed}");
    let chaos_options = chaos::Options { seconds: minutes * 60, seed };
    let name = format!("chaos-{seed}");
    let mut log = |line: &str| println!("{line}");
    let (lab, workload) = if workload.is_set() {
        packages::check()?;
        let lab = Lab::start(options)?;
        let workload = workload.start(&lab, &mut log).inspect_err(|_| save_logs(&lab, &name))?;
        (lab, workload)
    } else {
        (ready(options)?, chaos::Workload::default())
    };
    let verdict = chaos::run_with(&lab, &chaos_options, workload, &interrupt, &mut log)
        .inspect_err(|_| save_logs(&lab, &name))?;
    let report = verdict.save(&paths::reports(), &name)?;
    println!("\n{}report saved to {}", verdict.text(), report.display());
    if logs || !verdict.passed() {
        save_logs(&lab, &name);
    }
    let replay_matches = journals_agree(&lab)?;
    Ok(verdict.passed() && replay_matches)
}

/// Connects to the named lab, or starts it with a healthy cluster.
fn ready(options: &Options) -> Result<Lab> {
    if let Ok(lab) = Lab::find(&options.name) {
        return Ok(lab);
    }
    packages::check()?;
    let lab = Lab::start(options)?;
    faults::prepare(&lab).inspect_err(|_| save_logs(&lab, "up"))?;
    Ok(lab)
}

fn fault(options: &Options, faults: &[Fault], times: usize, json: bool) -> Result<bool> {
    let lab = match Lab::find(&options.name) {
        Ok(lab) => lab,
        Err(_) => {
            packages::check()?;
            let lab = Lab::start(options)?;
            if !faults.first().is_some_and(Fault::starts_empty) {
                faults::prepare(&lab).inspect_err(|_| save_logs(&lab, "up"))?;
            }
            lab
        }
    };
    let (mut outcomes, mut broken, mut table) = (Vec::new(), 0, Vec::new());
    for fault in faults {
        let (result, failed) = repeat(&lab, fault, times, json)?;
        broken += failed;
        table.push(report::row(fault.name, &result));
        outcomes.extend(result);
    }
    if json {
        println!("{}", serde_json::to_string_pretty(&outcomes.iter().map(report::json).collect::<Vec<_>>())?);
    }
    let replay_matches = journals_agree(&lab)?;
    let failed = broken
        + outcomes.iter().filter(|outcome| !outcome.problems.is_empty()).count()
        + usize::from(!replay_matches);
    let passed = outcomes.len() + broken + 1 - failed;
    if !json {
        if outcomes.len() > 1 {
            println!("{}\n{}\n", report::COLUMNS, table.join("\n"));
        }
        println!("test result: {passed} passed; {failed} failed");
    }
    Ok(failed == 0)
}

/// Replays the agents' journals and returns whether the core reproduces every logged event.
fn journals_agree(lab: &Lab) -> Result<bool> {
    let agree = journals::agree(&lab.name)?;
    if !agree {
        save_logs(lab, "journals");
    }
    Ok(agree)
}

/// Runs a fault `times` times. Returns the outcomes and the number of runs that failed before producing one.
fn repeat(lab: &Lab, fault: &Fault, times: usize, json: bool) -> Result<(Vec<Outcome>, usize)> {
    let (mut outcomes, mut broken) = (Vec::new(), 0);
    for run in 1..=times {
        let name = if times > 1 { format!("{}-{run}", fault.id) } else { fault.id.to_string() };
        match run_fault_once(lab, fault, &name, json) {
            Ok(outcome) => {
                if outcome.healthy_at.is_none() {
                    eprintln!("the cluster did not recover; bootstrapping a new one");
                    faults::rebuild(lab)?;
                }
                outcomes.push(outcome);
            }
            Err(error) => {
                broken += 1;
                eprintln!("FAILED  {}: {error:#}", fault.name);
                save_logs(lab, &name);
            }
        }
    }
    Ok((outcomes, broken))
}

fn run_fault_once(lab: &Lab, fault: &Fault, name: &str, json: bool) -> Result<Outcome> {
    let mut live = None;
    let outcome = faults::run(lab, fault, &mut |clients| live = (!json).then(|| StatusLine::start(clients)));
    drop(live);
    let outcome = outcome?;
    report::save(&outcome, &paths::reports(), name)?;
    if !json {
        println!("{}", report::text(&outcome));
    }
    if !outcome.problems.is_empty() {
        eprintln!("FAILED  {}: {}", fault.name, outcome.problems.join("; "));
        save_logs(lab, name);
    }
    Ok(outcome)
}

fn tools(options: &Options) -> Result<bool> {
    packages::install_tools()?;
    let lab = ready(options)?;
    let tally = primacy_tests::tools::run(&lab, options).inspect_err(|_| save_logs(&lab, "tools"))?;
    if tally.failed > 0 {
        save_logs(&lab, "tools");
    }
    Ok(print_totals(&tally))
}

/// Prints the totals and returns whether all checks passed.
fn print_totals(Tally { passed, failed, skipped }: &Tally) -> bool {
    let skipped = if *skipped > 0 { format!("; {skipped} skipped") } else { String::new() };
    println!("test result: {passed} passed; {failed} failed{skipped}");
    *failed == 0
}

fn save_logs(lab: &Lab, label: &str) {
    let directory = paths::reports().join(format!("{label}-logs"));
    match lab.save_logs(&directory) {
        Ok(()) => eprintln!("logs saved to {}", directory.display()),
        Err(error) => eprintln!("cannot save the logs: {error:#}"),
    }
}

fn exec(name: &str, host: &str, command: &[String]) -> Result<bool> {
    let host = Host::named(host).with_context(|| format!("unknown host {host}; use h1, h2, h3 or client"))?;
    let namespace = Lab::find(name)?.namespace(host)?;
    let status =
        Command::new("nsenter").arg(format!("--net={}", namespace.display())).args(command).status()?;
    Ok(status.success())
}

fn down(name: &str) -> Result<bool> {
    match Lab::find(name) {
        Ok(lab) => lab.down()?,
        // No supervisor is running, but an earlier lab may have left files behind.
        Err(_) => primacy_tests::supervisor::cleanup::clear(name)?,
    }
    println!("The lab is stopped and its files are removed.");
    Ok(true)
}
