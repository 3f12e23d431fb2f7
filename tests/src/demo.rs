//! `cargo demo`: runs a real three-node cluster through a bootstrap, a failover and a switchover.

use std::time::Instant;

use anyhow::{Context, Result};

use crate::faults::report::{self, StatusLine};
use crate::faults::{self, Outcome};
use crate::lab::{Lab, Options};
use crate::system::{packages, paths, postgres};

/// The faults that the demo runs, each with its introduction.
const STEPS: [(&str, &str); 3] = [
    ("bootstrap", "Three empty nodes become a cluster: one primary, two streaming standbys."),
    ("primary-host-loss", "The primary's host loses power and returns 10 s later."),
    ("switchover", "A planned switchover to a named standby."),
];

/// Runs the demo and returns whether all checks passed.
pub fn run(options: &Options) -> Result<bool> {
    packages::check()?;
    let start = Instant::now();
    println!(
        "Three hosts on a private network, each with etcd, a Primacy agent and PostgreSQL {}.",
        postgres::major()?
    );
    if options.etcd.uses_init {
        println!("`primacy init` and `primacy join` set them up with TLS, managed etcd and quorum commit.");
    }
    println!(
        "A client writes 40 rows per second to the primary. A second client on each host\nwrites only to that host, to detect split brain.\n"
    );
    let lab = Lab::start(&Options { name: "demo".into(), ..options.clone() })?;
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
    println!("Next: `cargo lab fault` lists more faults; try `cargo lab --init fault primary-partition`.");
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
