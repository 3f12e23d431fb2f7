//! `cargo demo`: runs a real three-node cluster through a bootstrap, a failover and a switchover.

use std::process::{ExitCode, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, bail};
use clap::Parser;
use primacy_tests::faults::report::{self, StatusLine};
use primacy_tests::faults::{self, Outcome};
use primacy_tests::lab::{Lab, Options, rerun_as_root, run_internal_process};
use primacy_tests::system::command::{cargo, is_root};
use primacy_tests::system::{packages, paths, postgres};

/// The faults that the demo runs, each with its introduction.
const STEPS: [(&str, &str); 3] = [
    ("bootstrap", "Three empty nodes become a cluster: one primary, two streaming standbys."),
    ("primary-host-loss", "The primary's host loses power and returns 10 s later."),
    ("switchover", "A planned switchover to a named standby."),
];

/// Runs a cluster of three real nodes through a bootstrap, a failover and a switchover. Installs the packages it needs.
#[derive(Parser)]
#[command(name = "cargo demo")]
struct Arguments {
    /// The PostgreSQL to run: a major version from 14 to 18, or its bin directory [env: PRIMACY_TEST_PG].
    #[arg(long, value_name = "MAJOR|BIN_DIR")]
    postgres: Option<postgres::Choice>,
}

fn main() -> ExitCode {
    let all: Vec<String> = std::env::args().collect();
    if let Some(inner) = run_internal_process(&all) {
        return exit(inner.map(|()| true));
    }
    exit(demo(Arguments::parse()))
}

fn exit(result: Result<bool>) -> ExitCode {
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("demo: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Runs the demo and returns whether all checks passed.
fn demo(arguments: Arguments) -> Result<bool> {
    let installed = packages::install()?;
    if !installed.is_empty() {
        println!("Packages installed; their system services are disabled.\n");
    }
    // SAFETY: no thread has been started yet.
    unsafe { postgres::select(arguments.postgres) }?;
    build()?;
    if !is_root() {
        return rerun_as_root(&[]);
    }
    let start = Instant::now();
    println!(
        "Three hosts on a private network, each with etcd, a Primacy agent and PostgreSQL {}.",
        postgres::major()?
    );
    println!(
        "A client writes 40 rows per second to the primary. A second client on each host\nwrites only to that host, to detect split brain.\n"
    );
    let options =
        Options { name: "demo".into(), agent: paths::agent(), dynamic: Vec::new(), etcd: Default::default() };
    let lab = Lab::start(&options)?;
    let outcomes = run_steps(&lab).inspect_err(|_| save_logs(&lab))?;
    let passed = outcomes.iter().all(|outcome| outcome.problems.is_empty());
    if !passed {
        save_logs(&lab);
    }
    lab.down()?;
    println!("Summary:");
    for outcome in &outcomes {
        println!("  {:<18} {}", outcome.name, summary(outcome));
    }
    println!(
        "\nFinished in {:.0} s. The cluster and its data have been removed.",
        start.elapsed().as_secs_f64()
    );
    println!("Next: `cargo lab fault` lists more faults; try `cargo lab fault primary-partition`.");
    Ok(passed)
}

/// Runs the demo's faults in order and stops after the first one that fails.
fn run_steps(lab: &Lab) -> Result<Vec<Outcome>> {
    let mut outcomes = Vec::new();
    for (id, introduction) in STEPS {
        let outcome = run_step(lab, id, introduction)?;
        let passed = outcome.problems.is_empty();
        outcomes.push(outcome);
        if !passed {
            break;
        }
    }
    Ok(outcomes)
}

fn run_step(lab: &Lab, id: &str, introduction: &str) -> Result<Outcome> {
    println!("{introduction}");
    let fault = faults::find(id).context("a fault of the catalogue")?;
    let mut live = None;
    let outcome = faults::run(lab, &fault, &mut |clients| live = Some(StatusLine::start(clients)));
    drop(live);
    let outcome = outcome?;
    report::save(&outcome, &paths::reports(), &format!("demo-{}", fault.id))?;
    println!("{}", report::text(&outcome));
    Ok(outcome)
}

fn summary(outcome: &Outcome) -> String {
    let seconds = |value: Option<f64>| value.map_or("(never)".to_string(), |s| format!("{s:.2} s"));
    let passed = if outcome.problems.is_empty() { "passed" } else { "FAILED" };
    let first = match outcome.name.as_str() {
        "bootstrap" => format!("first write after {}", seconds(outcome.outage.longest.seconds())),
        _ => format!("write outage {}", seconds(outcome.outage.longest.seconds())),
    };
    format!("{first}, {} rows lost, {passed}", outcome.loss.rows)
}

fn save_logs(lab: &Lab) {
    let directory = paths::reports().join("demo-logs");
    if lab.save_logs(&directory).is_ok() {
        eprintln!("Logs saved to {}.", directory.display());
    }
}

/// Builds the agent with the profile and into the directory of this program.
fn build() -> Result<()> {
    if std::env::var_os("PRIMACY_LAB_AGENT").is_some() {
        return Ok(());
    }
    println!("Building the agent if necessary.");
    let status = cargo()
        .args(["build", "--release", "--quiet", "--bin", "primacy"])
        .current_dir(paths::repository())
        .stdin(Stdio::null())
        .status()
        .context("run cargo")?;
    if !status.success() {
        bail!("the agent failed to build");
    }
    Ok(())
}
