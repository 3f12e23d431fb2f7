//! One question to the solver, and what its answer means.

use super::solver::{Answer, Solver};
use super::source::Sort;
use crate::report::Verdict;
use anyhow::{Context, Result, ensure};
use primacy_sim::spec;

pub(super) struct Query {
    pub name: String,
    /// A theorem has one script for each clause of its conclusion, because the solver is far more reliable on single clauses.
    pub scripts: Vec<String>,
    /// The symbols whose values describe a solution.
    pub symbols: Vec<String>,
    pub expected: Expected,
}

pub(super) enum Expected {
    /// Each script asserts the negation of a theorem.
    NoSolution,
    Values,
    Execution(Execution),
}

/// Steps from the initial state, whose arguments are the query's symbols.
pub(super) struct Execution {
    /// The name and the parameters of each step.
    pub steps: Vec<(String, Vec<(String, Sort)>)>,
    /// For a counterexample, the dropped condition and the violated property.
    pub violation: Option<(&'static str, &'static str)>,
}

/// The verdict on a query, a summary, and the lines that describe its solution.
pub(super) struct Finding(pub Verdict, pub String, pub Vec<String>);

impl Query {
    pub(super) fn theorem(name: String, scripts: Vec<String>) -> Query {
        Query { name, scripts, symbols: Vec::new(), expected: Expected::NoSolution }
    }

    pub(super) fn run(&self, solver: &Solver) -> Finding {
        let mut finding = Finding(Verdict::Failed, "FAILED: the query is empty".into(), Vec::new());
        for (clause, script) in (1..).zip(&self.scripts) {
            finding = solver
                .solve(&solver.input(script, &self.symbols))
                .and_then(|answer| self.judge(answer))
                .unwrap_or_else(|error| Finding(Verdict::Failed, format!("FAILED: {error:#}"), Vec::new()));
            if finding.0 != Verdict::Proved {
                if self.scripts.len() > 1 {
                    finding.1 += &format!(" (clause {clause})");
                }
                break;
            }
        }
        finding
    }

    fn judge(&self, answer: Answer) -> Result<Finding> {
        let plain = |verdict, summary: &str| Finding(verdict, summary.into(), Vec::new());
        Ok(match (answer, &self.expected) {
            (Answer::Unknown, _) => {
                plain(Verdict::Incomplete, "UNKNOWN: it is false, or needs a higher --resource-limit")
            }
            (Answer::Unsatisfiable, Expected::NoSolution) => plain(Verdict::Proved, "proved"),
            (Answer::Unsatisfiable, _) => plain(Verdict::Failed, "FAILED: there is no such example"),
            (Answer::Satisfiable(_), Expected::NoSolution) => {
                plain(Verdict::Failed, "FAILED: it does not hold")
            }
            (Answer::Satisfiable(values), Expected::Values) => {
                let lines = self.symbols.iter().zip(values).map(|(name, value)| format!("{name} = {value}"));
                Finding(Verdict::Proved, "found: the leases overlap".into(), lines.collect())
            }
            (Answer::Satisfiable(values), Expected::Execution(execution)) => execution.confirm(&values)?,
        })
    }
}

impl Execution {
    /// Repeats the solver's execution on the compiled model.
    fn confirm(&self, values: &[String]) -> Result<Finding> {
        let mut values = values.iter().map(|value| number(value));
        let (mut steps, mut lines) = (Vec::new(), Vec::new());
        for (name, parameters) in &self.steps {
            let arguments = values.by_ref().take(parameters.len()).collect::<Result<Vec<_>>>()?;
            let shown = parameters.iter().zip(&arguments);
            let shown = shown.map(|((name, sort), value)| format!("{name}: {}", show(sort, *value)));
            lines.push(format!("{name}({})", Vec::from_iter(shown).join(", ")));
            steps.push((name.as_str(), arguments));
        }
        let mut replay = spec::replay(steps.iter().map(|(name, arguments)| (*name, &arguments[..])))
            .context("a step is missing from sim/src/spec/replay.rs")?;
        replay.broken.dedup();
        let agrees = match self.violation {
            Some((dropped, property)) => replay.broken == [dropped] && replay.violated.contains(&property),
            None => replay.broken.is_empty() && replay.violated.is_empty(),
        };
        ensure!(
            agrees,
            "the compiled model disagrees with the solver: {replay:?} after {}",
            lines.join("; ")
        );
        let outcome = self.violation.map_or("reached".into(), |(_, property)| format!("{property} fails"));
        Ok(Finding(Verdict::Proved, format!("found: {outcome} after {} steps", steps.len()), lines))
    }
}

fn number(value: &str) -> Result<u64> {
    let parsed = match value.split_at_checked(2) {
        Some(("#b", digits)) => u64::from_str_radix(digits, 2),
        Some(("#x", digits)) => u64::from_str_radix(digits, 16),
        _ => value.parse::<bool>().map(u64::from).or_else(|_| value.parse()),
    };
    parsed.with_context(|| format!("the solver printed {value}"))
}

/// Members are letters, and a WAL record is `EPOCH.NUMBER`.
fn show(sort: &Sort, value: u64) -> String {
    let set = |element: &dyn Fn(u64) -> String| {
        format!("{{{}}}", Vec::from_iter((0..64).filter(|bit| value >> bit & 1 == 1).map(element)).join(", "))
    };
    match sort {
        Sort::Bool => (value > 0).to_string(),
        Sort::Member => char::from(b'a' + value as u8).to_string(),
        Sort::Members => set(&|member| show(&Sort::Member, member)),
        Sort::Wal => set(&|record| format!("{}.{}", record / 2 + 1, record % 2 + 1)),
        Sort::Natural | Sort::PerMember(_) => value.to_string(),
    }
}
