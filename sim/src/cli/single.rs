//! Runs a single seed or saved plan, and reports a failure in detail.

use super::args::Output;
use anyhow::{Result, bail, ensure};
use primacy_sim::engine::Engine;
use primacy_sim::plan::Plan;
use primacy_sim::regressions::{self, SavedPlan};
use primacy_sim::{bugs, checkout, picture, report, shrink};
use std::path::Path;

/// `cargo sim run` and `cargo sim driver --seed`.
pub fn run_seed(
    engine: Engine,
    seed: u64,
    trace: bool,
    length_ms: u64,
    picture: Option<&Path>,
    output: &Output,
) -> Result<()> {
    let (plan, outcome) = engine.run_seed(seed, length_ms, trace);
    println!("seed    {seed}\nplan    {}", plan.knobs);
    print!("{}", outcome.story);
    if outcome.violation.is_some() {
        report_failure(engine, seed, length_ms, picture, output)?;
        bail!("seed {seed} fails");
    }
    if let Some(path) = picture {
        draw(path, engine, seed, &plan, &engine.replay_command(seed, &plan))?;
    }
    print!("{}", report::counts(&outcome.counts));
    println!("fingerprint {:016x}", outcome.fingerprint);
    Ok(())
}

/// `cargo sim run --reconfigure`.
pub fn run_with_config_changes(seed: u64, trace: bool, length_ms: u64) -> Result<()> {
    let (plan, _) = Engine::World.run_seed(seed, length_ms, false);
    println!("seed    {seed}\nplan    {}", plan.knobs);
    let outcome = Engine::World.run_with_config_changes(seed, &plan, trace);
    print!("{}{}", outcome.story, report::counts(&outcome.counts));
    outcome.violation.map_or(Ok(()), |violation| bail!("seed {seed} fails: {violation}"))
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
pub fn report_first(file: &Path) -> Result<()> {
    let Some(violation) = find_saved(file)?.run() else { return Ok(()) };
    println!("caught by {} after one run of plan {}: {}", violation.id, file.display(), violation.what);
    bail!("the plan fails")
}

/// `cargo sim replay`.
pub fn replay_saved(file: &Path, picture: Option<&Path>) -> Result<()> {
    let saved = find_saved(file)?;
    println!("seed    {}\nplan    {}\nfailed  {}", saved.seed, saved.plan.knobs, saved.why);
    let outcome = saved.engine.run(saved.seed, &saved.plan, true);
    print!("{}", outcome.story);
    if let Some(path) = picture {
        let replay = format!("{} replay {}", checkout::program(), file.display());
        draw(path, saved.engine, saved.seed, &saved.plan, &replay)?;
    }
    if let Some(violation) = outcome.violation {
        bail!("the plan still fails: {violation}");
    }
    println!("the plan passes");
    Ok(())
}

/// `cargo sim replay` without a file.
pub fn replay_embedded() -> Result<()> {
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
pub fn report_failure(
    engine: Engine,
    seed: u64,
    length_ms: u64,
    picture: Option<&Path>,
    output: &Output,
) -> Result<String> {
    let (shrunk, outcome) = shrink::shrink(engine, seed, length_ms);
    let (plan, _) = engine.run_seed(seed, length_ms, false);
    let mut text = report::failure(engine, seed, &plan, Some(&shrunk), &outcome);
    if let Some(commit) = checkout::root().and_then(|_| bugs::commit()) {
        text.push_str(&format!("commit  {commit}\n"));
    }
    print!("{text}");
    let Some(violation) = outcome.violation else { return Ok(text) };
    let saved = SavedPlan { why: violation.to_string(), engine, seed, plan: shrunk };
    let file =
        checkout::output(output.out.as_deref()).map(|directory| saved.write(&directory)).transpose()?;
    match &file {
        Some(file) => println!("saved   {}", file.display()),
        None => println!("saved   nothing; add --out DIR for the shrunk plan and its picture"),
    }
    if let Some(path) = picture.map(Path::to_owned).or(file.map(|file| file.with_extension("html"))) {
        draw(&path, engine, seed, &saved.plan, &engine.replay_command(seed, &saved.plan))?;
    }
    Ok(format!("{violation}\n{text}"))
}

fn draw(path: &Path, engine: Engine, seed: u64, plan: &Plan, replay: &str) -> Result<()> {
    picture::write(path, engine, seed, plan, replay)?;
    println!("picture {}", path.display());
    Ok(())
}
