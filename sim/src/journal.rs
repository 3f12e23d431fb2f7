//! Replays the journal of a real agent through the core. The core is deterministic, so it must emit the same
//! events. If it does not, the agent ran another version or an input bypassed the journal.
//!
//! The replay also reports role transitions that no seeded run performs, which are gaps in the simulation.

use crate::states;
use crate::world::Transition;
use crate::world::agent::input_label;
use anyhow::{Context, Result, bail};
use primacy_core::journal::{CORE_VERSION, Entry, Header};
use primacy_core::{Event, Input, Node, Output, Time};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::PathBuf;
/// The replay state of one agent process.
struct AgentReplay {
    node: Node,
    started: Option<Time>,
    /// Events that the core has emitted and that are not yet matched with a journal line.
    emitted: VecDeque<Event>,
    /// Whether the last input was replayed. If the replay began at a snapshot after it, its events are
    /// unknown.
    saw_input: bool,
}

/// The result of replaying journals.
#[derive(Debug, Default)]
pub struct ReplayReport {
    /// The number of agent starts.
    pub lives: u64,
    /// The number of inputs replayed.
    pub inputs: u64,
    /// How often each role transition occurred.
    pub moves: BTreeMap<Transition, u64>,
    /// The differences between the core and the journal, with their line numbers.
    pub wrong: Vec<String>,
    /// The trace of the replay, if it was requested.
    pub trace: Option<String>,
    /// The number of lines skipped because they follow a gap, or because the agent's start is not in the
    /// journal.
    pub passed_over: u64,
    /// The number of gaps, where the agent dropped lines because its disk was slow.
    pub lost: u64,
}

impl ReplayReport {
    /// Replays the lines of one agent's journal.
    ///
    /// # Errors
    /// A line is not a journal entry. The message has its number.
    pub fn journal(&mut self, text: &str) -> Result<()> {
        let (mut agent, mut note) = (None, String::new());
        for (line, number) in text.lines().zip(1..) {
            // If an agent was killed while writing a line, the next agent's start entry follows on the same
            // line.
            let line = line.find("{\"at\":").map_or(line, |start| &line[start..]);
            if let Ok(header) = serde_json::from_str(line) {
                note = version_note(&header).map(|note| format!(" ({note})")).unwrap_or_default();
            }
            let invalid = || format!("line {number} is not a journal entry{note}");
            let before = self.wrong.len();
            self.line(&mut agent, serde_json::from_str(line).with_context(invalid)?, number);
            self.wrong[before..].iter_mut().for_each(|difference| difference.push_str(&note));
        }
        Ok(())
    }

    /// One line for each replayed transition that no seeded run performs, followed by a summary line.
    pub(crate) fn uncovered_transitions(&self) -> Vec<String> {
        let simulated = states::observed_transitions();
        let inputs: BTreeSet<_> = simulated.iter().map(|(role, input, _)| (*role, *input)).collect();
        let uncovered = self.moves.iter().filter(|(step, _)| !simulated.contains(*step));
        let mut lines: Vec<_> = uncovered
            .map(|((before, input, after), count)| {
                let how = if inputs.contains(&(*before, *input)) { "with this result" } else { "at all" };
                format!("not simulated {how}: {before} --{input}--> {after}, {count} times")
            })
            .collect();
        let (some, all) = (lines.len(), self.moves.len());
        lines.push(format!("{some} of {all} kinds of transition never occur in the seeded runs"));
        lines
    }

    fn line(&mut self, agent: &mut Option<AgentReplay>, line: Entry, number: u64) {
        if let Some(start) = line.start {
            self.lives += 1;
            *agent =
                Some(AgentReplay { node: *start, started: None, emitted: VecDeque::new(), saw_input: true });
            return;
        }
        if let Some(node) = line.snapshot {
            match agent {
                Some(replay) if replay.node != *node => {
                    self.wrong.push(format!("line {number}: the node's state differs from the snapshot"))
                }
                Some(_) => {}
                None => {
                    *agent = Some(AgentReplay {
                        node: *node,
                        started: None,
                        emitted: VecDeque::new(),
                        saw_input: false,
                    })
                }
            }
            return;
        }
        let Some(replay) = agent else {
            self.passed_over += 1;
            return;
        };
        if !line.inputs.is_empty() {
            self.call(replay, line.t, line.inputs, number);
        }
        if let Some(event) = line.event.filter(|_| replay.saw_input) {
            let emitted = replay.emitted.pop_front();
            if emitted.as_ref() != Some(&event) {
                let emitted =
                    emitted.as_ref().map_or("nothing".to_owned(), |emitted| format!("\"{emitted}\""));
                self.wrong.push(format!(
                    "line {number}: the agent emitted \"{event}\", but the core emitted {emitted}"
                ));
            }
        }
        if line.dropped.is_some() {
            self.lost += 1;
            *agent = None;
        }
    }

    /// Replays the inputs of one line, and queues the events that the journal must show next.
    fn call(&mut self, agent: &mut AgentReplay, now: Time, inputs: Vec<Input>, number: u64) {
        for unmatched in agent.emitted.drain(..) {
            self.wrong.push(format!(
                "line {number}: the core emitted \"{unmatched}\" earlier, but the agent did not"
            ));
        }
        agent.saw_input = true;
        let mut outputs = Vec::new();
        for input in inputs {
            let before = agent.node.role().label();
            let kind = input_label(&input);
            outputs.extend(agent.node.step(now, input));
            self.inputs += 1;
            *self.moves.entry((before, kind, agent.node.role().label())).or_default() += 1;
        }
        let started = *agent.started.get_or_insert(now);
        for output in outputs {
            let Output::Event(event) = output else { continue };
            if let Some(trace) = &mut self.trace {
                let (since, name) = (now.since(started), &agent.node.config().me);
                trace.push_str(&format!("{:>11.6}s {name} {event}\n", since.0 as f64 / 1e6));
            }
            agent.emitted.push_back(event);
        }
    }
}

fn version_note(header: &Header) -> Option<String> {
    let version = header.core_version();
    (version != CORE_VERSION).then(|| {
        format!("written by core version {version}, replayed by {CORE_VERSION}: an exact replay needs the release that wrote it")
    })
}

/// Replays journal files. Files in the same directory are concatenated as the journal of one agent.
///
/// # Errors
/// A file is unreadable, or a line is not a journal entry.
pub fn replay(files: &[PathBuf], trace: bool) -> Result<ReplayReport> {
    let mut journals: BTreeMap<PathBuf, String> = BTreeMap::new();
    for file in files {
        let text = std::fs::read_to_string(file).with_context(|| format!("read {}", file.display()))?;
        let agent = file.parent().unwrap_or(file).to_owned();
        // The last line may be incomplete.
        let complete = text.rfind('\n').map_or("", |end| &text[..=end]);
        journals.entry(agent).or_default().push_str(complete);
    }
    let mut report = ReplayReport { trace: trace.then(String::new), ..ReplayReport::default() };
    for (agent, text) in &journals {
        let before = report.wrong.len();
        report.journal(text).with_context(|| agent.display().to_string())?;
        report.wrong[before..]
            .iter_mut()
            .for_each(|difference| *difference = format!("{}: {difference}", agent.display()));
    }
    Ok(report)
}

/// `cargo sim journal`.
///
/// # Errors
/// Those of [`replay`], or the core emits other events than the journal records.
pub fn command(files: &[PathBuf], trace: bool) -> Result<()> {
    let report = replay(files, trace)?;
    for file in files {
        let text = std::fs::read_to_string(file)?;
        if let Some(note) = text.lines().find_map(|line| version_note(&serde_json::from_str(line).ok()?)) {
            println!("{}: {note}", file.display());
        }
    }
    print!("{}", report.trace.as_deref().unwrap_or_default());
    println!(
        "{} agent starts, {} inputs; {} lines skipped, {} gaps",
        report.lives, report.inputs, report.passed_over, report.lost
    );
    report.uncovered_transitions().iter().for_each(|uncovered| println!("{uncovered}"));
    if report.wrong.is_empty() {
        println!("the replay matches the journal");
        return Ok(());
    }
    report.wrong.iter().take(20).for_each(|difference| println!("{difference}"));
    bail!("the replay differs from the journal in {} places", report.wrong.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use primacy_core::instance::PersistentState;
    use primacy_core::store::View;
    use primacy_core::{Config, Event, Incarnation, Input, Output, Span};
    use serde_json::json;
    use std::sync::Arc;

    /// The journal of a node that finds a foreign data directory, with `extra` appended.
    fn text(extra: Option<&str>) -> String {
        let mut config = Config::new("a".into(), Span::secs(5));
        config.priority = 0;
        let mut node = Node::new(Arc::new(config.clone()), Incarnation(1), PersistentState::default(), None);
        let start = json!({"at": "today", "core": CORE_VERSION, "start": {"boot": 1, "config": config, "saved": PersistentState::default()}});
        let mut lines =
            vec![json!({"t": 1, "event": Event::Stopped}).to_string(), format!("{{\"t\":3,\"in{start}")];
        let foreign = json!({"performed": [1, {"failure": null, "found": {"instance": {"foreign": "not_postgres"}, "saved": PersistentState::default()}}]});
        let read = json!({"answered": [2, {"read": View::default()}]});
        for (t, input) in [(5, json!("wake")), (7, read), (9, foreign)] {
            lines.push(json!({"t": t, "input": input}).to_string());
            let input: Input = serde_json::from_value(input).unwrap();
            for effect in node.step(Time(t), input) {
                if let Output::Event(event) = effect {
                    lines.push(json!({"t": t, "event": event}).to_string());
                }
            }
            lines.push(json!({"at": "today", "core": CORE_VERSION, "t": t, "node": node}).to_string());
        }
        let mut text: String = lines.iter().map(|line| format!("{line}\n")).collect();
        if let Some(extra) = extra {
            text.push_str(extra);
        }
        text
    }

    fn replay_text(text: &str) -> ReplayReport {
        let mut replayed = ReplayReport { trace: Some(String::new()), ..ReplayReport::default() };
        replayed.journal(text).unwrap();
        replayed
    }

    #[test]
    fn replay_matches_journal() {
        let report = replay_text(&text(None));
        assert_eq!((report.lives, report.inputs, report.passed_over), (1, 3, 1), "{report:?}");
        assert_eq!(report.wrong, Vec::<String>::new());
        assert!(
            report.moves.contains_key(&("starting", "operation succeeded", "frozen")),
            "{:?}",
            report.moves
        );
        let trace = report.trace.unwrap();
        assert!(trace.contains("0.000004s a ") && trace.contains("operator"), "{trace}");
    }

    #[test]
    fn replay_resumes_from_snapshot() {
        let journal = text(None);
        let (first, _) = journal.match_indices("\"node\"").next().expect("a snapshot line");
        let late = journal[..first].rfind('\n').expect("a line before");
        let report = replay_text(&journal[late + 1..]);
        assert_eq!((report.lives, report.inputs, report.passed_over), (0, 2, 0), "{report:?}");
        assert_eq!(report.wrong, Vec::<String>::new());
        let other = journal.replacen("\"exiting\":false", "\"exiting\":true", 1);
        assert_eq!(
            replay_text(&other).wrong.len(),
            1,
            "the changed snapshot must differ from the replayed node"
        );
    }

    #[test]
    fn reports_differing_events_by_line() {
        let more = text(Some("{\"t\":9,\"event\":\"stopped\"}\n"));
        let expected = format!(
            "line {}: the agent emitted \"{}\", but the core emitted nothing",
            more.lines().count(),
            Event::Stopped
        );
        assert_eq!(replay_text(&more).wrong, [expected]);
        let keep = |line: &&str| !line.contains("froze");
        let less: String = text(Some("{\"t\":9,\"input\":\"wake\"}\n"))
            .lines()
            .filter(keep)
            .map(|line| format!("{line}\n"))
            .collect();
        let wrong = replay_text(&less).wrong;
        assert!(wrong[0].contains("earlier, but the agent did not"), "{wrong:?}");
        let lost = replay_text(&text(Some("{\"t\":9,\"dropped\":3}\n{\"t\":10,\"input\":\"wake\"}\n")));
        assert_eq!((lost.lost, lost.passed_over, lost.wrong.len()), (1, 2, 0), "{lost:?}");
    }

    #[test]
    fn difference_mentions_core_version() {
        let current = text(Some("{\"t\":9,\"event\":\"stopped\"}\n"));
        let wrong = replay_text(&current.replace(&format!("\"core\":{CORE_VERSION},"), "")).wrong;
        assert!(wrong[0].contains("written by core version 1"), "{wrong:?}");
    }

    #[test]
    fn replay_applies_config_changes() {
        let journal = text(None);
        let last: Entry = serde_json::from_str(journal.lines().last().unwrap()).unwrap();
        let mut node = last.snapshot.expect("the journal ends with a snapshot");
        let config = Config { priority: 7, ..node.config().clone() };
        let change = json!({"t": 10, "config": config});
        drop(node.step(Time(10), primacy_core::Input::Configure(Arc::new(config))));
        let snapshot = json!({"at": "today", "core": CORE_VERSION, "t": 10, "node": node});
        let report = replay_text(&format!("{journal}{change}\n{snapshot}\n"));
        assert_eq!((report.inputs, report.wrong), (4, Vec::new()));
        assert_eq!(replay_text(&format!("{journal}{snapshot}\n")).wrong.len(), 1);
        assert!(ReplayReport::default().journal("{\"t\":1,\"config\":3}\n").is_err());
    }

    #[test]
    fn rejects_non_journal_line() {
        let error =
            ReplayReport::default().journal("{\"t\":1,\"input\":\"wake\"}\nno\n").unwrap_err().to_string();
        assert_eq!(error, "line 2 is not a journal entry");
    }
}
