//! Runs a range of seeds on all cores.

use super::single::report_failure;
use anyhow::{Result, bail};
use primacy_sim::engine::Engine;
use primacy_sim::invariants::Violation;
use primacy_sim::junit::{self, Case};
use primacy_sim::run::{Counts, RESTORE_SEEDS, restore_seed};
use primacy_sim::{plan, report};
use std::collections::BTreeSet;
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

/// `cargo sim sweep` and `cargo sim driver --seeds`.
pub fn run(engine: Engine, seeds: Range<u64>, length_ms: u64, junit: Option<&Path>) -> Result<()> {
    let started = Instant::now();
    let (mut total, mut failed) = (Counts::default(), Vec::new());
    for (counts, failures) in on_all_cores(|worker| run_share(engine, &seeds, length_ms, worker)) {
        report::add(&mut total, &counts);
        failed.extend(failures);
    }
    failed.sort_unstable();
    let (count, seconds) = (seeds.end - seeds.start, started.elapsed().as_secs_f64());
    print!("{}", report::counts(&total));
    println!("seeds     {count} in {seconds:.1} s");
    if let Some(seed) = failed.first() {
        println!("first failing seed {seed}");
    }
    let mut cases = Vec::new();
    for (nth, seed) in failed.iter().enumerate() {
        let failure = if nth < FAILURES_REPORTED {
            report_failure(engine, *seed, length_ms, None)?
        } else {
            "not shrunk; run this seed alone for details".to_owned()
        };
        cases.push(Case { name: format!("seed {seed}"), seconds: None, failure: Some(failure) });
    }
    // Seeds with restores or a second site leave out some faults.
    let missed =
        if seeds.start < RESTORE_SEEDS.start { report::below_floor(&total, count) } else { Vec::new() };
    let missed = (count >= 100 && !missed.is_empty())
        .then(|| format!("the sweep's coverage is too low: {}", missed.join("; ")));
    let name = format!("seeds {}..{}", seeds.start, seeds.end);
    cases.push(Case { name, seconds: Some(seconds), failure: missed.clone() });
    if let Some(path) = junit {
        let command = if engine == Engine::World { "sim sweep" } else { "sim driver" };
        junit::write(path, command, &cases)?;
    }
    let failed: Vec<_> = failed.iter().map(u64::to_string).collect();
    match missed {
        _ if !failed.is_empty() => bail!("{} of {count} seeds fail: {}", failed.len(), failed.join(", ")),
        Some(missed) => bail!(missed),
        None => Ok(()),
    }
}

/// The seed with a second site or with restores that is run after `seed`, if any.
fn extra_seed(seed: u64) -> Option<u64> {
    plan::standby_seed(seed).or(restore_seed(seed))
}

/// Runs one worker's share of the seeds, and returns their counts and the failing ones. Worker 0 prints the progress.
fn run_share(engine: Engine, seeds: &Range<u64>, length_ms: u64, worker: Worker) -> (Counts, Vec<u64>) {
    let (mut total, mut failed) = (Counts::default(), Vec::new());
    let (started, mut last_report, count) = (Instant::now(), Instant::now(), seeds.end - seeds.start);
    for seed in seeds.clone().filter(|seed| seed % worker.count == worker.index) {
        for seed in [seed].into_iter().chain(extra_seed(seed).filter(|_| engine == Engine::World)) {
            let outcome = engine.run(seed, &plan::from_seed(seed, length_ms), false);
            report::add(&mut total, &outcome.counts);
            if let Some(violation) = outcome.violation {
                eprintln!("seed {seed} fails: {violation}");
                failed.push(seed);
            }
        }
        if worker.index == 0 && last_report.elapsed() > PROGRESS_INTERVAL {
            last_report = Instant::now();
            let done = seed + 1 - seeds.start;
            let left = started.elapsed().mul_f64((count - done) as f64 / done as f64);
            eprintln!("about {done} of {count} seeds done, {} min left", left.as_secs().div_ceil(60));
        }
    }
    (total, failed)
}

/// `cargo sim sweep --first`: prints the first violation and the median cost of finding one.
///
/// The cost is counted in seeds and virtual seconds as if the seeds ran in order, so it is the same on every machine.
pub fn find_first(seeds: Range<u64>, length_ms: u64) -> Result<()> {
    // Workers start no seed at or beyond `end`, which is lowered as failures are found.
    let (next, end) = (AtomicU64::new(seeds.start), AtomicU64::new(seeds.end));
    let failing = Mutex::new(BTreeSet::new());
    let search = |_| {
        let mut results = Vec::new();
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= end.load(Ordering::Relaxed) {
                return results;
            }
            let run = |seed| (seed, Engine::World.run(seed, &plan::from_seed(seed, length_ms), false));
            let (mut ran, mut outcome) = run(seed);
            if let Some(extra) = extra_seed(seed).filter(|_| outcome.violation.is_none()) {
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

#[derive(Clone, Copy)]
struct Worker {
    index: u64,
    count: u64,
}

/// Calls `work` in one thread per core and collects the results.
fn on_all_cores<T: Send>(work: impl Fn(Worker) -> T + Sync) -> Vec<T> {
    let count = std::thread::available_parallelism().map_or(1, usize::from) as u64;
    std::thread::scope(|scope| {
        let work = &work;
        let workers: Vec<_> =
            (0..count).map(|index| scope.spawn(move || work(Worker { index, count }))).collect();
        workers.into_iter().map(|worker| worker.join().expect("a worker panicked")).collect()
    })
}
