//! Runs Primacy and Patroni through the same faults.
//!
//! | Module | Purpose |
//! |---|---|
//! | `outage`, `production`, `bare`, `rejoin`, `return_pause`, `cpu`, `throughput`, `warming` | One run of a row |
//! | `baseline` | The alternation with another build or other settings |
//! | `clients` | The outages of real drivers and pools, as a separate command |
//! | `stage`, `cpu_groups` | The state of the cluster before a run |
//! | `probe`, `timeline` | The client that measures outages, and the times of logged events |
//! | `row`, `results`, `table`, `plot` | The results as JSON, Markdown and SVG |

mod bare;
mod baseline;
pub(super) mod clients;
mod cpu;
mod cpu_groups;
mod outage;
mod plot;
mod probe;
mod production;
mod rejoin;
mod results;
mod return_pause;
mod row;
mod stage;
mod table;
mod throughput;
mod timeline;
mod warming;

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use serde_json::json;

use self::bare::BareCluster;
use self::baseline::{Alternation, Side};
use self::cpu_groups::CpuGroups;
use self::production::Production;
use self::results::{Results, Sample, Series};
use self::row::Row;
use self::stage::Stage;
use super::load;
use super::system::{Setup, System};
use crate::cluster::Cluster;
use crate::cluster::size::{SESSIONS, Size};
use crate::lab::Options;
use crate::system::stores::Store;
use crate::system::{paths, postgres};

/// At production size, no checkpoint starts during a run, and a former primary keeps the WAL that its rewind needs.
const PRODUCTION_PARAMETERS: &[(&str, &str)] = &[("max_wal_size", "4GB"), ("wal_keep_size", "1GB")];

/// Lists the sizes in effect, which must be the same for both systems.
const SIZES: &str = "SELECT name || '=' || current_setting(name) FROM unnest(ARRAY['shared_buffers', 'effective_cache_size', \
    'work_mem', 'maintenance_work_mem', 'max_wal_size', 'wal_keep_size', 'max_connections']) name";

/// The options of the comparison.
#[derive(Debug, clap::Args)]
#[group(id = "comparison")]
pub(super) struct Arguments {
    /// The size of the clusters. Each size has its own rows.
    #[arg(long, default_value = "small")]
    size: Size,
    /// The rows to measure: netsplit-idle, netsplit-pgbench, switchover-idle, switchover-pgbench, crash-pgbench,
    /// crash-restart, switchover-direct, crash-direct, rejoin-agent, rejoin-direct, return-pause, cpu, throughput-reads,
    /// throughput-writes, throughput-connections, or the first words of a name.
    /// At production size: switchover-production, switchover-writes, host-loss, crash, warming.
    #[arg(long, value_name = "ROW", value_delimiter = ',', value_parser = Row::parse_filter)]
    only: Vec<String>,
    /// Measures one system only.
    #[arg(long)]
    system: Option<System>,
    #[command(flatten)]
    baseline: baseline::Arguments,
    /// The number of runs per row.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
    /// pgbench's scale. The bulk load writes 10 MB of WAL per unit before the netsplit [default: 40; at production size, 150].
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    scale: Option<u32>,
    /// shared_buffers of each node [default: 1GB; at production size, 3GB].
    #[arg(long, value_name = "SIZE")]
    shared_buffers: Option<String>,
    /// At production size, the number of pooled sessions.
    #[arg(long, default_value_t = SESSIONS, value_parser = clap::value_parser!(u32).range(..=10_000))]
    sessions: u32,
    /// The time for which pgbench runs between a checkpoint and the fault.
    #[arg(long, value_name = "SECONDS", default_value_t = 8)]
    warm_up: u64,
    /// Puts etcd's leader on the faulted host, instead of on another one.
    #[arg(long)]
    fault_etcd_leader: bool,
    /// Runs Primacy as Patroni runs, with etcd as a service and without TLS, instead of creating its cluster with `primacy init`.
    #[arg(long)]
    external_etcd: bool,
    /// Sets a key of Patroni's dynamic configuration, as --set does for Primacy.
    #[arg(long, value_name = "KEY=VALUE", value_parser = key_and_value)]
    patroni_set: Vec<(String, String)>,
    /// The directory for bench.md, bench.json and bench.svg [default: target/lab/bench].
    #[arg(long, value_name = "DIRECTORY")]
    out: Option<PathBuf>,
    /// Starts from an earlier bench.json. New measurements and later files replace the same row of the same system.
    #[arg(long, value_name = "FILE")]
    merge: Vec<PathBuf>,
    /// Measures nothing, and only writes the output for the merged files.
    #[arg(long, requires = "merge")]
    render: bool,
    /// Keeps the logs of all hosts even if every run succeeds.
    #[arg(long)]
    logs: bool,
}

fn key_and_value(text: &str) -> Result<(String, String), &'static str> {
    text.split_once('=').map(|(key, value)| (key.to_owned(), value.to_owned())).ok_or("expected KEY=VALUE")
}

/// Measures the selected rows and writes the output. Returns whether every run succeeded without losing a row.
pub(super) fn run(arguments: &Arguments, options: &Options) -> Result<bool> {
    arguments.baseline.check()?;
    let out = arguments.out.clone().unwrap_or_else(|| paths::reports().join("bench"));
    let mut comparison =
        Comparison { arguments, out, results: Results::default(), bare: None, alternation: None };
    for file in &arguments.merge {
        Results::read(file)?.series.into_iter().for_each(|series| comparison.results.insert(series));
    }
    let systems: Vec<System> =
        System::value_variants().iter().copied().filter(|it| !arguments.rows(*it).is_empty()).collect();
    ensure!(
        arguments.render || !systems.is_empty(),
        "none of the rows of --only is measured at that --size on that --system"
    );
    fs::create_dir_all(&comparison.out).with_context(|| format!("create {}", comparison.out.display()))?;
    let mut passed = true;
    for system in systems {
        passed &= comparison.measure_system(system, options)?;
    }
    comparison.write()?;
    print!("{}", table::markdown(&comparison.results));
    eprintln!("results saved to {}", comparison.out.display());
    Ok(passed)
}

impl Arguments {
    fn scale(&self) -> u32 {
        self.scale.unwrap_or(self.size.choose(40, 150))
    }

    fn production(&self) -> Production {
        Production { sessions: self.sessions }
    }

    /// The rows to measure on a system. The idle ones come first, because they need no data.
    fn rows(&self, system: System) -> Vec<Row> {
        let is_selected = |row: &Row| {
            !self.render
                && row.size() == self.size
                && row.applies_to(system)
                && self.system.is_none_or(|only| only == system)
                && (!self.baseline.is_given() || system == System::Primacy && row.with_agents().is_none())
                && (self.only.is_empty() || self.only.iter().any(|filter| row.matches(filter)))
        };
        let mut rows: Vec<Row> = Row::value_variants().iter().copied().filter(is_selected).collect();
        rows.sort_by_key(|row| (row.is_loaded(), row.with_agents().is_some()));
        rows
    }
}

struct Comparison<'a> {
    arguments: &'a Arguments,
    out: PathBuf,
    results: Results,
    /// Primacy's cluster, once its agents have been stopped.
    bare: Option<BareCluster>,
    /// Set if there is a baseline.
    alternation: Option<Alternation<'a>>,
}

impl Comparison<'_> {
    /// Measures all rows of a system on one cluster. An error of that cluster does not affect the other system.
    fn measure_system(&mut self, system: System, options: &Options) -> Result<bool> {
        let arguments = self.arguments;
        let overrides = if system == System::Patroni { &arguments.patroni_set } else { &options.dynamic };
        let uses_init =
            system == System::Primacy && !arguments.external_etcd && options.etcd.store == Store::Etcd;
        let setup = Setup {
            system,
            overrides,
            shared_buffers: arguments.shared_buffers.as_deref().unwrap_or(arguments.size.shared_buffers()),
            max_connections: arguments.size.choose(100, arguments.sessions + 50),
            parameters: arguments.size.choose(&[][..], PRODUCTION_PARAMETERS),
            uses_init,
        };
        let (cluster, version) = setup.start(options)?;
        let version = version + if uses_init { ", created by `init`," } else { "" };
        let passed = self.measure_rows(&cluster, &setup, &version).unwrap_or_else(|error| {
            eprintln!("{}: {error:#}", system.title());
            false
        });
        if arguments.logs || !passed {
            cluster.save_logs(&self.out.join(format!("{}-logs", system.title().to_lowercase())));
        }
        Ok(passed)
    }

    fn measure_rows(&mut self, cluster: &Cluster, setup: &Setup, version: &str) -> Result<bool> {
        let (arguments, system) = (self.arguments, setup.system);
        load::create_role(cluster)?;
        probe::Probe::create_table(cluster, load::wait_caught_up(cluster)?)?;
        let sizes = cluster.node(load::wait_caught_up(cluster)?).query(SIZES)?.join(" ");
        let stage = Stage {
            cluster,
            system,
            scale: arguments.scale(),
            warm_up: Duration::from_secs(arguments.warm_up),
            faults_etcd_leader: arguments.fault_etcd_leader,
            groups: match arguments.size {
                Size::Small => CpuGroups::default(),
                Size::Production => CpuGroups::create(cluster)?,
            },
        };
        let (mut passed, mut is_loaded) = (true, false);
        self.bare = None;
        if arguments.baseline.is_given() {
            self.alternation = Some(Alternation::new(&arguments.baseline, cluster)?);
        }
        for row in arguments.rows(system) {
            if row.is_loaded() && !std::mem::replace(&mut is_loaded, true) {
                eprintln!("{}: loading pgbench at scale {}", system.title(), stage.scale);
                let started = Instant::now();
                match arguments.size {
                    Size::Small => load::create_tables(cluster, stage.scale)?,
                    Size::Production => production::create_tables(cluster, stage.scale)?,
                }
                eprintln!("{}: loaded in {} s", system.title(), started.elapsed().as_secs());
            }
            let mut settings = setup.settings();
            if system == System::Patroni && matches!(row, Row::CrashRestart | Row::CrashProduction) {
                // This is Patroni's default. It stays set, because no other row follows on Patroni.
                let primary = cluster.node(load::wait_caught_up(cluster)?);
                let response = primary.rest("PATCH", "/config", json!({ "primary_start_timeout": 300 }))?;
                ensure!(response.code == 200, "PATCH /config: {}", response.text);
                settings["primary_start_timeout"] = 300.into();
            }
            let conditions = self.conditions(version, &settings, &sizes)?;
            passed &= self.repeat(&stage, Series::new(row, system, conditions))?;
        }
        Ok(passed)
    }

    /// Runs a row. The output is written after each run, so that an interruption loses only one.
    fn repeat(&mut self, stage: &Stage, mut series: Series) -> Result<bool> {
        for run in 1..=self.arguments.runs {
            let mut tested = None;
            let mut baseline = None;
            for side in Side::order(run) {
                match (&mut self.alternation, side) {
                    (Some(alternation), _) => alternation.select(stage.cluster, side)?,
                    (None, Side::Baseline) => continue,
                    (None, Side::Tested) => {}
                }
                let sample = self.run_once(stage, &mut series, run, side)?;
                match side {
                    Side::Tested => tested = sample,
                    Side::Baseline => baseline = sample,
                }
            }
            // Half of a pair would shift the later ones, but a lost row must not go unreported.
            if self.alternation.is_none() || tested.is_some() && baseline.is_some() {
                series.samples.extend(tested);
                series.baseline.extend(baseline);
            } else if let Some(sample) = tested.or(baseline).filter(|sample| sample.lost > 0) {
                series.failures.push(describe(&sample));
            }
            self.results.insert(series.clone());
            self.write()?;
        }
        Ok(series.passed())
    }

    /// Measures one run, and repairs the cluster. The error of a failed run is added to `series`.
    fn run_once(
        &mut self,
        stage: &Stage,
        series: &mut Series,
        run: u32,
        side: Side,
    ) -> Result<Option<Sample>> {
        let started = Instant::now();
        let result = match series.row {
            Row::Cpu => cpu::measure(stage, run == 1 || self.alternation.is_some()),
            Row::Warming => warming::measure(stage),
            Row::RejoinAgent => rejoin::by_agent(stage),
            Row::RejoinDirect => rejoin::directly(stage),
            Row::ReturnPause => return_pause::measure(stage),
            row @ (Row::SwitchoverDirect | Row::CrashDirect) => self.measure_bare(stage, row),
            row if row.is_throughput() => throughput::measure(stage, row),
            row if row.size() == Size::Production => self.arguments.production().measure(stage, row),
            row => outage::measure(stage, row),
        };
        let text = result.as_ref().map_or_else(|error| format!("failed: {error:#}"), describe);
        let name = if side == Side::Baseline { "Baseline" } else { series.system.title() };
        eprintln!("{name} {} {run} (took {} s): {text}", series.row.name(), started.elapsed().as_secs());
        stage.cluster.lab().set_rules(Vec::new())?;
        let error = match result {
            Ok(sample) => return Ok(Some(sample)),
            Err(error) => error,
        };
        series.failures.push(format!("{error:#}"));
        self.results.insert(series.clone());
        self.write()?;
        ensure!(self.bare.is_none(), "the servers without agents cannot recover");
        load::wait_caught_up(stage.cluster).context("the cluster did not recover")?;
        Ok(None)
    }

    fn measure_bare(&mut self, stage: &Stage, row: Row) -> Result<Sample> {
        let bare = self.bare.take().map_or_else(|| BareCluster::take_over(stage.cluster), Ok)?;
        self.bare.insert(bare).measure(stage, row)
    }

    fn conditions(&self, version: &str, settings: &serde_json::Value, sizes: &str) -> Result<String> {
        let Arguments { size, sessions, warm_up, fault_etcd_leader, .. } = self.arguments;
        let scale = self.arguments.scale();
        let groups = if CpuGroups::are_available() { "with" } else { "without" };
        let pool = size.choose(String::new(), format!("; {sessions} sessions; {groups} CPU cgroups"));
        let (major, cores) = (postgres::major()?, std::thread::available_parallelism()?);
        let place = if *fault_etcd_leader { "on" } else { "not on" };
        let baseline = &self.arguments.baseline;
        let against =
            if baseline.is_given() { format!("; baseline {}", baseline.describe()) } else { String::new() };
        Ok(format!(
            "{version} with `{settings}`; PostgreSQL {major} with `{sizes}`; scale {scale}{pool}; \
             {warm_up} s of warm-up; {cores} cores; etcd's leader {place} the faulted host{against}"
        ))
    }

    fn write(&self) -> Result<()> {
        let files = [
            ("bench.json", Some(serde_json::to_string_pretty(&self.results)? + "\n")),
            ("bench.md", Some(table::markdown(&self.results))),
            ("bench.svg", plot::svg(&self.results)?),
        ];
        for (name, content) in files {
            let (path, temporary) = (self.out.join(name), self.out.join(format!(".{name}")));
            let Some(content) = content else { continue };
            let written = fs::write(&temporary, content).and_then(|()| fs::rename(&temporary, &path));
            written.with_context(|| format!("write {}", path.display()))?;
            paths::chown_to_target_owner(&path);
        }
        Ok(())
    }
}

fn describe(sample: &Sample) -> String {
    let phases = row::OUTAGE_PHASES.iter().chain(&row::REJOIN_PHASES);
    let mut details: Vec<(&String, &f64)> = sample.details.iter().collect();
    details.sort_by_key(|(name, _)| phases.clone().position(|phase| phase == name).unwrap_or(usize::MAX));
    let details: Vec<String> = details.iter().map(|(name, value)| format!("{name} {value:.3}")).collect();
    let loss = if sample.lost > 0 { format!("; LOST {} ROWS", sample.lost) } else { String::new() };
    format!("{:.3} ({}); {}{loss}", sample.value, details.join(", "), sample.note)
}
