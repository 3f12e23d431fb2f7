//! The `prove` subcommand.

use super::query::{Finding, Query};
use super::solver::Solver;
use super::source::{self, Source};
use super::{clocks, examples, induction};
use crate::report::Verdict;
use anyhow::{Context, Result, ensure};
use std::fs;
use std::io::Write;
use std::path::PathBuf;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Run only the queries whose names contain one of these words, and print the examples that they find.
    names: Vec<String>,
    #[command(flatten)]
    solver: Solver,
    /// Also write each query to this directory, in SMT-LIB.
    #[arg(long, value_name = "DIRECTORY")]
    out: Option<PathBuf>,
}

/// The selected queries, and a solver that runs.
pub(crate) struct Proof {
    options: Options,
    version: String,
    queries: Vec<Query>,
}

impl Proof {
    pub(crate) fn new(options: Options) -> Result<Proof> {
        Proof::of(&source::text(), options)
    }

    pub(super) fn of(model: &str, mut options: Options) -> Result<Proof> {
        options.names.iter_mut().for_each(|word| word.retain(|letter| letter != '*'));
        let mut queries = all_queries(model).context("cannot translate the model in sim/src/spec")?;
        for word in &options.names {
            let is_known = queries.iter().any(|query| query.name.contains(word));
            ensure!(is_known, "no query is named {word:?}; run `primacy-model prove` to see all names");
        }
        queries
            .retain(|it| options.names.is_empty() || options.names.iter().any(|word| it.name.contains(word)));
        if let Some(directory) = &options.out {
            let save = |query: &Query| {
                (1..).zip(&query.scripts).try_for_each(|(clause, script)| {
                    let path = directory.join(format!("{}-{clause}.smt2", query.name.replace('/', "-")));
                    fs::write(path, options.solver.input(script, &query.symbols))
                })
            };
            let saved = fs::create_dir_all(directory).and_then(|()| queries.iter().try_for_each(save));
            saved.with_context(|| format!("--out: cannot write to {}", directory.display()))?;
        }
        Ok(Proof { version: options.solver.version()?, options, queries })
    }

    pub(crate) fn run(&self, out: &mut impl Write) -> Result<Verdict> {
        let (solver, is_whole) = (&self.options.solver, self.options.names.is_empty());
        writeln!(out, "{}, resource limit {}", self.version, solver.resource_limit)?;
        let (mut worst, mut passed) = (Verdict::Proved, 0);
        for query in &self.queries {
            let Finding(verdict, summary, lines) = query.run(solver);
            writeln!(out, "{:<44} {summary}", query.name)?;
            lines.iter().filter(|_| !is_whole).try_for_each(|line| writeln!(out, "    {line}"))?;
            worst = worst.max(verdict);
            passed += usize::from(verdict == Verdict::Proved);
        }
        if !is_whole {
            writeln!(
                out,
                "this is only a part of the proof; run it without names to establish the properties"
            )?;
        } else if worst == Verdict::Proved {
            writeln!(
                out,
                "in the model, under its assumptions, one_writer, fencing and durability hold for any number of members, \
                 epochs and faults; the model has no diverged timelines, rewinds or store writes in flight"
            )?;
        }
        writeln!(out, "test result: {passed} passed; {} failed", self.queries.len() - passed)?;
        Ok(worst)
    }
}

fn all_queries(model: &str) -> Result<Vec<Query>> {
    let source = Source::parse(model)?;
    let mut queries = vec![clocks::lemma()];
    queries.extend(induction::queries(&source, &|_| true)?);
    queries.extend(examples::queries(&source)?);
    queries.extend(clocks::counterexamples());
    Ok(queries)
}
