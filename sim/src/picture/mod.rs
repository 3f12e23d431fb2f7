//! Draws a run as a self-contained HTML file.

pub(crate) mod escape;
mod figure;

use crate::engine::Engine;
use crate::plan::Plan;
use crate::recording::{Recording, TraceLine};
use anyhow::{Context, Result};
use escape::escape;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
/// The maximum time shown before a violation, in microseconds.
const BEFORE_US: u64 = 20_000_000;
/// The time shown before the first relevant fault, in microseconds.
const LEAD_US: u64 = 1_500_000;
/// The time covered by one row of a whole run, in microseconds.
const ROW_US: u64 = 30_000_000;

/// A checkout's directory for pictures of failing seeds.
pub fn directory() -> PathBuf {
    crate::checkout::path("target/sim")
}

/// Runs a plan and writes its picture. `replay` is the command that reproduces the run.
///
/// # Errors
/// The file cannot be written.
pub fn write(path: &Path, engine: Engine, seed: u64, plan: &Plan, replay: &str) -> Result<()> {
    write_recording(path, &engine.record(seed, plan), seed, plan, replay)
}

pub(crate) fn write_recording(
    path: &Path,
    recording: &Recording,
    seed: u64,
    plan: &Plan,
    replay: &str,
) -> Result<()> {
    let text = page(recording, seed, plan, replay);
    let place = || format!("write {}", path.display());
    path.parent().map_or(Ok(()), fs::create_dir_all).with_context(place)?;
    fs::write(path, text).with_context(place)
}

/// Builds the HTML page.
fn page(recording: &Recording, seed: u64, plan: &Plan, replay: &str) -> String {
    let mut body = head(recording, seed, plan, replay);
    let rows = (0..recording.end).step_by(ROW_US as usize);
    let rows: String = rows.map(|from| figure::detail(recording, from, from + ROW_US, false)).collect();
    match relevant_range(recording, plan) {
        Some((from, to)) => {
            body += &figure::detail(recording, from, to, true);
            body += LEGEND;
            let (before, now) =
                recording.trace.split_at(recording.trace.partition_point(|line| line.at < from));
            body += &format!("<h2>Trace</h2>\n{}", trace_table(now, before.len(), true));
            body += &format!("<h2>The whole run</h2>\n{}", figure::overview(recording, (from, to)));
            let before = trace_table(before, 0, false);
            body += &format!(
                "<details><summary>the whole run in detail, and the earlier trace</summary>\n{rows}{before}</details>\n"
            );
        }
        None => body += &format!("{rows}{LEGEND}<h2>Trace</h2>\n{}", trace_table(&recording.trace, 0, false)),
    }
    let style = include_str!("style.css");
    format!(
        "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n<meta name=\"viewport\" \
         content=\"width=device-width\">\n<title>seed {seed}</title>\n<style>\n{style}</style>\n{body}</html>\n"
    )
}

/// The page header: the violation, the plan and the replay command.
fn head(recording: &Recording, seed: u64, plan: &Plan, replay: &str) -> String {
    let (text, time_text) = match &recording.violation {
        Some((at, violation)) => (escape(&violation.to_string()), format!(", at {:.3} s", *at as f64 / 1e6)),
        None => ("no violation".to_owned(), String::new()),
    };
    let mut faults: Vec<_> = plan.faults.iter().collect();
    faults.sort_by_key(|fault| fault.at_ms);
    let faults: String =
        faults.iter().map(|fault| format!("{}\n", escape(fault.to_string().trim_start()))).collect();
    let faults = faults + crate::plan::host_legend(seed).unwrap_or_default();
    let (settings, replay) = (escape(&plan.settings.to_string()), escape(replay));
    format!(
        "<p class=\"seed\">seed {seed}{time_text}</p>\n<h1>{text}</h1>\n<dl>\n<dt>faults<dd><pre>{faults}</pre>\n\
         <dt>replay<dd><code>{replay}</code>\n<dt>plan<dd>{settings}\n</dl>\n"
    )
}

/// If there is a violation, the time range from shortly before the first recent fault to the end of the run.
fn relevant_range(recording: &Recording, plan: &Plan) -> Option<(u64, u64)> {
    let (at, _) = recording.violation.as_ref()?;
    let earliest = at.saturating_sub(BEFORE_US);
    let started = plan.faults.iter().map(|fault| fault.at_ms * 1_000);
    let first = started.filter(|started| (earliest..*at).contains(started)).min();
    let from = first.map_or(earliest, |started| started.saturating_sub(LEAD_US));
    Some((from, recording.end.max(from + 1)))
}

/// Formats trace lines as a table. `first` is the number of the first line; with `linked`, each links into
/// the figure.
fn trace_table(lines: &[TraceLine], first: usize, linked: bool) -> String {
    let mut table = String::from("<table>\n");
    for (nth, TraceLine { at, place, is_fault: fault, what: text }) in (first..).zip(lines) {
        let (kind, text) = (if *fault { "fault" } else { "event" }, escape(text));
        let host = place.filter(|_| !fault).map_or(String::new(), |host| host.to_string());
        let time = format!("{:.3}", *at as f64 / 1e6);
        let time = if linked { format!("<a href=\"#at-{nth}\">{time}</a>") } else { time };
        writeln!(table, "<tr class=\"{kind}\"><td>{time}<td>{host}<td>{text}").expect("writing to a string");
    }
    table + "</table>\n"
}

const LEGEND: &str = include_str!("legend.html");

#[cfg(test)]
mod tests;
