//! Runs a scenario many times, each time with one extra fault: every kind of fault before every step, and
//! random pairs of faults. This covers systematically the timings that a sweep hits by chance.

mod progress;

use crate::checkout;
use crate::plan::{self, FaultKind};
use crate::report;
use crate::rng::Rng;
use crate::run::{self, Outcome, Run};
use crate::scenario;
use anyhow::{Context, Result, anyhow, bail};
use primacy_scenarios::{Scenario, Step};
use progress::{Progress, StepResults};
use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Instant;
/// The arguments of `cargo sim exhaust`.
#[derive(clap::Args)]
pub struct Options {
    /// Scenario names or files; all built-in scenarios if omitted.
    #[arg(value_parser = crate::scenario::parse_name)]
    scenarios: Vec<String>,
    /// The number of random pairs of faults to try in addition to single faults.
    #[arg(long, default_value_t = 0)]
    pairs: u64,
    /// Inject single faults only before every Nth step.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    every: u64,
    /// The seed that selects the pairs and the steps.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Start over instead of resuming an interrupted run.
    #[arg(long)]
    no_resume: bool,
    /// Inject only this fault and print the trace. Write it as a failure report does, such as "217: host dies
    /// a for 12.5s". Repeat the option for a pair.
    #[arg(long, value_name = "STEP: FAULT")]
    only: Vec<ExtraFault>,
    /// Keep the progress in this directory, so that an interrupted run resumes. Default: target/sim in a checkout, else none.
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
}

/// The durations of an extra fault as fractions of the TTL: one shorter than any timeout, one longer than any
/// lease.
const LENGTHS: [(u64, u64); 2] = [(1, 16), (5, 2)];

/// The maximum number of failures printed.
const FAILURES_SHOWN: usize = 5;

/// A fault injected in addition to the scenario's own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ExtraFault {
    /// The number of the simulation step before which the fault starts.
    step: u64,
    kind: FaultKind,
    for_ms: u64,
}

/// A scenario in progress: its run, and its faults that have not started yet.
#[derive(Clone)]
struct Playback<'a> {
    run: Run,
    ahead: &'a [Step],
}

impl Playback<'_> {
    fn of(scenario: &Scenario, with_trace: bool) -> Playback<'_> {
        Playback { run: scenario::new_run(scenario, with_trace), ahead: &scenario.steps }
    }

    /// The time of the next step, or `None` after the fault phase.
    fn due(&self) -> Option<u64> {
        let own = self.run.due().filter(|_| self.run.in_fault_phase())?;
        Some(self.ahead.first().map_or(own, |step| own.min(step.at_ms * 1_000)))
    }

    fn next(&mut self) {
        let due = self.run.due();
        match self.ahead.split_first() {
            Some((step, rest)) if due.is_none_or(|due| due >= step.at_ms * 1_000) => {
                self.ahead = rest;
                // After an extra fault, no host may have the role that this step names. The step is then
                // skipped.
                drop(scenario::apply_step(&mut self.run, step));
            }
            _ => self.run.next(),
        }
    }

    fn add(&mut self, extra: &ExtraFault) {
        let now = self.run.world.now;
        self.run.schedule_fault(now, extra.for_ms * 1_000, extra.kind);
    }

    /// Continues from step number `from` to the end, injecting the faults in `more` on the way.
    fn finish(mut self, from: u64, more: &[ExtraFault]) -> Outcome {
        let mut step = from;
        for extra in more {
            while step < extra.step && self.due().is_some() {
                self.next();
                step += 1;
            }
            // An earlier fault may have shortened the fault phase. Nothing is injected after it.
            if self.due().is_some() {
                self.add(extra);
            }
        }
        while self.due().is_some() {
            self.next();
        }
        run::finish(self.run)
    }
}

/// All runs to perform for one scenario.
struct Search<'a> {
    scenario: &'a Scenario,
    /// The first step before which faults are injected.
    first: u64,
    /// The number of steps in the fault phase.
    end: u64,
    /// Every fault that can be injected, with its duration in milliseconds.
    faults: Vec<(FaultKind, u64)>,
    /// `(n, offset)`: single faults are injected only before every `n`th step, shifted by `offset` steps.
    every: (u64, u64),
    /// The pairs of faults, by the step of the first one.
    pairs: BTreeMap<u64, Vec<[ExtraFault; 2]>>,
    /// The fingerprint of the scenario without extra faults.
    plain_fingerprint: u64,
}

impl Search<'_> {
    fn new<'a>(scenario: &'a Scenario, options: &Options) -> Search<'a> {
        let mut play = Playback::of(scenario, false);
        let first_fault = scenario.steps.first().map_or(0, |step| step.at_ms * 1_000);
        let (mut first, mut end) = (0, 0);
        while let Some(due) = play.due() {
            // Include the steps shortly before the scenario's first fault.
            first += u64::from(due + LEAD_US < first_fault);
            end += 1;
            play.next();
        }
        let plain_fingerprint = play.finish(end, &[]).fingerprint;
        let mut faults = Vec::new();
        for kind in plan::all_faults() {
            let lengths = LENGTHS.map(|(times, of)| scenario.ttl_ms * times / of);
            let lengths = if kind.end_faults().is_empty() { &[0][..] } else { &lengths[..] };
            faults.extend(lengths.iter().map(|for_ms| (kind, *for_ms)));
        }
        let every = (options.every, options.seed % options.every);
        let mut search =
            Search { scenario, first, end, faults, every, pairs: BTreeMap::new(), plain_fingerprint };
        search.draw_pairs(options.pairs, options.seed);
        search
    }

    fn draw_pairs(&mut self, pairs: u64, seed: u64) {
        let mut rng = Rng::new(seed);
        for _ in 0..pairs {
            let mut steps = [0, 0].map(|_| rng.between(self.first, self.end - 1));
            steps.sort_unstable();
            let pair = steps.map(|step| {
                let (kind, for_ms) = self.faults[rng.between(0, self.faults.len() as u64 - 1) as usize];
                ExtraFault { step, kind, for_ms }
            });
            self.pairs.entry(steps[0]).or_default().push(pair);
        }
    }

    fn runs(&self) -> u64 {
        let pairs: usize = self.pairs.values().map(Vec::len).sum();
        let steps = (self.first..self.end).filter(|step| self.gets_single_faults(*step)).count();
        (steps * self.faults.len() + pairs) as u64
    }

    fn gets_single_faults(&self, step: u64) -> bool {
        let (every, after) = self.every;
        (step - self.first) % every == after
    }

    /// Performs all runs whose first extra fault starts before this step.
    fn run_step(&self, step: u64, play: &Playback<'_>) -> StepResults {
        let faults = self.faults.iter().filter(|_| self.gets_single_faults(step));
        let singles = faults.map(|(kind, for_ms)| vec![ExtraFault { step, kind: *kind, for_ms: *for_ms }]);
        let pairs = self.pairs.get(&step).into_iter().flatten().map(|pair| pair.to_vec());
        let mut results = StepResults { step, ..StepResults::default() };
        for extra in singles.chain(pairs) {
            let outcome = play.clone().finish(step, &extra);
            results.runs += 1;
            results.changed += u64::from(outcome.fingerprint != self.plain_fingerprint);
            results.flagged += outcome.counts.roles.get("(needs an operator)").copied().unwrap_or(0);
            if let Some(violation) = outcome.violation {
                let extra: Vec<_> = extra.iter().map(ToString::to_string).collect();
                results.failures.push((extra.join(" + "), violation.to_string()));
            }
        }
        results
    }

    /// Processes one worker's share of the steps.
    fn run_share(&self, worker: u64, workers: u64, progress: &Progress) {
        let mut play = Playback::of(self.scenario, false);
        for step in 0..self.end {
            if step >= self.first && step % workers == worker && !progress.has(step) {
                progress.record(&self.run_step(step, &play));
            }
            play.next();
        }
    }
}

/// How long before the scenario's first fault extra faults may start, in microseconds.
const LEAD_US: u64 = 500_000;

/// `cargo sim exhaust`.
///
/// # Errors
/// A scenario is unknown, or a run violates an invariant.
pub fn command(options: &Options) -> Result<()> {
    let scenarios = scenario::load(&options.scenarios)?;
    if !options.only.is_empty() {
        let [scenario] = &scenarios[..] else { bail!("--only needs exactly one scenario name") };
        return replay(scenario, &options.only);
    }
    let failed = scenarios.iter().filter_map(|scenario| exhaust(scenario, options).err()).collect::<Vec<_>>();
    failed.into_iter().next().map_or(Ok(()), Err)
}

fn exhaust(scenario: &Scenario, options: &Options) -> Result<()> {
    let started = Instant::now();
    let search = Search::new(scenario, options);
    let of = if options.every == 1 { String::new() } else { format!(" (one step in {})", options.every) };
    println!(
        "{}: steps {} to {}, {} faults per step{of}, {} pairs: {} runs",
        scenario.name,
        search.first,
        search.end,
        search.faults.len(),
        options.pairs,
        search.runs()
    );
    let key = format!("{} {} {} {:x}", options.pairs, options.every, options.seed, search.plain_fingerprint);
    let progress = Progress::open(
        checkout::output(options.out.as_deref()).as_deref(),
        &scenario.name,
        &key,
        options.no_resume,
        search.runs(),
    )?;
    let workers = std::thread::available_parallelism().map_or(1, usize::from) as u64;
    std::thread::scope(|scope| {
        for worker in 0..workers {
            let (search, progress) = (&search, &progress);
            scope.spawn(move || search.run_share(worker, workers, progress));
        }
    });
    let total = progress.finish()?;
    println!(
        "{} runs in {:.1} s; {} differed from the plain scenario, {} ended waiting for an operator",
        total.runs,
        started.elapsed().as_secs_f64(),
        total.changed,
        total.flagged
    );
    let is_its_file =
        |name: &&String| Path::new(name).file_stem().is_some_and(|stem| *stem == *scenario.name);
    report_failures(scenario, options.scenarios.iter().find(is_its_file).unwrap_or(&scenario.name), &total)
}

fn report_failures(scenario: &Scenario, argument: &str, total: &StepResults) -> Result<()> {
    for (extra, violation) in total.failures.iter().take(FAILURES_SHOWN) {
        let only: Vec<_> = extra.split(" + ").map(|one| format!(" --only {one:?}")).collect();
        println!(
            "FAILED  {extra}\n        {violation}\nreplay  {} exhaust {argument}{}",
            checkout::program(),
            only.join("")
        );
    }
    match total.failures.len() {
        0 if total.changed == 0 => bail!("{}: no injected fault had any effect", scenario.name),
        0 => Ok(()),
        failed => bail!("{}: {failed} of {} runs failed", scenario.name, total.runs),
    }
}

fn replay(scenario: &Scenario, extra: &[ExtraFault]) -> Result<()> {
    let mut extra = extra.to_vec();
    extra.sort_by_key(|extra| extra.step);
    let outcome = Playback::of(scenario, true).finish(0, &extra);
    print!("{}", outcome.trace);
    report::hosts(&outcome.world).iter().for_each(|row| println!("last    {row}"));
    match outcome.violation {
        Some(violation) => bail!("{violation}"),
        None => Ok(()),
    }
}

impl fmt::Display for ExtraFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.step, self.kind)?;
        if self.for_ms == 0 { Ok(()) } else { write!(f, " for {:.3}s", self.for_ms as f64 / 1e3) }
    }
}

impl FromStr for ExtraFault {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<ExtraFault> {
        let (step, fault) = text.split_once(": ").context("expected STEP: FAULT")?;
        let step = step.parse().with_context(|| format!("{step:?} is not a step number"))?;
        let read = Step::new(0, fault).map_err(|e| anyhow!(e))?;
        let kind = read.what.parse().map_err(|e: String| anyhow!(e))?;
        Ok(ExtraFault { step, kind, for_ms: read.for_ms })
    }
}

#[cfg(test)]
mod tests;
