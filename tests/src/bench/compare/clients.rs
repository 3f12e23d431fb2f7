//! `cargo lab bench clients`: the outages of applications with real drivers and pools.

use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;

use super::outage::{AFTERMATH, inject};
use super::probe::{self, Probe};
use super::results::{Sample, Series};
use super::row::Row;
use super::stage::Stage;
use super::table;
use crate::application::{self, Application, Driver, Route};
use crate::bench::load;
use crate::bench::system::{Setup, System};
use crate::cluster::Cluster;
use crate::lab::Options;
use crate::system::{paths, postgres};

/// A host loss is a netsplit in which the host is also powered off. The switchover returns the role to the first host, whose
/// loss costs a direct connection the most.
const FAULTS: [(Row, &str); 2] = [(Row::NetsplitIdle, "Host loss"), (Row::SwitchoverIdle, "Switchover")];

/// The name of the probing client in the table.
const CLUSTER: &str = "The cluster itself";

/// The options of the benchmark.
#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// Measures one system only.
    #[arg(long)]
    system: Option<System>,
    /// The drivers, which run at the same time.
    #[arg(long, value_delimiter = ',', default_value = "psycopg,jdbc,node-postgres")]
    drivers: Vec<Driver>,
    /// The number of runs per fault.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
}

/// The samples by fault, client and system.
#[derive(Default)]
struct Outages {
    clients: Vec<String>,
    series: BTreeMap<(Row, String, System), Series>,
}

/// Prints the table, and returns whether every client resumed in every run without losing a row.
pub(crate) fn run(arguments: &Arguments, options: &Options) -> Result<bool> {
    let (mut outages, mut conditions, mut passed) = (Outages::default(), Vec::new(), true);
    for &system in
        System::value_variants().iter().filter(|it| arguments.system.is_none_or(|only| only == **it))
    {
        let uses_init = system == System::Primacy;
        let overrides = if uses_init { &options.dynamic[..] } else { &[] };
        let setup = Setup {
            system,
            overrides,
            shared_buffers: "128MB",
            max_connections: 100,
            parameters: &[],
            uses_init,
        };
        let (cluster, version) = setup.start(options)?;
        conditions.push(format!("{version} with `{}`", setup.settings()));
        if let Err(error) = measure_system(&cluster, system, arguments, &mut outages) {
            eprintln!("{}: {error:#}", system.title());
            cluster
                .save_logs(&paths::reports().join(format!("clients-{}-logs", system.title().to_lowercase())));
            passed = false;
        }
    }
    let (major, cores) = (postgres::major()?, std::thread::available_parallelism()?);
    println!("{}", outages.markdown());
    println!(
        "{}; PostgreSQL {major}; {cores} cores; runs per fault: {}.",
        conditions.join("; "),
        arguments.runs
    );
    Ok(passed)
}

fn measure_system(
    cluster: &Cluster,
    system: System,
    arguments: &Arguments,
    outages: &mut Outages,
) -> Result<()> {
    application::install(cluster)?;
    load::create_role(cluster)?;
    let primary = cluster.node(load::wait_caught_up(cluster)?);
    Probe::create_table(cluster, primary.host)?;
    application::create_schema(primary)?;
    let routes = match system {
        System::Primacy => {
            vec![Route::proxy(cluster, primary)?, Route::direct(cluster, primary)?.with_sysctls(cluster)?]
        }
        System::Patroni => vec![Route::haproxy(cluster)?],
    };
    let stage = Stage {
        cluster,
        system,
        scale: 0,
        warm_up: Duration::from_secs(2),
        faults_etcd_leader: false,
        groups: Default::default(),
    };
    for run in 1..=arguments.runs {
        for (row, title) in FAULTS {
            eprintln!("{}, run {run}: {title}", system.title());
            for (client, sample) in measure(&stage, row, &arguments.drivers, &routes)? {
                let lost = sample.lost;
                outages.insert(row, &client, system, sample);
                ensure!(lost == 0, "{client}: {lost} acknowledged rows are lost");
            }
        }
    }
    Ok(())
}

/// Injects one fault, and repairs it once all clients write again.
fn measure(stage: &Stage, row: Row, drivers: &[Driver], routes: &[Route]) -> Result<Vec<(String, Sample)>> {
    let cluster = stage.cluster;
    let (old, applications) =
        stage.prepare(|_| Application::start_all(cluster, drivers, routes, 0.0).map(Some))?;
    let (mut applications, probe) = (applications.unwrap_or_default(), Probe::start(cluster)?);
    applications.iter_mut().for_each(Application::start_measuring);
    stage.wait_randomly();
    match inject(cluster, row, old)?.1 {
        Some(request) => request.join().ok().context("the switchover request panicked")??,
        None => cluster.lab().power(old, false)?,
    }
    applications.iter().try_for_each(|it| it.wait_moved_from(old))?;
    sleep(AFTERMATH);
    let commits = probe.finish()?;
    let new = commits.last().context("the probe wrote nothing")?.host;
    ensure!(commits[0].host == old && new != old, "the probe did not write on both primaries");
    let value = commits.windows(2).map(|pair| pair[1].at.since(pair[0].at)).fold(0.0, f64::max);
    eprintln!("  {CLUSTER}: outage {value:.2} s, from {old} to {new}");
    let sample = |value, acknowledged: usize, lost| Sample {
        value,
        acknowledged: acknowledged as u64,
        lost,
        ..Sample::default()
    };
    let mut samples =
        vec![(CLUSTER.to_owned(), sample(value, commits.len(), probe::count_lost(cluster, new, &commits)?))];
    for application in applications {
        let report = application.report(cluster.node(new))?;
        eprintln!("  {}: {report}", application.name);
        samples.push((application.name, sample(report.outage, report.acknowledged, report.lost as u64)));
    }
    cluster.repair()?;
    Ok(samples)
}

impl Outages {
    fn insert(&mut self, row: Row, client: &str, system: System, sample: Sample) {
        if !self.clients.iter().any(|known| known == client) {
            self.clients.push(client.to_owned());
        }
        let empty = Series::new(row, system, String::new());
        self.series.entry((row, client.to_owned(), system)).or_insert(empty).samples.push(sample);
    }

    fn markdown(&self) -> String {
        let mut text = String::from(
            "| Median (min to max) | Client | Patroni with HAProxy | Primacy | Relative to Primacy's cluster |\n|---|---|--:|--:|--:|\n",
        );
        for (row, title) in FAULTS {
            let get = |client: &str, system| self.series.get(&(row, client.to_owned(), system));
            let median = |client| Some(get(client, System::Primacy)?.median()?.value);
            for client in &self.clients {
                let [patroni, primacy] =
                    [System::Patroni, System::Primacy].map(|system| get(client, system).map(table::cell));
                let ratio = median(client.as_str())
                    .zip(median(CLUSTER))
                    .map(|(own, cluster)| format!("{:.2}", own / cluster));
                let cells = [patroni, primacy, ratio].map(Option::unwrap_or_default);
                text += &format!("| {title} | {client} | {} |\n", cells.join(" | "));
            }
        }
        let sum = |count: fn(&Sample) -> u64| {
            self.series.values().flat_map(|it| &it.samples).map(count).sum::<u64>()
        };
        text + &format!(
            "\n{} of {} acknowledged rows were lost.",
            sum(|it| it.lost),
            sum(|it| it.acknowledged)
        )
    }
}
