//! The `bugs` subcommand of the simulator and the model checker.

use super::checker::{Catch, Checker, Detection, Runner};
use super::definition::{self, Bug};
use super::inject::{Mutation, Sources};
use super::repository;
use super::results::Results;
use super::workspace::Workspace;
use crate::checkout;
use anyhow::{Result, ensure};
use std::fs;
use std::time::{Duration, Instant};

/// Selects the bugs to run and how to run them.
#[derive(clap::Args, Clone, Debug, Default)]
pub struct Options {
    /// The bugs to run, by their file names in sim/bugs. Default: all.
    #[arg(value_parser = known_name)]
    names: Vec<String>,
    /// Start no further bug this many seconds after the build. The first bug depends on the commit.
    #[arg(long, value_name = "SECONDS", conflicts_with = "names")]
    within: Option<u64>,
    /// Record the catches in sim/bugs/results.md. Rows of bugs that were not run are kept.
    #[arg(long)]
    write: bool,
    /// Search from the beginning instead of first trying the case that last caught each bug.
    #[arg(long)]
    search: bool,
    /// Only check that every edit applies to the sources.
    #[arg(long, conflicts_with_all = ["within", "write", "search"])]
    check: bool,
    /// Only check that every edit applies, and build the copy that contains the bugs.
    #[arg(long, conflicts_with_all = ["within", "write", "search", "check"])]
    build: bool,
}

/// Checks a bug's name on the command line.
fn known_name(text: &str) -> Result<String, String> {
    checkout::require("bugs").map_err(|error| error.to_string())?;
    let bugs = definition::all().map_err(|error| format!("{error:#}"))?;
    let names = || bugs.iter().map(|bug| &*bug.name).collect::<Vec<_>>().join(", ");
    let bug = bugs.iter().find(|bug| bug.name == text);
    bug.map(|bug| bug.name.clone()).ok_or_else(|| format!("no such bug; available: {}", names()))
}

impl Options {
    fn select<'a>(&self, bugs: &'a [Bug]) -> Vec<&'a Bug> {
        bugs.iter().filter(|bug| self.names.is_empty() || self.names.contains(&bug.name)).collect()
    }

    /// Puts the bugs in running order. Time-limited runs of different commits start with different bugs.
    fn schedule(&self, bugs: &mut [&Bug]) {
        if self.within.is_some() && !bugs.is_empty() {
            bugs.rotate_left(repository::rotation() % bugs.len());
        }
    }
}

/// Runs the selected bugs against each of `checkers` that must catch them, and prints one line per run.
///
/// # Errors
/// Fails if a bug does not apply, does not compile or is not caught, or if a control run fails.
pub fn command(checkers: &[Checker], options: &Options) -> Result<()> {
    checkout::require("bugs")?;
    let all = definition::all()?;
    let sources = Sources::read()?;
    let (mut bugs, mutations, mut failed) = mutate(&sources, options.select(&all));
    let mut passed = bugs.len();
    if !options.check {
        let workspace = Workspace::open()?;
        // Bugs of other checkers are injected too, so that the simulator and the model checker share one build.
        workspace.inject(&sources, &mutations, "")?;
        let needed =
            checkers.iter().filter(|it| options.build || bugs.iter().any(|bug| bug.is_caught_by(it.name)));
        println!("building a copy of the sources with {} injected bugs", bugs.len());
        let mut runners =
            needed.map(|checker| Runner::build(*checker, &workspace)).collect::<Result<Vec<_>>>()?;
        if !options.build {
            bugs.retain(|bug| checkers.iter().any(|checker| bug.is_caught_by(checker.name)));
            options.schedule(&mut bugs);
            let (caught, missed) = run(&bugs, &mut runners, &workspace, &all, options)?;
            (passed, failed) = (caught, failed + missed);
        }
    }
    println!("test result: {passed} passed; {failed} failed");
    ensure!(failed == 0, "{failed} injected bugs failed; see the lines marked FAILED");
    Ok(())
}

/// Returns the bugs that apply, their mutations, and the number of bugs that do not apply.
fn mutate<'a>(sources: &Sources, selected: Vec<&'a Bug>) -> (Vec<&'a Bug>, Vec<Mutation>, usize) {
    let (mut bugs, mut mutations, mut failed) = (Vec::new(), Vec::new(), 0);
    for bug in selected {
        match sources.mutate(bug) {
            Ok(mutation) => {
                bugs.push(bug);
                mutations.push(mutation);
            }
            Err(error) => {
                failed += 1;
                println!("{:<44} FAILED to apply: {error:#}", bug.name);
            }
        }
    }
    (bugs, mutations, failed)
}

/// Runs `bugs` and returns the numbers of passed and failed runs.
fn run(
    bugs: &[&Bug],
    runners: &mut [Runner],
    workspace: &Workspace,
    all: &[Bug],
    options: &Options,
) -> Result<(usize, usize)> {
    // Results are also kept in the build directory, so that a search need not be repeated on every run while
    // the committed `results.md` is out of date.
    let (committed_path, local_path) =
        (definition::directory().join("results.md"), workspace.path("results.md"));
    let (mut committed, mut local) = (Results::read(&committed_path), Results::read(&local_path));
    let deadline = options.within.map(|seconds| Instant::now() + Duration::from_secs(seconds));
    let (mut passed, mut failed) = (0, 0);
    for bug in bugs.iter().take_while(|_| deadline.is_none_or(|deadline| Instant::now() <= deadline)) {
        for runner in runners.iter_mut().filter(|runner| bug.is_caught_by(runner.checker.name)) {
            let (name, checker, started) = (&bug.name, runner.checker.name, Instant::now());
            let tables = [&committed, &local].into_iter().filter(|_| !options.search);
            let known: Vec<_> = tables.filter_map(|table| table.get(name, checker)).collect();
            let outcome = catch(runner, name, &known).and_then(|detection| at_step(bug, checker, detection));
            let seconds = started.elapsed().as_secs();
            match outcome {
                Ok(detection) => {
                    passed += 1;
                    let Detection { case, catch: Catch { by, what, .. } } = &detection;
                    println!("{name:<44} caught by {by} ({checker} case {case}, {seconds} s): {what}");
                    committed.insert(name, checker, detection.clone());
                    local.insert(name, checker, detection);
                    fs::write(&local_path, local.to_string())?;
                }
                Err(error) => {
                    failed += 1;
                    println!("{name:<44} FAILED ({checker}, {seconds} s): {error:#}");
                }
            }
        }
    }
    if options.write {
        committed.retain(all);
        fs::write(committed_path, committed.to_string())?;
    }
    Ok((passed, failed))
}

/// Catches `bug` in one of the `known` cases or by a search, then confirms that the case passes without the bug.
fn catch(runner: &mut Runner, bug: &str, known: &[&Detection]) -> Result<Detection> {
    let repeated = known.iter().find_map(|known| {
        let mut detection = runner.detect(bug, Some(&known.case)).ok()?;
        // The table records the cost of the search that found the case, not that of repeating the case.
        if detection.case == known.case {
            detection.catch.after.clone_from(&known.catch.after);
        }
        if runner.checker.arguments.is_none() {
            detection.catch.by.clone_from(&known.catch.by);
        }
        Some(detection)
    });
    let detection = repeated.map_or_else(|| runner.detect(bug, None), Ok)?;
    runner.control(&detection.case)?;
    Ok(detection)
}

/// Rejects a detection by the simulator at another step of the proved model than the bug names.
fn at_step(bug: &Bug, checker: &str, detection: Detection) -> Result<Detection> {
    if let Some(step) = bug.fails_at.as_ref().filter(|_| checker == "sim") {
        let Detection { case, catch: Catch { what, .. } } = &detection;
        ensure!(
            what.contains(&format!("the step `{step}`")),
            "case {case} does not fail at `{step}`: {what}"
        );
    }
    Ok(detection)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(options: &Options) -> Vec<String> {
        let bugs = ["a", "b", "c", "d", "e"].map(|name| Bug { name: name.into(), ..Bug::default() });
        let mut selected = options.select(&bugs);
        options.schedule(&mut selected);
        selected.into_iter().map(|bug| bug.name.clone()).collect()
    }

    #[test]
    fn time_limited_run_rotates_by_commit_and_omits_no_bug() {
        let mut rotated = names(&Options { within: Some(1), ..Options::default() });
        assert_eq!(rotated[0], ["a", "b", "c", "d", "e"][repository::rotation() % 5]);
        rotated.sort();
        assert_eq!(rotated, names(&Options::default()));
        assert_eq!(names(&Options { names: vec!["b".into()], ..Options::default() }), ["b"]);
    }

    #[test]
    fn rejects_unknown_names() {
        assert_eq!(known_name("lag-ignored").as_deref(), Ok("lag-ignored"));
        assert!(known_name("no").unwrap_err().contains("lag-ignored"));
    }
}
