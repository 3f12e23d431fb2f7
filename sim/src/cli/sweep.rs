//! Runs a range of seeds on all cores.

use super::args::Output;
use super::single::report_failure;
use super::verdict::Verdict;
use anyhow::{Result, bail};
use primacy_sim::engine::Engine;
use primacy_sim::invariants::Violation;
use primacy_sim::junit::{self, Case};
use primacy_sim::plan::{self, Plan};
use primacy_sim::report;
use primacy_sim::run::{Counts, Outcome, restore_seed};
use primacy_sim::subject::Subject;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The number of failing seeds that are shrunk and reported in detail.
const FAILURES_REPORTED: usize = 3;

/// The interval between progress messages.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(30);

/// With `--first`, the number of failing seeds from which the median cost of a detection is taken.
const FAILURES_SAMPLED: usize = 3;

/// With `--first`, further failures are sought only among this many seeds once one has been found.
const SAMPLED_SEEDS: u64 = 300;

/// The results of some seeds.
#[derive(Default)]
struct Tally {
    /// The counts of all seeds that have passed.
    counts: Counts,
    /// Those of the default seeds.
    defaults: Counts,
    /// The counts of ordinary seeds and of those with a second site, to which the coverage minimums apply.
    ordinary: Counts,
    /// The number of seeds, including added ones, by their number of hosts.
    sizes: BTreeMap<u8, u64>,
    failed: Vec<u64>,
}

impl Tally {
    fn add(&mut self, seed: u64, plan: &Plan, outcome: Outcome) {
        *self.sizes.entry(plan.settings.hosts()).or_default() += 1;
        if let Some(violation) = outcome.violation {
            eprintln!("seed {seed} fails: {violation}");
            return self.failed.push(seed);
        }
        report::add(&mut self.counts, &outcome.counts);
        if plan::DEFAULT_SEEDS.contains(&seed) {
            report::add(&mut self.defaults, &outcome.counts);
        } else if !(plan::WIDE_SEEDS.start..plan::STANDBY_SEEDS).contains(&seed) {
            report::add(&mut self.ordinary, &outcome.counts);
        }
    }

    /// Describes the minimums that a sweep of `count` ordinary seeds has missed.
    fn missed_coverage(&self, count: u64) -> Option<String> {
        let mut missed = report::below_floor(&self.ordinary, count);
        let [early, takeovers] = report::early_takeovers(&self.defaults);
        if 3 * early < takeovers {
            missed
                .push(format!("early failovers of default seeds: {early} of {takeovers}, a third expected"));
        }
        (!missed.is_empty()).then(|| format!("the sweep's coverage is too low: {}", missed.join("; ")))
    }
}

/// `cargo sim sweep` and `cargo sim driver --seeds`.
pub(crate) fn run(
    subject: &Subject,
    seeds: &Range<u64>,
    coverage: bool,
    junit: Option<&Path>,
    output: &Output,
) -> Result<Verdict> {
    print!("{}", subject.heading);
    let started = Instant::now();
    let tally = run_all(subject, seeds);
    let (count, seconds) = (seeds.end - seeds.start, started.elapsed().as_secs_f64());
    let missed = tally.missed_coverage(count).filter(|_| coverage);
    let Tally { counts, sizes, mut failed, .. } = tally;
    let total = sizes.values().sum::<u64>();
    failed.sort_unstable();
    if !failed.is_empty() {
        println!("the following counts leave out the seeds that have failed");
    }
    output.print_counts(&counts);
    println!("{}", report::excused_share(&counts));
    let by_size: Vec<_> = sizes.iter().map(|(hosts, seeds)| format!("{hosts} in {seeds} seeds")).collect();
    println!("nodes     {}", by_size.join(", "));
    println!("seeds     {count} in {seconds:.1} s, and {} added ones", total - count);
    if let Some(seed) = failed.first() {
        println!("first failing seed {seed}");
    }
    let mut cases = Vec::new();
    for (nth, seed) in failed.iter().enumerate() {
        let failure = if nth < FAILURES_REPORTED {
            report_failure(subject, *seed, None, output)?
        } else {
            "not shrunk; run this seed alone for details".to_owned()
        };
        cases.push(Case { name: format!("seed {seed}"), seconds: None, failure: Some(failure) });
    }
    let name = format!("seeds {}..{}", seeds.start, seeds.end);
    cases.push(Case { name, seconds: Some(seconds), failure: missed.clone() });
    if let Some(path) = junit {
        junit::write(path, if subject.engine == Engine::World { "sim sweep" } else { "sim driver" }, &cases)?;
    }
    let failed: Vec<_> = failed.iter().map(u64::to_string).collect();
    Ok(match missed {
        _ if !failed.is_empty() => Verdict::Failed(format!(
            "{} of {total} seeds violate an invariant: {}",
            failed.len(),
            failed.join(", ")
        )),
        Some(missed) => Verdict::Failed(missed),
        None => Verdict::Passed(format!("{total} {}", if total == 1 { "seed" } else { "seeds" })),
    })
}

/// The seed of another kind that is run after `seed`, if any. No seed has two.
fn extra_seed(seed: u64, biased: bool) -> Option<u64> {
    let ordinary = plan::standby_seed(seed).or(restore_seed(seed)).filter(|_| seed < plan::WIDE_SEEDS.start);
    ordinary
        .or(plan::wide_seed(seed))
        .or(plan::burst_seed(seed))
        .or(plan::change_seed(seed))
        .or(plan::document_seed(seed))
        .or(plan::biased_seed(seed).filter(|_| biased))
}

/// The seeds of other kinds that are run after `seed`. A driver runs only the default ones.
fn added_seeds(seed: u64, engine: Engine, biased: bool) -> Vec<u64> {
    let mut added = Vec::new();
    if engine == Engine::World {
        added.extend(extra_seed(seed, biased));
        added.extend(plan::site_seed(seed));
    }
    if seed < plan::WIDE_SEEDS.start && seed % 4 == 3 {
        added.push(plan::default_seed(seed / 4));
    }
    added
}

/// Runs the seeds on all cores, and prints the progress.
fn run_all(subject: &Subject, seeds: &Range<u64>) -> Tally {
    let (started, count) = (Instant::now(), seeds.end - seeds.start);
    let (remaining, shared) = (Mutex::new(seeds.clone()), Mutex::new((Tally::default(), started)));
    let next = || remaining.lock().expect("another worker panicked").next();
    on_all_cores(|| {
        while let Some(base) = next() {
            for seed in [base].into_iter().chain(added_seeds(base, subject.engine, true)) {
                let (plan, outcome) = subject.run_seed(seed, false);
                let (tally, last_report) = &mut *shared.lock().expect("another worker panicked");
                tally.add(seed, &plan, outcome);
                if last_report.elapsed() > PROGRESS_INTERVAL {
                    *last_report = Instant::now();
                    let done = base + 1 - seeds.start;
                    let left = started.elapsed().as_secs_f64() * (count - done) as f64 / done as f64;
                    eprintln!("about {done} of {count} seeds done, {} min left", (left / 60.0).ceil());
                }
            }
        }
    });
    shared.into_inner().expect("a worker panicked").0
}

/// `cargo sim sweep --first`: prints the first violation and the median cost of finding one.
///
/// The cost is counted in seeds and virtual seconds as if the seeds ran in order, so it is the same on every machine.
pub(crate) fn find_first(seeds: Range<u64>, length_ms: u64, biased: bool) -> Result<()> {
    // Workers start no seed at or beyond `end`, which is lowered as failures are found.
    let (next, end) = (AtomicU64::new(seeds.start), AtomicU64::new(seeds.end));
    let failing = Mutex::new(BTreeSet::new());
    let search = || {
        let mut results = Vec::new();
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= end.load(Ordering::Relaxed) {
                return results;
            }
            let run = |seed| (seed, Engine::World.run_seed(seed, length_ms, false).1);
            let (mut ran, mut outcome) = run(seed);
            for extra in added_seeds(seed, Engine::World, biased) {
                if outcome.violation.is_some() {
                    break;
                }
                let earlier_us = outcome.counts.virtual_us;
                (ran, outcome) = run(extra);
                outcome.counts.virtual_us += earlier_us;
            }
            if outcome.violation.is_some() {
                let mut failing = failing.lock().expect("another worker panicked");
                failing.insert(seed);
                let last = failing.iter().nth(FAILURES_SAMPLED - 1).copied();
                let first = failing.first().copied().unwrap_or(seed);
                end.fetch_min(last.unwrap_or(first.max(seeds.start + SAMPLED_SEEDS)) + 1, Ordering::Relaxed);
            }
            results.push((
                seed,
                outcome.counts.virtual_us,
                outcome.violation.map(|violation| (ran, violation)),
            ));
        }
    };
    let mut results: Vec<_> = on_all_cores(search).into_iter().flatten().collect();
    results.retain(|(seed, _, _)| *seed < end.load(Ordering::Relaxed));
    results.sort_unstable_by_key(|(seed, _, _)| *seed);
    let (mut count, mut virtual_us, mut catches) = (0, 0, Vec::new());
    for (_, took, violation) in results {
        (count, virtual_us) = (count + 1, virtual_us + took);
        if let Some((seed, violation)) = violation {
            catches.push((count, virtual_us / 1_000_000, seed, violation));
            (count, virtual_us) = (0, 0);
        }
    }
    let Some((_, _, seed, Violation { id, what: description })) = catches.first().cloned() else {
        println!("nothing caught in {} seeds, {} virtual s", seeds.end - seeds.start, virtual_us / 1_000_000);
        return Ok(());
    };
    catches.sort_unstable_by_key(|(count, ..)| *count);
    let (count, virtual_s, ..) = catches[(catches.len() - 1) / 2];
    let unit = if count == 1 { "seed" } else { "seeds" };
    let median =
        if catches.len() == 1 { String::new() } else { format!(", the median of {}", catches.len()) };
    // `cargo sim bugs` parses this line, and the seed from the error below.
    println!("caught by {id} after {count} {unit}, {virtual_s} virtual s{median}: {description}");
    bail!("seed {seed} fails")
}

/// Calls `work` in one thread per core and collects the results.
fn on_all_cores<T: Send>(work: impl Fn() -> T + Sync) -> Vec<T> {
    let count = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..count).map(|_| scope.spawn(&work)).collect();
        workers.into_iter().map(|worker| worker.join().expect("a worker panicked")).collect()
    })
}
