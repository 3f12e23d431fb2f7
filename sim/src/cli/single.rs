//! Runs a single seed or saved plan, and reports a failure in detail.

use anyhow::{Result, bail};
use primacy_sim::engine::Engine;
use primacy_sim::plan::{self, Plan};
use primacy_sim::regressions::{self, SavedPlan};
use primacy_sim::{bugs, picture, report, shrink};
use std::path::Path;

/// `cargo sim run` and `cargo sim driver --seed`.
pub fn run_seed(
    engine: Engine,
    seed: u64,
    trace: bool,
    length_ms: u64,
    picture: Option<&Path>,
) -> Result<()> {
    let plan = plan::from_seed(seed, length_ms);
    println!("seed    {seed}\nplan    {}", plan.knobs);
    let outcome = engine.run(seed, &plan, trace);
    print!("{}", outcome.story);
    if outcome.violation.is_some() {
        report_failure(engine, seed, length_ms, picture)?;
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
    let plan = plan::from_seed(seed, length_ms);
    println!("seed    {seed}\nplan    {}", plan.knobs);
    let outcome = Engine::World.run_with_config_changes(seed, &plan, trace);
    print!("{}{}", outcome.story, report::counts(&outcome.counts));
    outcome.violation.map_or(Ok(()), |violation| bail!("seed {seed} fails: {violation}"))
}

/// `cargo sim replay`.
pub fn replay_saved(file: &Path, picture: Option<&Path>) -> Result<()> {
    let saved = SavedPlan::read(file)?;
    println!("seed    {}\nplan    {}\nfailed  {}", saved.seed, saved.plan.knobs, saved.why);
    let outcome = saved.engine.run(saved.seed, &saved.plan, true);
    print!("{}", outcome.story);
    if let Some(path) = picture {
        let replay = format!("cargo sim replay {}", file.display());
        draw(path, saved.engine, saved.seed, &saved.plan, &replay)?;
    }
    if let Some(violation) = outcome.violation {
        bail!("the plan still fails: {violation}");
    }
    println!("the plan passes");
    Ok(())
}

/// Shrinks a failing seed's plan, prints the report, saves the plan as a regression test and draws it, by default
/// below `target/sim`. Returns the report, with the violation as its first line.
pub fn report_failure(engine: Engine, seed: u64, length_ms: u64, picture: Option<&Path>) -> Result<String> {
    let (shrunk, outcome) = shrink::shrink(engine, seed, length_ms);
    let mut text = report::failure(engine, seed, &plan::from_seed(seed, length_ms), Some(&shrunk), &outcome);
    if let Some(commit) = bugs::commit() {
        text.push_str(&format!("commit  {commit}\n"));
    }
    print!("{text}");
    if let Some(violation) = outcome.violation {
        text = format!("{violation}\n{text}");
        let saved = SavedPlan { why: violation.to_string(), engine, seed, plan: shrunk };
        let file = saved.write(&regressions::directory())?;
        println!("saved   {}", file.display());
        let default = picture::directory().join(file.with_extension("html").file_name().unwrap_or_default());
        let replay = engine.replay_command(seed, &saved.plan);
        draw(picture.unwrap_or(&default), engine, seed, &saved.plan, &replay)?;
    }
    Ok(text)
}

fn draw(path: &Path, engine: Engine, seed: u64, plan: &Plan, replay: &str) -> Result<()> {
    picture::write(path, engine, seed, plan, replay)?;
    println!("picture {}", path.display());
    Ok(())
}
