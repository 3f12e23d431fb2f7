//! Formats results for a terminal.

use super::outage::Finding;
use super::summary::Report;
use super::verdict::Verdict;
use super::world::{Liveness, Reachability, Violation, WorldReport};
use primacy_sim::predict::printable;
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
        if !self.outages.is_empty() {
            self.write_outages(f)?;
            self.write_unmet_requirements(f)?;
        }
        let verdict = match self.result {
            Verdict::Proved => "proved",
            Verdict::Partial => "partial",
            Verdict::Incomplete => "incomplete",
            Verdict::Failed => "failed",
        };
        write!(f, "{verdict}: ")?;
        for required in &self.required {
            let met = self.findings().filter(|(_, it)| it.name == *required && it.result == Verdict::Proved);
            write!(f, "{} holds in {} of {} outages; ", required.name(), met.count(), self.outages.len())?;
        }
        write!(f, "{proved} of {total} worlds hold within their bounds")?;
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

impl Display for Finding {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let result = match self.result {
            Verdict::Proved => "holds",
            Verdict::Partial | Verdict::Incomplete => "UNDECIDED",
            Verdict::Failed => "FAILED",
        };
        write!(f, "{} {result}", self.name.name())
    }
}

impl Report {
    fn write_outages(&self, f: &mut Formatter<'_>) -> fmt::Result {
        writeln!(f)?;
        let width = self.outages.iter().map(|outage| outage.name.len()).max().unwrap_or_default();
        let mut row = |name: &str, failover: &str, loss: &str, required: &str| {
            writeln!(f, "{}", format!("{name:width$}  {failover:10}  {loss:10}  {required}").trim_end())
        };
        row("Outage", "Failover", "Loss", if self.required.is_empty() { "" } else { "Required" })?;
        for outage in &self.outages {
            let findings: Vec<_> = outage.requirements.iter().map(ToString::to_string).collect();
            row(&outage.name, outage.failover.text(), outage.loss.text(), &findings.join(", "))?;
        }
        writeln!(f)
    }

    /// Prints each cause once, with all outages that it affects.
    fn write_unmet_requirements(&self, f: &mut Formatter<'_>) -> fmt::Result {
        if self.required.is_empty() {
            return writeln!(f, "these answers fail the check only with --require no-loss,failover");
        }
        let mut causes: Vec<(&Finding, &str, Vec<&str>)> = Vec::new();
        for (outage, finding) in self.findings() {
            let Some(cause) = finding.failure.as_deref() else { continue };
            match causes.iter_mut().find(|(first, text, _)| first.name == finding.name && *text == cause) {
                Some((.., outages)) => outages.push(outage),
                None => causes.push((finding, cause, vec![outage])),
            }
        }
        causes.iter().try_for_each(|(finding, cause, outages)| {
            writeln!(f, "{finding} for {}: {}", outages.join(", "), printable(cause))
        })
    }
}
