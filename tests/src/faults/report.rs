//! Formats the outcome of a fault as text, as a table row and as JSON.

use std::fmt::Write as _;
use std::fs;
use std::io::{IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::json;

use super::run::Outcome;
use crate::client::{Ack, Clients, NodeStatus, Reads, Writer};
use crate::lab::logs::RejoinMethod;
use crate::network::{Host, NODES};
use crate::system::paths;
use crate::system::time::Timestamp;

/// The width of the write chart in characters.
const CHART_WIDTH: usize = 64;

/// Formats an outcome for the terminal: the sequence of events, a chart of writes and the measurements.
pub fn text(outcome: &Outcome) -> String {
    let mut out = String::new();
    let fault = outcome.fault_at();
    let _ = writeln!(out, "{}\n  {}", outcome.name, outcome.title);
    for (at, description) in chronology(outcome) {
        let description: String = description.chars().take(66).collect();
        let _ = writeln!(out, "  {:>8.3} s  {description}", at.since(fault));
    }
    out.push_str(&write_chart(outcome));
    let _ = writeln!(out, "  {}", summary(outcome));
    let Reads { reads, stale, read_then_lost } = outcome.reads;
    let _ = writeln!(
        out,
        "  {reads} reads from primaries, {stale} stale; {read_then_lost} rows read and later lost"
    );
    if !outcome.rejoin_methods.is_empty() {
        let _ = writeln!(out, "  rejoined: {}", describe_rejoins(outcome));
    }
    for problem in &outcome.problems {
        let _ = writeln!(out, "  PROBLEM: {problem}");
    }
    out
}

/// Summarizes outage, loss, split brain and recovery time in one line.
pub fn summary(outcome: &Outcome) -> String {
    let seconds = |value: Option<f64>| value.map_or_else(|| "(never)".to_string(), |s| format!("{s:.2} s"));
    let writers = if outcome.two_writers.count == 0 { "no split brain" } else { "SPLIT BRAIN" };
    format!(
        "outage {}, {} of {} rows lost, {writers}, healthy in {}",
        seconds(outcome.outage.longest.seconds()),
        outcome.loss.rows,
        outcome.loss.acked,
        seconds(outcome.rejoin_seconds()),
    )
}

/// The injected actions and the observed role changes and writes, in order of time.
fn chronology(outcome: &Outcome) -> Vec<(Timestamp, String)> {
    let mut lines: Vec<(Timestamp, String)> =
        outcome.events.iter().map(|m| (m.at, m.description.clone())).collect();
    let fault = outcome.fault_at();
    for period in &outcome.primary_periods {
        if period.from > fault {
            lines.push((period.from, format!("{} reports itself as primary", period.host)));
        }
        if period.to > fault && outcome.end.since(period.to) > 1.0 {
            lines.push((period.to, format!("{} stops reporting itself as primary", period.host)));
        }
    }
    for (host, timeline, first, last) in runs(&outcome.acks) {
        if first > fault {
            lines.push((first, format!("first write on {host}, timeline {timeline}")));
        }
        if last > fault && outcome.end.since(last) > 1.0 {
            lines.push((last, format!("last write on {host}, timeline {timeline}")));
        }
    }
    let gap = outcome.outage.longest;
    let written_before = outcome.acks.iter().any(|ack| ack.acked <= gap.from);
    if let Some(to) = gap.to.filter(|to| written_before && to.since(gap.from) > 0.2) {
        lines.push((to, format!("writes resume after an outage of {:.3} s", to.since(gap.from))));
    }
    if let Some(at) = outcome.healthy_at.filter(|at| *at > fault) {
        lines.push((at, "cluster healthy: one primary, two streaming standbys".into()));
    }
    lines.sort_by_key(|(at, _)| *at);
    lines
}

/// The times of the first and the last acknowledgement of each node on each timeline.
fn runs(acks: &[Ack]) -> Vec<(Host, u32, Timestamp, Timestamp)> {
    let mut found: Vec<(Host, u32, Timestamp, Timestamp)> = Vec::new();
    for ack in acks {
        match found.iter_mut().find(|run| (run.0, run.1) == (ack.host, ack.timeline)) {
            Some(run) => (run.2, run.3) = (run.2.min(ack.acked), run.3.max(ack.acked)),
            None => found.push((ack.host, ack.timeline, ack.acked, ack.acked)),
        }
    }
    found
}

/// Draws one row per node that shows when it acknowledged writes: a full block for the multi-host writer, and
/// a half block if only the pinned writer succeeded.
fn write_chart(outcome: &Outcome) -> String {
    let (from, to) = (outcome.fault_at().minus(Duration::from_secs(1)), outcome.end);
    let width = (to.0 - from.0).max(1);
    let column =
        |at: Timestamp| ((at.0 - from.0).max(0) as usize * CHART_WIDTH / width as usize).min(CHART_WIDTH - 1);
    let mut out = String::new();
    for host in NODES {
        let mut cells = ['·'; CHART_WIDTH];
        for ack in outcome.acks.iter().filter(|ack| ack.host == host && ack.acked >= from) {
            let cell = &mut cells[column(ack.acked)];
            *cell = match (ack.writer, *cell) {
                (Writer::MultiHost, _) | (Writer::Pinned, '█') => '█',
                (Writer::Pinned, _) => '▄',
            };
        }
        let _ = writeln!(out, "  {host:<10}  {}", cells.iter().collect::<String>());
    }
    let mut ruler = [' '; CHART_WIDTH];
    for record in &outcome.events {
        ruler[column(record.at)] = '▲';
    }
    let scale = format!("{:.1} s", outcome.end.since(outcome.fault_at()));
    let ruler: String = ruler.iter().collect();
    let _ = writeln!(out, "  {:<10}  {}", scale, ruler.trim_end());
    out
}

/// The outcome as JSON.
pub fn json(outcome: &Outcome) -> serde_json::Value {
    let mut value = serde_json::to_value(outcome).expect("an outcome is JSON");
    value["outage_seconds"] = json!(outcome.outage.longest.seconds());
    value["rejoin_seconds"] = json!(outcome.rejoin_seconds());
    value["fault_at"] = json!(outcome.fault_at());
    value["passed"] = json!(outcome.problems.is_empty());
    value
}

/// Writes the JSON to `NAME.json` in `directory` and returns the path.
pub fn save(outcome: &Outcome, directory: &Path, name: &str) -> Result<PathBuf> {
    fs::create_dir_all(directory).with_context(|| format!("create {}", directory.display()))?;
    let path = directory.join(format!("{name}.json"));
    let text = serde_json::to_string_pretty(&json(outcome))?;
    fs::write(&path, text + "\n").with_context(|| format!("write {}", path.display()))?;
    paths::chown_to_target_owner(directory);
    Ok(path)
}

/// Lists the nodes that rejoined, each with its most expensive method.
fn describe_rejoins(outcome: &Outcome) -> String {
    let each = outcome.rejoin_methods.iter().map(|(host, method)| format!("{host} by {}", method.as_str()));
    each.collect::<Vec<_>>().join(", ")
}

/// The Markdown table header for [`row`].
pub const COLUMNS: &str = "\
| fault | runs | outage median (s) | min (s) | max (s) | lost (rows) | split brain (runs) | stale (reads) | read, then lost (rows) | rejoin method | recovery median (s) | min (s) | max (s) | problems |
|---|--:|--:|--:|--:|--:|---|--:|--:|---|--:|--:|--:|--:|";

/// Summarizes several runs of one fault as a Markdown table row.
pub fn row(id: &str, outcomes: &[Outcome]) -> String {
    let outage = spread(outcomes.iter().map(|outcome| outcome.outage.longest.seconds()));
    let healthy = spread(outcomes.iter().map(Outcome::rejoin_seconds));
    let each =
        |number: &dyn Fn(&Outcome) -> String| outcomes.iter().map(number).collect::<Vec<_>>().join(", ");
    let lost = each(&|outcome| outcome.loss.rows.to_string());
    let (stale, read_then_lost) = (
        each(&|outcome| outcome.reads.stale.to_string()),
        each(&|outcome| outcome.reads.read_then_lost.to_string()),
    );
    let split_brain_runs = outcomes.iter().filter(|outcome| outcome.two_writers.count > 0).count();
    let most_expensive = |outcome: &Outcome| outcome.rejoin_methods.iter().map(|(_, method)| *method).max();
    let mut rejoin_methods: Vec<RejoinMethod> = outcomes.iter().filter_map(most_expensive).collect();
    rejoin_methods.sort();
    rejoin_methods.dedup();
    let rejoin_methods: Vec<&str> = rejoin_methods.into_iter().map(RejoinMethod::as_str).collect();
    let problems: usize = outcomes.iter().map(|outcome| outcome.problems.len()).sum();
    let runs = outcomes.len();
    let rejoin_methods = if rejoin_methods.is_empty() { "–".into() } else { rejoin_methods.join(", ") };
    format!(
        "| {id} | {runs} | {outage} | {lost} | {split_brain_runs} | {stale} | {read_then_lost} | {rejoin_methods} | {healthy} | {problems} |"
    )
}

/// Formats the median, minimum and maximum as table cells. A period that never ended counts as infinite.
fn spread(seconds: impl Iterator<Item = Option<f64>>) -> String {
    let mut seconds: Vec<f64> = seconds.map(|seconds| seconds.unwrap_or(f64::INFINITY)).collect();
    seconds.sort_by(f64::total_cmp);
    let cell = |at: usize| match seconds.get(at) {
        None => "–".to_string(),
        Some(seconds) if seconds.is_finite() => format!("{seconds:.2}"),
        Some(_) => "inf".to_string(),
    };
    format!("{} | {} | {}", cell(seconds.len() / 2), cell(0), cell(seconds.len().saturating_sub(1)))
}

/// A status line on the terminal that shows each node's role. It is updated until this value is dropped.
#[derive(Debug)]
pub struct StatusLine {
    stop: std::sync::mpsc::Sender<()>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl StatusLine {
    /// Starts displaying the clients' view of the cluster. If stdout is not a terminal, prints one line per
    /// change.
    pub fn start(clients: &Clients) -> StatusLine {
        let (stop, stopped) = std::sync::mpsc::channel();
        let viewer = clients.viewer();
        let show = move || {
            let (start, terminal) = (Timestamp::now(), std::io::stdout().is_terminal());
            let mut shown = String::new();
            while stopped.recv_timeout(Duration::from_millis(100)).is_err_and(|e| e == TIMEOUT) {
                let Some((nodes, last)) = viewer.view() else { break };
                let since_last_write = last.map(|ack| Timestamp::now().since(ack.acked));
                let state = live_line(&nodes.0, last, since_last_write);
                let age = since_last_write
                    .filter(|since_last_write| *since_last_write > 0.3)
                    .map(|s| format!(" for {s:.1} s"));
                let line =
                    format!("  {:5.1} s  {state}{}", Timestamp::now().since(start), age.unwrap_or_default());
                match terminal {
                    true => print!("\r\x1b[K{line}"),
                    false if state != shown => println!("{line}"),
                    false => {}
                }
                shown = state;
                let _ = std::io::stdout().flush();
            }
            if terminal {
                print!("\r\x1b[K");
            }
        };
        StatusLine { stop, thread: Some(std::thread::spawn(show)) }
    }
}

const TIMEOUT: std::sync::mpsc::RecvTimeoutError = std::sync::mpsc::RecvTimeoutError::Timeout;

impl Drop for StatusLine {
    fn drop(&mut self) {
        let _ = self.stop.send(());
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

fn live_line(
    nodes: &[(Host, Option<NodeStatus>)],
    last: Option<Ack>,
    since_last_write: Option<f64>,
) -> String {
    let word = |status: &Option<NodeStatus>| match status {
        None => "-".to_string(),
        Some(status) if status.primary => "PRIMARY".to_string(),
        Some(status) if status.streaming => "streaming".to_string(),
        Some(status) => status.state.chars().take(9).collect(),
    };
    let states: String = nodes.iter().map(|(host, status)| format!("{host} {:<10}", word(status))).collect();
    let writes = match (last, since_last_write) {
        (Some(last), Some(since_last_write)) if since_last_write <= 0.3 => {
            format!("writes go to {}", last.host)
        }
        (Some(_), _) => "NO WRITES".to_string(),
        (None, _) => "no writes yet".to_string(),
    };
    format!("{states} {writes}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::analysis;
    use crate::faults::context::FaultEvent;

    fn outcome() -> Outcome {
        let ack = |millis: i64, host, timeline| Ack {
            id: millis,
            writer: Writer::MultiHost,
            host: Host(host),
            timeline,
            position: 0,
            sent: Timestamp(millis * 1_000 - 500),
            acked: Timestamp(millis * 1_000),
        };
        let mut acks: Vec<Ack> = (0..1_000).step_by(25).map(|at| ack(at, 1, 1)).collect();
        acks.extend((6_000..8_000).step_by(25).map(|at| ack(at, 2, 2)));
        let (fault, end) = (Timestamp(980_000), Timestamp(8_000_000));
        Outcome {
            name: "primary-host-loss".into(),
            id: "B5".into(),
            title: "host lost".into(),
            events: vec![FaultEvent { at: fault, description: "h1 lost".into(), repair: false }],
            outage: analysis::outage(&acks, fault, end),
            loss: analysis::Loss { acked: acks.len(), ..Default::default() },
            two_writers: analysis::two_writers(&acks, |_| true),
            primary_periods: Vec::new(),
            overlaps: Vec::new(),
            rejoin_methods: vec![(Host(1), RejoinMethod::Clone)],
            healthy_at: Some(Timestamp(7_000_000)),
            unknown: 1,
            reads: Reads { reads: 100, stale: 2, read_then_lost: 1 },
            problems: vec!["for example".into()],
            end,
            acks,
            stalls: Vec::new(),
        }
    }

    #[test]
    fn text_report_fits_80_columns() {
        let text = text(&outcome());
        for part in [
            "first write on h2, timeline 2",
            "rejoined: h1 by clone",
            "outage 5.03 s",
            "0 of 120 rows lost",
            "PROBLEM: for example",
        ] {
            assert!(text.contains(part), "{part} is missing in\n{text}");
        }
        assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
    }

    #[test]
    fn table_row_summarizes_all_runs() {
        let never = Outcome { healthy_at: None, rejoin_methods: Vec::new(), ..outcome() };
        assert_eq!(
            row("B5", &[outcome(), never]),
            "| B5 | 2 | 5.03 | 5.03 | 5.03 | 0, 0 | 0 | 2, 2 | 1, 1 | clone | inf | 6.02 | inf | 2 |"
        );
        assert_eq!(row("B5", &[outcome()]).matches('|').count() * 2, COLUMNS.matches('|').count());
    }

    #[test]
    fn json_report_keeps_its_fields() {
        let value = json(&outcome());
        assert_eq!(value["outage_seconds"], json!(5.025));
        assert_eq!((&value["passed"], &value["two_writers"]["instants"]), (&json!(false), &json!(0)));
        assert!(value.get("acks").is_none());
        assert_eq!((&value["id"], &value["name"]), (&json!("B5"), &json!("primary-host-loss")));
        for field in ["marks", "reigns", "ways"] {
            assert!(value[field].is_array(), "{field} is missing in {value}");
        }
        assert_eq!((&value["marks"][0]["what"], &value["loss"]["of_steady"]), (&json!("h1 lost"), &json!(0)));
    }

    #[test]
    fn the_live_line_fits_a_terminal() {
        let status = |primary| Some(NodeStatus { primary, streaming: !primary, ..Default::default() });
        let nodes = [(Host(1), status(true)), (Host(2), status(false)), (Host(3), None)];
        let line = live_line(&nodes, outcome().acks.last().copied(), Some(0.1));
        assert_eq!(line, "h1 PRIMARY   h2 streaming h3 -          writes go to h2");
    }
}
