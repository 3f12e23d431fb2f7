//! Formats results for a terminal.

use super::summary::Report;
use super::verdict::Verdict;
use super::world::{Liveness, Reachability, Violation, WorldReport};
use std::fmt::{self, Display, Formatter};

impl Display for WorldReport {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {} states, {} transitions, ", self.name, self.states, self.transitions)?;
        if let Some(depth) = self.depth {
            write!(f, "depth {depth}, ")?;
        }
        let verdict = match self.result {
            Verdict::Proved => "proved",
            Verdict::Partial | Verdict::Incomplete => "INCOMPLETE",
            Verdict::Failed => "FAILED",
        };
        writeln!(f, "{:.1} s, {verdict}", self.seconds)?;
        writeln!(f, "    bounds: {}", self.bounds)?;
        if let Some(violation) = &self.counterexample {
            return write!(f, "{violation}");
        }
        self.goals.iter().try_for_each(|goal| writeln!(f, "    {goal}"))?;
        self.liveness.iter().filter(|it| it.sampled > 0).try_for_each(|liveness| write!(f, "{liveness}"))?;
        self.failures.iter().try_for_each(|failure| writeln!(f, "    {failure}"))
    }
}

impl Display for Reachability {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match (self.steps, self.reachable) {
            (Some(steps), _) => write!(f, "reached in {steps} steps: {}", self.name),
            (None, Some(_)) => write!(f, "unreachable: {}", self.name),
            (None, None) => write!(f, "undecided: {}", self.name),
        }
    }
}

impl Display for Liveness {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let Liveness { sampled, healthy, steps_max, needs_operator } = self;
        writeln!(
            f,
            "    liveness: of {sampled} sampled states, {healthy} become healthy within {steps_max} steps"
        )?;
        needs_operator.iter().try_for_each(|(why, count)| writeln!(f, "    {count} need an operator: {why}"))
    }
}

impl Display for Violation {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let note = if self.shortest { "" } else { " (a shorter trace may exist)" };
        writeln!(f, "    VIOLATED {} {} in {} steps{note}:", self.invariant, self.description, self.steps)?;
        self.trace.iter().try_for_each(|line| writeln!(f, "      {line}"))?;
        if let Some(scenario) = &self.scenario {
            writeln!(f, "    as a simulator scenario:")?;
            scenario.lines().try_for_each(|line| writeln!(f, "      {line}"))?;
        }
        Ok(())
    }
}

/// The lines that follow those of the worlds.
impl Display for Report {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        if !self.skipped.is_empty() {
            writeln!(f, "skipped for lack of time: {}", self.skipped.join(", "))?;
        }
        if self.uncovered.is_some() {
            writeln!(
                f,
                "roles and effects: {}",
                self.coverage_failure().as_deref().unwrap_or("all covered")
            )?;
        }
        if let Some(mib) = self.peak_memory_mib {
            writeln!(f, "peak memory: {mib} MiB")?;
        }
        let named = |verdict| -> Vec<_> {
            self.worlds.iter().filter(|world| world.result == verdict).map(|world| world.name).collect()
        };
        let (proved, total) = (named(Verdict::Proved).len(), self.worlds.len() + self.skipped.len());
        if proved > 0 {
            let invariants: Vec<_> =
                self.invariants.iter().map(|it| format!("{} {}", it.id, it.name)).collect();
            writeln!(f, "in every state of the proved worlds, these invariants hold:")?;
            invariants.chunks(4).try_for_each(|line| writeln!(f, "    {}", line.join(", ")))?;
        }
        let verdict = match self.result {
            Verdict::Proved => "proved",
            Verdict::Partial => "partial",
            Verdict::Incomplete => "incomplete",
            Verdict::Failed => "failed",
        };
        write!(f, "{verdict}: {proved} of {total} worlds hold within their bounds")?;
        for (label, names) in [("failed", named(Verdict::Failed)), ("incomplete", named(Verdict::Incomplete))]
        {
            if !names.is_empty() {
                write!(f, "; {label}: {}", names.join(", "))?;
            }
        }
        let cases = self.cases();
        let failed = cases.iter().filter(|case| case.failure.is_some()).count();
        writeln!(f, "\ntest result: {} passed; {failed} failed", cases.len() - failed)
    }
}
