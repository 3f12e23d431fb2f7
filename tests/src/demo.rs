//! `cargo demo`: runs a real three-node cluster through a bootstrap, a failover and a switchover.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use crate::application::{self, Application, Driver, Report, Route};
use crate::cluster::{Cluster, Node, TIMEOUT};
use crate::faults::report::{self, StatusLine};
use crate::faults::{self, Outcome};
use crate::lab::shell::wait_for;
use crate::lab::{Lab, Options};
use crate::network::CLIENT;
use crate::system::{packages, paths, postgres};

/// The faults that the demo runs, each with its introduction.
const STEPS: [(&str, &str); 3] = [
    ("bootstrap", "Three empty nodes become a cluster: one primary, two streaming standbys."),
    ("primary-host-loss", "The primary's host loses power and returns 10 s later."),
    ("switchover", "A planned switchover to a named standby."),
];

/// The results of a fault. There is no application during the bootstrap.
struct Step {
    outcome: Outcome,
    application: Option<Report>,
}

impl Step {
    fn passed(&self) -> bool {
        self.outcome.problems.is_empty() && self.application.is_none_or(|report| report.lost == 0)
    }
}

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
        "On a fourth host, an application with psycopg's pool writes through the proxy, as in the quick start.\n\
         The lab's own clients write to each host, to time the cluster and to detect split brain.\n"
    );
    let lab = Lab::start(&Options { name: "demo".into(), ..options.clone() })?;
    let steps = run_steps(&lab).inspect_err(|_| save_logs(&lab))?;
    let passed = steps.iter().all(Step::passed);
    if !passed {
        save_logs(&lab);
    }
    lab.down()?;
    println!("Summary:");
    for step in &steps {
        println!("  {:<18} {}", step.outcome.name, summary(step));
    }
    println!(
        "\nFinished in {:.0} s. The cluster and its data have been removed.",
        start.elapsed().as_secs_f64()
    );
    println!("Next: `cargo lab fault` lists more faults; try `cargo lab --init fault primary-partition`.");
    Ok(passed)
}

/// Runs the demo's faults in order and stops after the first one that fails.
fn run_steps(lab: &Lab) -> Result<Vec<Step>> {
    let cluster = Cluster::attach(lab)?;
    lab.power_on_idle(CLIENT)?;
    application::install_psycopg(&cluster)?;
    let mut steps = Vec::new();
    for (id, introduction) in STEPS {
        steps.push(run_step(&cluster, id, introduction)?);
        if !steps.iter().all(Step::passed) {
            break;
        }
    }
    Ok(steps)
}

fn run_step(cluster: &Cluster, id: &str, introduction: &str) -> Result<Step> {
    println!("{introduction}");
    let fault = faults::find(id).context("a fault of the catalogue")?;
    let (mut live, mut connected) = (None, None);
    // Until this callback, the lab may replace the cluster and its CA.
    let outcome = faults::run(cluster.lab(), &fault, &mut |clients| {
        connected = (!fault.starts_empty()).then(|| connect(cluster));
        live = Some(StatusLine::start(clients));
    });
    drop(live);
    let outcome = outcome?;
    report::save(&outcome, &paths::reports(), &format!("demo-{}", fault.id))?;
    println!("{}", report::text(&outcome));
    let Some((application, _route)) = connected.transpose()? else {
        return Ok(Step { outcome, application: None });
    };
    let report = application.report(&primary(cluster)?)?;
    println!("The application: {report}\n");
    Ok(Step { outcome, application: Some(report) })
}

/// Sets up the proxy and starts the application.
fn connect(cluster: &Cluster) -> Result<(Application, Route)> {
    let primary = primary(cluster)?;
    application::create_schema(&primary)?;
    let route = Route::proxy(cluster, &primary)?;
    println!("The application uses the string from `primacy setup-proxy`:\n  {}", route.libpq);
    let mut started = Application::start_all(cluster, &[Driver::Psycopg], std::slice::from_ref(&route), 0.0)?;
    Ok((started.remove(0), route))
}

fn primary(cluster: &Cluster) -> Result<Node> {
    let is_primary = |node: &Node| node.is_ok_for_client("/primary", Duration::from_secs(5));
    wait_for("a primary", TIMEOUT, || Ok(cluster.nodes::<3>().into_iter().find(is_primary)))
}

fn summary(step: &Step) -> String {
    let Step { outcome, application } = step;
    let own = outcome.outage.longest.seconds().map_or("(never)".to_string(), |s| format!("{s:.2} s"));
    let passed = if step.passed() { "passed" } else { "FAILED" };
    let (first, lost) = match application {
        None => (format!("first write after {own}"), 0),
        Some(report) => (format!("application outage {:.2} s", report.outage), report.lost),
    };
    format!("{first}, {} rows lost, {passed}", outcome.loss.rows + lost)
}

fn save_logs(lab: &Lab) {
    let directory = paths::reports().join("demo-logs");
    if lab.save_logs(&directory).is_ok() {
        eprintln!("Logs saved to {}.", directory.display());
    }
}
