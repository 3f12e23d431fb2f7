//! Runs Z3 on one query.

use anyhow::{Context, Result, bail, ensure};
use std::io::Write;
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::process::{Command, Stdio};

const OPTIONS: &str = "(set-option :smt.random_seed 1)\n(set-option :sat.random_seed 1)\n";

/// The solver and its limit. The seed is fixed and there is no time limit, so the result does not depend on the machine's load.
#[derive(clap::Args)]
pub(super) struct Solver {
    /// The Z3 program.
    #[arg(long = "solver", value_name = "PROGRAM", default_value = "z3")]
    pub program: PathBuf,
    /// The work that Z3 may spend on one attempt at a query, in the units of its `rlimit`.
    #[arg(long, value_name = "UNITS", default_value = "10000000")]
    pub resource_limit: NonZeroU32,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Answer {
    Unsatisfiable,
    /// With the values of the requested symbols.
    Satisfiable(Vec<String>),
    Unknown,
}

impl Solver {
    pub(super) fn version(&self) -> Result<String> {
        let remedy = || {
            let program = self.program.display();
            format!("cannot run {program}; install the package z3, or name the Z3 program with --solver")
        };
        let output = Command::new(&self.program).arg("--version").output().with_context(remedy)?;
        let version = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        Some(version).filter(|version| version.starts_with("Z3")).with_context(remedy)
    }

    /// The complete input for a query.
    pub(super) fn input(&self, script: &str, symbols: &[String]) -> String {
        let values =
            Vec::from_iter(symbols.iter().map(|it| format!("(eval {it} :completion true)\n"))).concat();
        let limit = self.resource_limit;
        format!("{OPTIONS}{script}(set-option :rlimit {limit})\n(check-sat)\n{values}")
    }

    /// Some versions of Z3 exhaust the limit on deeply nested instances of quantifiers, so a second attempt postpones those.
    pub(super) fn solve(&self, input: &str) -> Result<Answer> {
        match self.attempt(input, &[])? {
            Answer::Unknown => self.attempt(input, &["smt.qi.eager_threshold=3"]),
            answer => Ok(answer),
        }
    }

    fn attempt(&self, input: &str, options: &[&str]) -> Result<Answer> {
        let mut command = Command::new(&self.program);
        let mut child =
            command.arg("-in").args(options).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let mut stdin = child.stdin.take().context("the solver has no input")?;
        let output = std::thread::scope(|scope| {
            // A solver that stops reading gives no answer, which is reported below.
            scope.spawn(move || stdin.write_all(input.as_bytes()));
            child.wait_with_output()
        })?;
        // Z3 exits with 1 if it is asked for values and has no solution.
        ensure!(matches!(output.status.code(), Some(0 | 1)), "the solver ended with {}", output.status);
        parse(&String::from_utf8_lossy(&output.stdout))
    }
}

/// Z3 continues after an error in its input, so an answer counts only on the first line.
fn parse(output: &str) -> Result<Answer> {
    let mut lines = output.lines();
    Ok(match lines.next() {
        Some("unsat") => Answer::Unsatisfiable,
        Some("sat") => Answer::Satisfiable(lines.map(str::to_owned).collect()),
        Some("unknown") => Answer::Unknown,
        Some(error) if error.contains("resource limit") => Answer::Unknown,
        Some(error) => bail!("the solver printed {error}"),
        None => bail!("the solver gave no answer"),
    })
}

#[cfg(test)]
mod tests {
    use super::{Answer, parse};

    #[test]
    fn answer_after_an_error_does_not_count() {
        assert_eq!(parse("unsat\n(error \"model is not available\")\n").unwrap(), Answer::Unsatisfiable);
        assert!(parse("(error \"unknown constant\")\nunsat\n").is_err());
        assert!(parse("").is_err());
    }
}
