//! Runs a single seed or saved plan, and reports a failure in detail.

use super::args::Output;
use super::verdict::Verdict;
use anyhow::{Result, bail, ensure};
use primacy_sim::engine::Engine;
use primacy_sim::plan::Plan;
use primacy_sim::regressions::{self, SavedPlan};
use primacy_sim::run::Outcome;
use primacy_sim::subject::Subject;
use primacy_sim::{bugs, checkout, picture};
use std::path::Path;

/// `cargo sim run` and `cargo sim driver --seed`.
pub(crate) fn run_seed(
    subject: &Subject,
    seed: u64,
    trace: bool,
    picture: Option<&Path>,
    output: &Output,
) -> Result<Verdict> {
    let (plan, outcome) = subject.run_seed(seed, trace);
    print!("{}seed    {seed}\nplan    {}\n{}", subject.heading, plan.settings, outcome.trace);
    if outcome.violation.is_some() {
        report_failure(subject, seed, picture, output)?;
    } else if let Some(path) = picture {
        draw(path, subject, seed, &plan)?;
    }
    Ok(conclude(seed, &outcome, output))
}

/// `cargo sim run --reconfigure`.
pub(crate) fn run_with_config_changes(seed: u64, trace: bool, length_ms: u64, output: &Output) -> Verdict {
    let (plan, _) = Engine::World.run_seed(seed, length_ms, false);
    let outcome = Engine::World.run_with_config_changes(seed, &plan, trace);
    print!("seed    {seed}\nplan    {}\n{}", plan.settings, outcome.trace);
    conclude(seed, &outcome, output)
}

fn conclude(seed: u64, outcome: &Outcome, output: &Output) -> Verdict {
    if let Some(violation) = &outcome.violation {
        return Verdict::Failed(format!("seed {seed} violates {violation}"));
    }
    output.print_counts(&outcome.counts);
    println!("fingerprint {:016x}", outcome.fingerprint);
    Verdict::Passed(format!("seed {seed}"))
}

/// Reads a saved plan, or else finds the built-in one of that name.
fn find_saved(file: &Path) -> Result<SavedPlan> {
    let embedded =
        regressions::embedded()?.into_iter().find(|(name, _)| Path::new(name) == file && !file.exists());
    let saved = embedded.map_or_else(|| SavedPlan::read(file), |(_, saved)| Ok(saved))?;
    saved.engine.require()?;
    Ok(saved)
}

/// `cargo sim replay --first`: prints a violation in the format that `cargo sim bugs` reads.
pub(crate) fn report_first(file: &Path) -> Result<()> {
    let Some(violation) = find_saved(file)?.run() else { return Ok(()) };
    println!("caught by {} after one run of plan {}: {}", violation.id, file.display(), violation.what);
    bail!("the plan fails")
}

/// `cargo sim replay`.
pub(crate) fn replay_saved(file: &Path, picture: Option<&Path>) -> Result<()> {
    let saved = find_saved(file)?;
    println!("seed    {}\nplan    {}\nfailed  {}", saved.seed, saved.plan.settings, saved.why);
    let outcome = saved.engine.run(saved.seed, &saved.plan, true);
    print!("{}", outcome.trace);
    if let Some(path) = picture {
        let replay = format!("{} replay {}", checkout::program(), file.display());
        picture::write(path, saved.engine, saved.seed, &saved.plan, &replay)?;
        println!("picture {}", path.display());
    }
    if let Some(violation) = outcome.violation {
        bail!("the plan still fails: {violation}");
    }
    println!("the plan passes");
    Ok(())
}

/// `cargo sim replay` without a file.
pub(crate) fn replay_embedded() -> Result<()> {
    let (plans, skipped): (Vec<_>, Vec<_>) =
        regressions::embedded()?.into_iter().partition(|(_, saved)| saved.engine.require().is_ok());
    let mut failed = 0;
    for (name, saved) in &plans {
        if let Some(violation) = saved.run() {
            println!("FAILED  {name}  {violation}");
            failed += 1;
        }
    }
    if let Some(Err(error)) = skipped.first().map(|(_, saved)| saved.engine.require()) {
        println!("{} plans are skipped: {error}", skipped.len());
    }
    println!("test result: {} passed; {failed} failed", plans.len() - failed);
    ensure!(failed == 0, "{failed} saved plans fail; replay one by its name for the trace");
    Ok(())
}

/// Shrinks a failing seed's plan, prints the report, and saves the plan and its picture. Returns the report, with the violation
/// as its first line.
pub(crate) fn report_failure(
    subject: &Subject,
    seed: u64,
    picture: Option<&Path>,
    output: &Output,
) -> Result<String> {
    let (shrunk, outcome, mut text) = subject.shrink(seed);
    if let Some(commit) = checkout::root().and_then(|_| bugs::commit()) {
        text.push_str(&format!("commit  {commit}\n"));
    }
    print!("{text}");
    let Some(violation) = outcome.violation else { return Ok(text) };
    let saved = SavedPlan { why: violation.to_string(), engine: subject.engine, seed, plan: shrunk };
    let file = match checkout::output(output.out.as_deref()) {
        Some(directory) if subject.is_self_contained() => {
            Some(saved.write(&directory)?).inspect(|file| println!("saved   {}", file.display()))
        }
        Some(directory) => Some(directory.join(format!("seed-{seed}"))),
        None => {
            println!("saved   nothing; add --out DIR for the shrunk plan and its picture");
            None
        }
    };
    if let Some(path) = picture.map(Path::to_owned).or(file.map(|file| file.with_extension("html"))) {
        draw(&path, subject, seed, &saved.plan)?;
    }
    Ok(format!("{violation}\n{text}"))
}

fn draw(path: &Path, subject: &Subject, seed: u64, plan: &Plan) -> Result<()> {
    subject.draw(path, seed, plan)?;
    println!("picture {}", path.display());
    Ok(())
}
