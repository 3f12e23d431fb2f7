//! `cargo sim`: seeded runs of the world.

use anyhow::{Result, bail};
use clap::{Parser, Subcommand};
use primacy_sim::engine::Engine;
use primacy_sim::invariants::Violation;
use primacy_sim::junit::{self, Case};
use primacy_sim::regressions::{self, SavedPlan};
use primacy_sim::{exhaust, journal, mistakes, picture, plan, report, run, scenario, shrink, states};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// A world is many small values that are made anew all the time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Seeded simulations of Primacy clusters.
#[derive(Parser)]
#[command(name = "cargo sim", version)]
struct Cli {
    #[command(subcommand)]
    command: Sub,
}

#[derive(Subcommand)]
enum Sub {
    /// Run one seed; a failing one is shrunk and told with the command that replays it.
    Run {
        /// The seed.
        #[arg(long)]
        seed: u64,
        /// Print everything that happens.
        #[arg(long)]
        story: bool,
        /// Virtual seconds with troubles.
        #[arg(long, default_value_t = 300)]
        seconds: u64,
        /// Draw it into this HTML file; a failing seed as simple as it still fails.
        #[arg(long, value_name = "FILE")]
        picture: Option<PathBuf>,
    },
    /// Run a plan that was kept because it failed, and print everything that happens.
    #[command(alias = "kept")] Replay {
        /// Its file, of `sim/regressions` for example.
        file: PathBuf,
        /// Draw it into this HTML file.
        #[arg(long, value_name = "FILE")]
        picture: Option<PathBuf>,
    },
    /// Run many seeds, and fail below the floors of what they must reach.
    Sweep {
        /// The seeds, as A..B (B excluded).
        #[arg(long, value_parser = seeds)]
        seeds: std::ops::Range<u64>,
        /// Virtual seconds with troubles, for each seed.
        #[arg(long, default_value_t = 300)]
        seconds: u64,
        /// Only say what the first failing seed has broken; for the planted mistakes.
        #[arg(long)]
        first: bool,
        /// Write what came of it into this file, too, as JUnit's XML.
        #[arg(long, value_name = "FILE", conflicts_with = "first")]
        junit: Option<PathBuf>,
    },
    /// Run the agent's async loop under madsim over the same world: one seed, or many.
    Driver {
        /// One seed; a failing one is shrunk and told with the command that replays it.
        #[arg(long, conflicts_with = "seeds")]
        seed: Option<u64>,
        /// Print everything that happens to the one seed.
        #[arg(long, requires = "seed")]
        story: bool,
        /// The seeds, as A..B (B excluded).
        #[arg(long, value_parser = seeds, default_value = "0..200")]
        seeds: std::ops::Range<u64>,
        /// Virtual seconds with troubles, for each seed.
        #[arg(long, default_value_t = 300)]
        seconds: u64,
        /// Write what came of it into this file, too, as JUnit's XML.
        #[arg(long, value_name = "FILE", conflicts_with = "seed")]
        junit: Option<PathBuf>,
        /// Draw the one seed into this HTML file; a failing one as simple as it still fails.
        #[arg(long, value_name = "FILE", requires = "seed")]
        picture: Option<PathBuf>,
    },
    /// Play the stories of tests/scenarios, and compare what is told with what their files say.
    Scenario {
        /// Their names; all without. One alone is told, too.
        #[arg(value_parser = scenario::parse_name)]
        names: Vec<String>,
        /// Write what is told into the files instead.
        #[arg(long)]
        write: bool,
    },
    /// Play a story again and again, with one more trouble from the whole alphabet at each of its steps.
    Exhaust(exhaust::Options),
    /// Print the state machine as the seeds have seen it.
    States {
        /// Write it to docs/internals/state-machine.md instead.
        #[arg(long)]
        write: bool,
    },
    /// Give a real agent's journal to the core once more: the same must come of it. Says what the seeds have never done.
    Journal {
        /// The files, the older one of an agent first.
        #[arg(required = true)]
        files: Vec<PathBuf>,
        /// Print everything that is told.
        #[arg(long)]
        story: bool,
    },
    /// Plant mistakes in copies of the core, and see that the simulator catches them.
    #[command(alias = "mistakes")] Bugs(mistakes::Choice),
    /// Measure how much faster than real time the world runs, on one core.
    Bench {
        /// Seeds to run.
        #[arg(long, default_value_t = 20)]
        seeds: u64,
    },
}

fn seeds(text: &str) -> Result<std::ops::Range<u64>, String> {
    let (from, to) = text.split_once("..").ok_or("write the seeds as A..B")?;
    let number = |text: &str| text.parse::<u64>().map_err(|e| format!("{text:?}: {e}"));
    let (from, to) = (number(from)?, number(to)?);
    if from < to { Ok(from..to) } else { Err(format!("{from}..{to} names no seed")) }
}

/// The simulator as a net for planted mistakes.
const NET: mistakes::Net = mistakes::Net {
    name: "sim",
    package: "primacy-sim",
    arguments: Some(&["sweep", "--first", "--seeds", "0..10000"]),
};

fn main() -> Result<()> {
    match Cli::parse().command {
        Sub::Run { seed, story, seconds, picture } => {
            one(Engine::World, seed, story, seconds * 1_000, picture.as_deref())
        }
        Sub::Replay { file, picture } => kept(&file, picture.as_deref()),
        Sub::Sweep { seeds, seconds, first: true, .. } => hunt(seeds, seconds * 1_000),
        Sub::Sweep { seeds, seconds, first: false, junit } => {
            sweep(Engine::World, seeds, seconds * 1_000, junit.as_deref())
        }
        Sub::Driver { seed: Some(seed), story, seconds, picture, .. } => {
            one(Engine::Driver, seed, story, seconds * 1_000, picture.as_deref())
        }
        Sub::Driver { seeds, seconds, junit, .. } => {
            sweep(Engine::Driver, seeds, seconds * 1_000, junit.as_deref())
        }
        Sub::Scenario { names, write } => scenario::command(&names, write),
        Sub::Exhaust(choice) => exhaust::command(&choice),
        Sub::States { write: false } => {
            print!("{}", states::document());
            Ok(())
        }
        Sub::States { write: true } => Ok(std::fs::write(states::path(), states::document())?),
        Sub::Journal { files, story } => journal::command(&files, story),
        Sub::Bugs(choice) => mistakes::command(&[NET, mistakes::RULES], &choice),
        Sub::Bench { seeds } => {
            bench(seeds);
            Ok(())
        }
    }
}

fn one(engine: Engine, seed: u64, story: bool, length_ms: u64, picture: Option<&Path>) -> Result<()> {
    let plan = plan::from_seed(seed, length_ms);
    println!("seed    {seed}\nplan    {}", plan.knobs);
    let outcome = engine.run(seed, &plan, story);
    print!("{}", outcome.story);
    if outcome.violation.is_some() {
        tell_failure(engine, seed, length_ms, picture)?;
        bail!("seed {seed} fails");
    }
    if let Some(path) = picture {
        draw(path, engine, seed, &plan, &engine.replay_command(seed, &plan))?;
    }
    print!("{}", report::counts(&outcome.counts));
    println!("fingerprint {:016x}", outcome.fingerprint);
    Ok(())
}

/// Draws a run, and says where.
fn draw(path: &Path, engine: Engine, seed: u64, plan: &plan::Plan, replay: &str) -> Result<()> {
    picture::write(path, engine, seed, plan, replay)?;
    println!("picture {}", path.display());
    Ok(())
}

fn kept(file: &Path, picture: Option<&Path>) -> Result<()> {
    let kept = SavedPlan::read(file)?;
    println!("seed    {}\nplan    {}\nfailed  {}", kept.seed, kept.plan.knobs, kept.why);
    let outcome = kept.engine.run(kept.seed, &kept.plan, true);
    print!("{}", outcome.story);
    if let Some(path) = picture {
        let replay = format!("cargo sim kept {}", file.display());
        draw(path, kept.engine, kept.seed, &kept.plan, &replay)?;
    }
    if let Some(Violation { id, what }) = outcome.violation {
        bail!("it fails: {id} {what}");
    }
    println!("it doesn't fail any more");
    Ok(())
}

/// So many failing seeds are enough to say how many it takes to find one.
const ENOUGH: usize = 3;

/// If the first one lies behind so many seeds, it is enough.
const MANY: u64 = 300;

/// Runs seeds on all cores until something is caught, three times if that is soon; says what it takes to run them one after the
/// other, which is the same on every machine.
fn hunt(seeds: std::ops::Range<u64>, length_ms: u64) -> Result<()> {
    // Behind the last seed that is wanted, none is begun.
    let (next, end) = (AtomicU64::new(seeds.start), AtomicU64::new(seeds.end));
    let failing = Mutex::new(BTreeSet::new());
    let hunter = || {
        let mut seen = Vec::new();
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= end.load(Ordering::Relaxed) {
                return seen;
            }
            let outcome = run::run(seed, &plan::from_seed(seed, length_ms), false);
            if outcome.violation.is_some() {
                let mut failing = failing.lock().expect("another hunter panicked");
                failing.insert(seed);
                let last = failing.iter().nth(ENOUGH - 1).copied();
                let first = failing.first().copied().unwrap_or(seed);
                end.fetch_min(last.unwrap_or(first.max(seeds.start + MANY)) + 1, Ordering::Relaxed);
            }
            seen.push((seed, outcome.counts.virtual_us, outcome.violation));
        }
    };
    let mut seen: Vec<_> = on_all_cores(|_| hunter()).into_iter().flatten().collect();
    seen.retain(|(seed, _, _)| *seed < end.load(Ordering::Relaxed));
    seen.sort_unstable_by_key(|(seed, _, _)| *seed);
    let (mut count, mut virtual_us, mut catches) = (0, 0, Vec::new());
    for (seed, took, violation) in seen {
        (count, virtual_us) = (count + 1, virtual_us + took);
        if let Some(violation) = violation {
            catches.push((count, virtual_us / 1_000_000, seed, violation));
            (count, virtual_us) = (0, 0);
        }
    }
    let Some((_, _, seed, Violation { id, what })) = catches.first().cloned() else {
        println!("nothing caught in {} seeds, {} virtual s", seeds.end - seeds.start, virtual_us / 1_000_000);
        return Ok(());
    };
    catches.sort_unstable_by_key(|(count, ..)| *count);
    let (count, virtual_s, ..) = catches[(catches.len() - 1) / 2];
    let number = if count == 1 { "seed" } else { "seeds" };
    let median =
        if catches.len() == 1 { String::new() } else { format!(", the median of {}", catches.len()) };
    println!("caught by {id} after {count} {number}, {virtual_s} virtual s{median}: {what}");
    bail!("seed {seed} fails")
}

/// Does the work once on each core. It is told which of how many it is.
fn on_all_cores<T: Send>(work: impl Fn(Worker) -> T + Sync) -> Vec<T> {
    let of = std::thread::available_parallelism().map_or(1, usize::from) as u64;
    std::thread::scope(|scope| {
        let work = &work;
        let workers: Vec<_> =
            (0..of).map(|number| scope.spawn(move || work(Worker { number, of }))).collect();
        workers.into_iter().map(|worker| worker.join().expect("a worker panicked")).collect()
    })
}

#[derive(Clone, Copy)]
struct Worker {
    number: u64,
    of: u64,
}

fn sweep(engine: Engine, seeds: std::ops::Range<u64>, length_ms: u64, junit: Option<&Path>) -> Result<()> {
    let begun = Instant::now();
    let (total, failed) = sweep_all(engine, &seeds, length_ms);
    let (count, seconds) = (seeds.end - seeds.start, begun.elapsed().as_secs_f64());
    print!("{}", report::counts(&total));
    println!("seeds     {count} in {seconds:.1} s");
    if let Some(seed) = failed.first() {
        println!("first failing seed {seed}");
    }
    let mut cases = Vec::new();
    for (nth, seed) in failed.iter().enumerate() {
        let told =
            if nth < TOLD { tell_failure(engine, *seed, length_ms, None)? } else { "not told".to_owned() };
        cases.push(Case { name: format!("seed {seed}"), seconds: None, failure: Some(told) });
    }
    let missed = report::below_floor(&total, count);
    let missed = (count >= 100 && !missed.is_empty())
        .then(|| format!("the sweep has seen too little: {}", missed.join("; ")));
    let name = format!("seeds {}..{}", seeds.start, seeds.end);
    cases.push(Case { name, seconds: Some(seconds), failure: missed.clone() });
    if let Some(path) = junit {
        let command = if engine == Engine::World { "sim sweep" } else { "sim driver" };
        junit::write(path, command, &cases)?;
    }
    match missed {
        _ if !failed.is_empty() => bail!("{} of {count} seeds fail: {failed:?}", failed.len()),
        Some(missed) => bail!(missed),
        None => Ok(()),
    }
}

/// So many failing seeds are made simple and told.
const TOLD: usize = 3;

/// Runs seeds on all cores; says what was seen, and which of them fail, in order.
fn sweep_all(engine: Engine, seeds: &std::ops::Range<u64>, length_ms: u64) -> (run::Counts, Vec<u64>) {
    let parts = on_all_cores(|worker| sweep_part(engine, seeds, length_ms, worker));
    let (mut total, mut failed) = (run::Counts::default(), Vec::new());
    for (counts, failures) in parts {
        report::add(&mut total, &counts);
        failed.extend(failures);
    }
    failed.sort_unstable();
    (total, failed)
}

/// Makes a failing seed's plan simple, tells it, keeps it for the tests and draws it, into a file beside other reports
/// unless another is wanted. What was told begins with what was broken.
fn tell_failure(engine: Engine, seed: u64, length_ms: u64, picture: Option<&Path>) -> Result<String> {
    let (small, again) = shrink::shrink(engine, seed, length_ms);
    let mut told = report::failure(engine, seed, &plan::from_seed(seed, length_ms), Some(&small), &again);
    if let Some(commit) = mistakes::commit() {
        told.push_str(&format!("commit  {commit}\n"));
    }
    print!("{told}");
    if let Some(violation) = again.violation {
        told = format!("{violation}\n{told}");
        let kept = SavedPlan { why: violation.to_string(), engine, seed, plan: small };
        let file = kept.write(&regressions::directory())?;
        println!("kept    {}", file.display());
        let beside = picture::directory().join(file.with_extension("html").file_name().unwrap_or_default());
        draw(picture.unwrap_or(&beside), engine, seed, &kept.plan, &engine.replay_command(seed, &kept.plan))?;
    }
    Ok(told)
}

/// How often a long sweep says how far it is.
const TELL_EVERY: Duration = Duration::from_secs(30);

/// One worker's share of a sweep. Its first tells on the way how far they are.
fn sweep_part(
    engine: Engine,
    seeds: &std::ops::Range<u64>,
    length_ms: u64,
    worker: Worker,
) -> (run::Counts, Vec<u64>) {
    let (mut total, mut failed) = (run::Counts::default(), Vec::new());
    let (begun, mut told, count) = (Instant::now(), Instant::now(), seeds.end - seeds.start);
    for seed in seeds.clone().filter(|seed| seed % worker.of == worker.number) {
        let outcome = engine.run(seed, &plan::from_seed(seed, length_ms), false);
        report::add(&mut total, &outcome.counts);
        if outcome.violation.is_some() {
            eprintln!("seed {seed} fails");
            failed.push(seed);
        }
        if worker.number == 0 && told.elapsed() > TELL_EVERY {
            told = Instant::now();
            let done = seed + 1 - seeds.start;
            let left = begun.elapsed().mul_f64((count - done) as f64 / done as f64);
            eprintln!("some {done} of {count} seeds, {} min to go", left.as_secs().div_ceil(60));
        }
    }
    (total, failed)
}

fn bench(seeds: u64) {
    for (engine, name) in [(Engine::World, "pure world"), (Engine::Driver, "driver")] {
        measure(engine, name, seeds);
    }
}

fn measure(engine: Engine, name: &str, seeds: u64) {
    let begun = Instant::now();
    let mut total = run::Counts::default();
    for seed in 0..seeds {
        let outcome = engine.run(seed, &plan::from_seed(seed, 300_000), false);
        report::add(&mut total, &outcome.counts);
    }
    let (wall, virtual_s) = (begun.elapsed().as_secs_f64(), total.virtual_us as f64 / 1e6);
    let (speed, step_us) = (virtual_s / wall, wall * 1e6 / total.steps as f64);
    println!(
        "{name:10} {virtual_s:.0} virtual s in {wall:.2} s on one core: {speed:.0} x real time; {} steps, \
         {step_us:.2} us each",
        total.steps
    );
}
