//! The report for a terminal.

use super::report::{COLUMNS, LABELS, Limits, Report, advice, cells, commits, fault_names, seconds};
use super::trial::Sample;

/// The number of [`COLUMNS`] that describe the outage.
const OUTAGE_COLUMNS: usize = 4;

/// Escapes the control characters that names from the user's files may contain, except line breaks.
pub fn printable(text: &str) -> String {
    let escape =
        |c: char| if c.is_control() && c != '\n' { c.escape_debug().to_string() } else { c.to_string() };
    text.chars().map(escape).collect()
}

/// Formats one report, or two side by side.
pub fn text(reports: &[Report], limits: Limits) -> String {
    let label = |index: usize| if reports.len() > 1 { format!("{}: ", LABELS[index]) } else { String::new() };
    let mut lines = Vec::new();
    for (index, report) in reports.iter().enumerate() {
        lines.push(format!("{}{}", label(index), report.title()));
        lines.extend(report.settings().iter().map(|(key, value)| format!("  {key:<9} {value}")));
        lines.push(String::new());
    }
    lines.extend(table(reports, label));
    lines.push(String::new());
    for (index, report) in reports.iter().enumerate() {
        lines.push(format!("{}Replay a run with: {}", label(index), report.replay_command("FAULT", "SEED")));
    }
    for (index, report) in reports.iter().enumerate() {
        for (heading, cases) in
            [("Needs an operator", report.interventions()), ("FAILED", report.failures(limits))]
        {
            lines.extend((!cases.is_empty()).then(|| format!("\n{}{heading}", label(index))));
            lines.extend(cases.iter().map(|(case, command)| format!("  {case}\n      {command}")));
        }
    }
    printable(&(lines.join("\n") + "\n"))
}

fn table(reports: &[Report], label: impl Fn(usize) -> String) -> Vec<String> {
    let names = fault_names(reports);
    let width = names.iter().map(|name| name.len()).max().unwrap_or(0).max("Fault".len());
    let mut lines: Vec<_> =
        ["", "Fault"].iter().chain(&names).map(|name| format!("{name:<width$}")).collect();
    for (index, report) in reports.iter().enumerate() {
        let rows = names.iter().map(|name| cells(report.effect(name)));
        let rows: Vec<_> = [COLUMNS.map(String::from)].into_iter().chain(rows).collect();
        let widths = (0..COLUMNS.len()).map(|at| rows.iter().map(|row| row[at].len()).max().unwrap_or(0) + 2);
        let mut widths: Vec<_> = widths.collect();
        for (title, columns) in
            [("Outage (s)", 0..OUTAGE_COLUMNS), ("Commits at risk", OUTAGE_COLUMNS..COLUMNS.len())]
        {
            let title = format!(" {}{title}", label(index));
            widths[columns.start] += title.len().saturating_sub(widths[columns.clone()].iter().sum());
            let total: usize = widths[columns.clone()].iter().sum();
            lines[0] += &format!(" |{title:>total$}");
            for (line, row) in lines[1..].iter_mut().zip(&rows) {
                *line += " |";
                line.extend(columns.clone().map(|at| format!("{:>1$}", row[at], widths[at])));
            }
        }
    }
    lines.iter().map(|line| line.trim_end().to_owned()).collect()
}

/// Formats the trace and the result of one run.
pub fn sample_text(sample: &Sample) -> String {
    let outage = match sample.outage {
        Ok(outage) => format!("{} s", seconds(Some(outage.0))),
        Err(reason) => format!("until an operator acts: {}", advice(reason)),
    };
    let violation =
        sample.violation.as_ref().map(|it| format!("violated         {it}\n")).unwrap_or_default();
    let loss = commits(sample.lost_commits);
    printable(&format!("{}\noutage           {outage}\ncommits at risk  {loss}\n{violation}", sample.trace))
}
