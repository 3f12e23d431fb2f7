//! The `check` command: explores worlds and reports the results.

use crate::cli::CheckOptions;
use crate::cluster::Description;
use crate::counts;
use crate::coverage::Coverage;
use crate::gate;
use crate::limits::{self, Limits};
use crate::outcome::{Counterexample, Outcome, Search};
use crate::report::{InvariantName, Report, Verdict, WorldReport};
use crate::worlds::{WORLDS, WorldSpec};
use anyhow::{Context, Result, ensure};
use primacy_sim::cluster::Cluster;
use primacy_sim::invariants::state_invariants;
use primacy_sim::predict::printable;
use primacy_sim::{bugs, junit};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

#[cfg(test)]
mod tests;

/// Liveness is checked from every state of a world that has at most this many states.
const SMALL: usize = 30_000;

/// In a larger world, liveness is checked from about this many sampled states.
const LIVENESS_SAMPLES: u64 = 1_000;

/// In a world whose size is not recorded, liveness is checked from one in this many states.
const LIVENESS_INTERVAL: u64 = 100;

/// A world with more states than this takes about a minute to explore.
const LARGE: usize = 300_000;

/// A `check` command whose input is valid.
pub(crate) struct Check {
    options: CheckOptions,
    worlds: Vec<&'static WorldSpec>,
    cluster: Option<Cluster>,
    threads: usize,
    limits: Limits,
    /// The file in which the state counts are recorded instead of compared.
    counts: Option<PathBuf>,
}

impl Check {
    /// Reads the input and creates the output directory, so that a mistake shows before a long search.
    ///
    /// # Errors
    /// A world is unknown, a cluster's file is invalid, or the results would have no place.
    pub(crate) fn new(mut options: CheckOptions) -> Result<Check> {
        options.require.sort_unstable();
        options.require.dedup();
        if options.require.is_empty() {
            return Check::prepare(options);
        }
        let (out, junit) = (options.out.clone(), options.junit.clone());
        Check::prepare(options).inspect_err(|error| record_bad_input(error, out.as_deref(), junit.as_deref()))
    }

    fn prepare(options: CheckOptions) -> Result<Check> {
        let available = options.source.load()?;
        if let Some(Cluster { mistakes, .. }) =
            available.cluster.as_ref().filter(|_| !options.require.is_empty())
        {
            ensure!(
                mistakes.is_empty(),
                "{}\n--require checks no outage until this is corrected",
                printable(&mistakes.join("\n"))
            );
        }
        let mut worlds =
            options.worlds.iter().map(|name| available.find(name)).collect::<Result<Vec<_>>>()?;
        if worlds.is_empty() {
            worlds.extend(available.all.iter().filter(|spec| options.full || !spec.long));
        }
        if options.within.is_some() {
            worlds = rotated(worlds, bugs::rotation());
        }
        ensure!(
            options.memory_limit.is_none() || limits::resident_mib().is_some(),
            "--memory-limit: /proc/self/status is not readable; mount /proc, or omit the option"
        );
        let counts_file = || counts::file(options.out.as_deref(), &std::env::current_dir()?);
        let counts = options.write.then(counts_file).transpose()?;
        if let Some(out) = &options.out {
            std::fs::create_dir_all(out).with_context(|| {
                format!("--out: could not create {}; name a writable directory", out.display())
            })?;
        }
        options.junit.as_deref().map(junit::prepare).transpose()?;
        // One thread gives the same violation in every run.
        let cores =
            if options.first { 1 } else { std::thread::available_parallelism().map_or(1, usize::from) };
        let threads = options.threads.map_or(cores, |threads| threads.get().into());
        let limits = Limits {
            deadline: after(options.time_limit),
            memory_mib: options.memory_limit.or_else(limits::default_memory_mib),
            ..Limits::default()
        };
        Ok(Check { options, worlds, cluster: available.cluster, threads, limits, counts })
    }

    /// Explores the worlds, prints the results to `stdout`, and writes the requested files.
    ///
    /// # Errors
    /// A result cannot be written.
    pub(crate) fn run(self, stdout: &mut dyn Write) -> Result<Verdict> {
        if self.options.first {
            return self.find_first(stdout);
        }
        let mut text = String::new();
        let mut print = |part: String| {
            text.push_str(&part);
            if self.options.json { Ok(()) } else { stdout.write_all(part.as_bytes()) }
        };
        print(self.cluster.as_ref().map(|it| Description::of(it).to_string()).unwrap_or_default())?;
        let (end, coverage, mut worlds) = (after(self.options.within), Coverage::default(), Vec::new());
        for spec in self.worlds.iter().take_while(|_| end.is_none_or(|end| Instant::now() < end)) {
            let world = self.check(spec, &coverage)?;
            print(world.to_string())?;
            worlds.push(world);
        }
        let report = self.report(worlds, &coverage);
        print(report.to_string())?;
        let json = serde_json::to_string_pretty(&report)? + "\n";
        if self.options.json {
            stdout.write_all(json.as_bytes())?;
        }
        if let Some(out) = &self.options.out {
            write_results(out, &report, &text, &json)?;
        }
        if let Some(path) = &self.options.junit {
            junit::write(path, "model check", &report.cases())?;
        }
        Ok(report.result)
    }

    fn explore(&self, spec: &'static WorldSpec) -> Outcome {
        let (threads, limits) = (self.threads, self.limits.for_next_search());
        self.options.checker.explore(&Search {
            spec,
            threads,
            limits,
            liveness_interval: liveness_interval(
                spec,
                if self.cluster.is_some() { 0 } else { spec.states() },
            ),
        })
    }

    fn check(&self, spec: &'static WorldSpec, coverage: &Coverage) -> Result<WorldReport> {
        let started = Instant::now();
        let outcome = self.explore(spec);
        coverage.add(&outcome.coverage);
        let expected = (self.counts.is_none() && self.cluster.is_none()).then(|| spec.states());
        let world = WorldReport::new(spec, &outcome, started.elapsed().as_secs_f64(), expected);
        if let Some(file) = self.counts.as_ref().filter(|_| world.result == Verdict::Proved) {
            counts::write(file, spec.name, world.states)?;
        }
        Ok(world)
    }

    fn report(&self, worlds: Vec<WorldReport>, coverage: &Coverage) -> Report {
        let is_exhausted = |spec: &WorldSpec| {
            worlds.iter().any(|it| it.name == spec.name && it.limit.is_none() && it.counterexample.is_none())
        };
        let has_all = self.cluster.is_none() && WORLDS.iter().filter(|spec| !spec.long).all(is_exhausted);
        let cluster = self.cluster.as_ref();
        let invariants =
            state_invariants().filter(|it| cluster.is_none_or(|cluster| gate::applies(it, cluster)));
        let outages =
            self.worlds.iter().zip(&worlds).filter_map(|(spec, world)| {
                Some(gate::outages(cluster?, spec, world, &self.options.require))
            });
        let mut report = Report {
            result: Verdict::Incomplete,
            checker: self.options.checker,
            threads: self.threads,
            invariants: invariants.map(|it| InvariantName { id: it.id, name: it.name }).collect(),
            cluster: cluster.map(Description::of),
            required: self.options.require.clone(),
            outages: outages.flatten().collect(),
            skipped: self.worlds[worlds.len()..].iter().map(|spec| spec.name).collect(),
            worlds,
            uncovered: has_all.then(|| coverage.missing()),
            peak_memory_mib: limits::peak_mib(),
        };
        report.result = report.verdict();
        report
    }

    /// Explores the worlds up to the first violation, and prints it in the format that `bugs` reads.
    fn find_first(&self, stdout: &mut dyn Write) -> Result<Verdict> {
        // Silence panics: a violation is expected here, and a node's assertion may be the check that finds it.
        std::panic::set_hook(Box::new(|_| {}));
        let mut verdict = Verdict::Proved;
        for spec in &self.worlds {
            let (Outcome { states, counterexample, limit, .. }, name) = (self.explore(spec), spec.name);
            if let Some(Counterexample { id, what, events, .. }) = counterexample {
                let steps = events.len();
                writeln!(
                    stdout,
                    "caught by {id} after {states} states, {steps} steps in world {name}: {what}"
                )?;
                return Ok(Verdict::Failed);
            }
            if let Some(limit) = limit {
                writeln!(stdout, "{name}: incomplete: {limit}")?;
                verdict = Verdict::Incomplete;
            }
        }
        Ok(verdict)
    }
}

/// Keeps a CI system from showing the results of an earlier run. Failures are ignored, because the caller reports `error`.
fn record_bad_input(error: &anyhow::Error, out: Option<&Path>, report: Option<&Path>) {
    for path in out.iter().flat_map(|out| [out.join("model.txt"), out.join("model.json")]) {
        let _ = std::fs::remove_file(path);
    }
    if let Some(path) = report {
        let case =
            junit::Case { name: "input".to_owned(), seconds: None, failure: Some(format!("{error:#}")) };
        let _ = junit::prepare(path).and_then(|()| junit::write(path, "model check", &[case]));
    }
}

/// The time this many seconds from now; `None` if the clock never gets there.
fn after(seconds: Option<u64>) -> Option<Instant> {
    Instant::now().checked_add(Duration::from_secs(seconds?))
}

/// Orders the worlds with the small ones first. The large ones follow, rotated by `rotation`, so that each commit
/// starts with a different one.
fn rotated(worlds: Vec<&'static WorldSpec>, rotation: usize) -> Vec<&'static WorldSpec> {
    let (mut large, mut ordered): (Vec<_>, Vec<_>) =
        worlds.into_iter().partition(|spec| spec.states() > LARGE);
    let first = rotation % large.len().max(1);
    large.rotate_left(first);
    ordered.append(&mut large);
    ordered
}

/// The sampling interval of the liveness check, or `None` if the world has no such check. `states` is 0 if unknown.
fn liveness_interval(spec: &WorldSpec, states: usize) -> Option<u64> {
    spec.checks_liveness.then_some(match states {
        0 => LIVENESS_INTERVAL,
        1..=SMALL => 1,
        states => states as u64 / LIVENESS_SAMPLES,
    })
}

fn write_results(out: &Path, report: &Report, text: &str, json: &str) -> Result<()> {
    let scenarios = report.worlds.iter().filter_map(|world| {
        Some((format!("{}.txt", world.name), world.counterexample.as_ref()?.scenario.as_deref()?))
    });
    for (name, contents) in
        [("model.txt".into(), text), ("model.json".into(), json)].into_iter().chain(scenarios)
    {
        let path = out.join(name);
        std::fs::write(&path, contents).with_context(|| format!("could not write {}", path.display()))?;
    }
    Ok(())
}
