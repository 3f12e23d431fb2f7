//! Extracts elections, rejoins and panics from the agents' logs.
//!
//! Events are recognized by their stable names and fields, never by the wording of the message.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::host::settings::servers;
use crate::network::{Host, NODES};
use crate::system::paths;

/// An election that a node won, according to its agent's log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Election {
    /// The new epoch. Its rows are written on the timeline with the same number.
    pub epoch: u32,
    /// The new leader.
    pub host: Host,
    /// The reason why the node was eligible, such as `handed_over`, `leader` or `listed`; `first` if none was
    /// logged.
    #[serde(rename = "right")]
    pub eligibility: String,
}

/// The method by which a node became a streaming standby again, ordered from cheapest to most expensive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RejoinMethod {
    /// The node replayed the missing WAL, from the primary or from the archive.
    Stream,
    /// The node ran `pg_rewind` first.
    Rewind,
    /// The node replaced its data directory with a new base backup.
    Clone,
}

impl RejoinMethod {
    /// The method's name in reports.
    pub fn as_str(self) -> &'static str {
        match self {
            RejoinMethod::Stream => "stream",
            RejoinMethod::Rewind => "rewind",
            RejoinMethod::Clone => "clone",
        }
    }
}

/// The part of each agent's log that was written after a starting point.
#[derive(Clone, Debug)]
pub struct AgentLogs {
    /// Each host's log file and its length at the starting point.
    logs: Vec<(Host, PathBuf, u64)>,
}

impl AgentLogs {
    /// Starts at the current end of the logs of the named lab.
    pub(crate) fn from_now(lab: &str) -> AgentLogs {
        let log = |host: Host| {
            let path = paths::lab_dir(lab).join(host.to_string()).join("agent.log");
            let length = std::fs::metadata(&path).map_or(0, |data| data.len());
            (host, path, length)
        };
        AgentLogs { logs: servers(&paths::lab_dir(lab)).into_iter().map(log).collect() }
    }

    /// The text that each agent has logged.
    pub fn texts(&self) -> Vec<(Host, String)> {
        let text = |(host, path, from): &(Host, PathBuf, u64)| (*host, read_from(path, *from));
        self.logs.iter().map(text).collect()
    }

    /// The elections that were won, sorted by epoch.
    pub fn elections(&self) -> Vec<Election> {
        let mut found: Vec<Election> =
            self.texts().iter().flat_map(|(host, text)| elections(*host, text)).collect();
        found.sort_by_key(|election| election.epoch);
        found
    }

    /// Every completed rejoin with its method, grouped by host.
    pub fn rejoins(&self) -> Vec<(Host, RejoinMethod)> {
        let of_host =
            |(host, text): (Host, String)| rejoins(&text).into_iter().map(move |method| (host, method));
        self.texts().into_iter().flat_map(of_host).collect()
    }

    /// The panic messages of all agents.
    pub fn panics(&self) -> Vec<String> {
        let of_host = |(host, text): &(Host, String)| {
            let lines = text.lines().filter(|line| line.contains("panicked at"));
            lines.map(|line| format!("the agent of {host}: {line}")).collect::<Vec<_>>()
        };
        self.texts().iter().flat_map(of_host).collect()
    }

    /// The most expensive rejoin method that each node has used. Nodes that did not rejoin are omitted.
    pub(crate) fn rejoin_methods(&self) -> Vec<(Host, RejoinMethod)> {
        let of_host = |(host, text): (Host, String)| Some((host, rejoin_steps(&text).max()?));
        self.texts().into_iter().filter_map(of_host).collect()
    }
}

/// The data directories that nodes have moved aside before a re-clone, by host and name.
pub(crate) fn aside_directories(lab: &str) -> BTreeSet<(Host, OsString)> {
    let of_host = |host: Host| {
        let directory = paths::lab_dir(lab).join(host.to_string()).join("postgres");
        let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
        let directories = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
        let names = directories.map(|entry| entry.file_name());
        names.filter(|name| name.to_string_lossy().contains("aside")).map(move |name| (host, name))
    };
    NODES.into_iter().flat_map(of_host).collect()
}

/// The content of a file from byte offset `from`; empty if the file does not exist.
fn read_from(path: &PathBuf, from: u64) -> String {
    let mut bytes = Vec::new();
    if let Ok(mut file) = File::open(path) {
        let read = file.seek(SeekFrom::Start(from)).and_then(|_| file.read_to_end(&mut bytes));
        drop(read);
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// An event of the core, parsed from a line of an agent's plain-text log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoggedEvent {
    /// The event's stable name, such as `took`.
    pub name: String,
    /// The event's fields, as text.
    pub fields: BTreeMap<String, String>,
    /// The start of the line: timestamp, level and message.
    pub message: String,
}

/// Parses the events in a log, in order.
pub fn events(text: &str) -> impl Iterator<Item = LoggedEvent> {
    text.lines().filter_map(|line| {
        let (message, rest) = line.split_once(" event=")?;
        let (name, fields) = key_value_event(rest)?;
        Some(LoggedEvent { name, fields, message: message.to_owned() })
    })
}

/// Parses `NAME key=value ...`. Of a value that contains spaces, only the first word is kept.
fn key_value_event(text: &str) -> Option<(String, BTreeMap<String, String>)> {
    let unquote = |word: &str| word.trim_matches('"').to_owned();
    let mut words = text.split(' ');
    let name = unquote(words.next()?);
    let fields = words.filter_map(|word| word.split_once('='));
    Some((name, fields.map(|(key, value)| (key.to_owned(), unquote(value))).collect()))
}

/// Pairs each `took` event (election won) with the `stands` event (candidacy) for the same epoch.
fn elections(host: Host, text: &str) -> Vec<Election> {
    let mut found = Vec::new();
    let mut candidacy: Option<(u32, String)> = None;
    for mut event in events(text) {
        let Some(epoch) = event.fields.get("timeline").and_then(|epoch| epoch.parse().ok()) else { continue };
        match event.name.as_str() {
            "stands" => {
                candidacy = event.fields.remove("eligibility").map(|eligibility| (epoch, eligibility))
            }
            "took" => {
                let candidacy = candidacy.take().filter(|(candidate_epoch, _)| *candidate_epoch == epoch);
                let eligibility =
                    candidacy.map_or_else(|| "first".to_owned(), |(_, eligibility)| eligibility);
                found.push(Election { epoch, host, eligibility });
            }
            _ => {}
        }
    }
    found
}

/// The rejoin steps in a log, in order. Every completed rejoin ends with [`RejoinMethod::Stream`].
fn rejoin_steps(text: &str) -> impl Iterator<Item = RejoinMethod> {
    events(text).filter_map(|event| match event.name.as_str() {
        "not_contained" | "starved" | "reinitializes" => Some(RejoinMethod::Clone),
        "rewinds" => Some(RejoinMethod::Rewind),
        "follows" => Some(RejoinMethod::Stream),
        _ => None,
    })
}

/// The most expensive step of each completed rejoin.
fn rejoins(text: &str) -> Vec<RejoinMethod> {
    let (mut found, mut most_expensive) = (Vec::new(), RejoinMethod::Stream);
    for step in rejoin_steps(text) {
        most_expensive = most_expensive.max(step);
        if step == RejoinMethod::Stream {
            found.push(std::mem::replace(&mut most_expensive, RejoinMethod::Stream));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    const FAILOVER: &str = r#"2026-01-01T00:00:00.000001Z  INFO message event=lapsed leader=h1 heartbeat_age_ms=5000
2026-01-01T00:00:00.000002Z  INFO message event="stands" timeline=2 eligibility="listed" lsn=0/5
2026-01-01T00:00:00.000003Z  INFO message event=took timeline=2 kill_deadline_ms=4487
"#;
    const RECLONE: &str = "2026-01-01T00:00:00.000001Z  WARN message event=not_contained lsn=0/7
2026-01-01T00:00:00.000002Z  INFO message event=follows leader=h2 timeline=2
";

    fn election(epoch: u32, eligibility: &str) -> Election {
        Election { epoch, host: Host(2), eligibility: eligibility.into() }
    }

    #[test]
    fn election_has_eligibility_of_its_own_candidacy() {
        assert_eq!(elections(Host(2), FAILOVER), [election(2, "listed")]);
        let bootstrap = FAILOVER.lines().last().expect("a line").replace("timeline=2", "timeline=1");
        assert_eq!(elections(Host(2), &bootstrap), [election(1, "first")]);
        let earlier_candidacy = FAILOVER.replace("timeline=2 eligibility", "timeline=1 eligibility");
        assert_eq!(elections(Host(2), &earlier_candidacy), [election(2, "first")]);
    }

    #[test]
    fn most_expensive_rejoin_step_counts() {
        let method = |text: &str| rejoin_steps(text).max();
        assert_eq!(method(RECLONE), Some(RejoinMethod::Clone));
        assert_eq!(method(&RECLONE.replace("not_contained", "rewinds")), Some(RejoinMethod::Rewind));
        assert_eq!(method(RECLONE.lines().last().expect("a line")), Some(RejoinMethod::Stream));
        assert_eq!(method(FAILOVER), None);
    }

    #[test]
    fn counts_each_rejoin_once() {
        let stream = RECLONE.lines().last().expect("a line");
        let expected = [RejoinMethod::Stream, RejoinMethod::Clone, RejoinMethod::Stream];
        assert_eq!(rejoins(&format!("{stream}\n{RECLONE}{stream}")), expected);
    }
}
