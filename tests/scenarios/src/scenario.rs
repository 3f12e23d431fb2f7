//! The contents of a scenario file, and its parser.

use crate::aliases::with_current_name;
use std::fs;
use std::path::{Path, PathBuf};

/// A parsed scenario file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scenario {
    /// The file name without its extension.
    pub name: String,
    /// The first comment line, which states the behaviour that the scenario shows.
    pub title: String,
    /// The lease TTL in milliseconds.
    pub ttl_ms: u64,
    /// The number of standbys that must confirm each commit, while that many are available; 0 is asynchronous
    /// replication.
    pub acks: usize,
    /// Whether failsafe mode is on, so that the primary can stay writable while the store is unreachable.
    pub failsafe: bool,
    /// The time in milliseconds after which the simulator repairs all faults.
    pub lasts_ms: u64,
    /// The faults, ordered by start time.
    pub steps: Vec<Step>,
    /// The conditions that must hold at the end.
    pub expects: Vec<Expect>,
    /// The expected simulator trace; empty until `cargo sim scenario --write` has recorded one.
    pub trace: String,
}

/// One fault of a scenario.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// The start time in milliseconds since the scenario began.
    pub at_ms: u64,
    /// The fault and its hosts (letters or roles), exactly as written in the file.
    pub what: String,
    /// The duration in milliseconds; 0 for a fault without a duration.
    pub for_ms: u64,
}

/// A condition that must hold at the end of a scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expect {
    /// The primary at the end is the one from before the first fault.
    SamePrimary,
    /// The primary at the end is a different member.
    AnotherPrimary,
    /// No acknowledged commit is lost.
    NoLoss,
    /// No member needs a more expensive rejoin method than this one.
    ReturnBy(RejoinMethod),
}

/// How a member rejoins the primary's timeline, ordered from cheapest to most expensive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RejoinMethod {
    /// The member streams the missing WAL.
    Stream,
    /// `pg_rewind` removes the member's diverged WAL.
    Rewind,
    /// The member is re-cloned from the primary.
    Clone,
}

/// The role names that can replace a host's letter in a fault.
pub const ROLES: [&str; 3] = ["primary", "standby", "other"];

/// Separates the scenario from its expected trace.
const TRACE_SEPARATOR: &str = "----";

/// Reads all scenarios in a directory, sorted by name.
///
/// # Errors
/// Names the file and line that could not be parsed, and the reason.
pub fn all(directory: &Path) -> Result<Vec<Scenario>, String> {
    let entries = fs::read_dir(directory).map_err(|e| format!("{}: {e}", directory.display()))?;
    let mut files: Vec<PathBuf> = entries.filter_map(|entry| Some(entry.ok()?.path())).collect();
    files.retain(|file| file.extension().is_some_and(|extension| extension == "txt"));
    files.sort();
    files.iter().map(|file| read(file)).collect()
}

/// Reads one scenario file.
///
/// # Errors
/// Names the file and line that could not be parsed, and the reason.
pub fn read(file: &Path) -> Result<Scenario, String> {
    let text = fs::read_to_string(file).map_err(|e| format!("{}: {e}", file.display()))?;
    let name = file.file_stem().map_or_else(String::new, |stem| stem.to_string_lossy().into_owned());
    parse(&name, &text).map_err(|e| format!("{}: {e}", file.display()))
}

/// Parses the text of a scenario file.
///
/// # Errors
/// Names the line that could not be parsed, and the reason.
pub fn parse(name: &str, text: &str) -> Result<Scenario, String> {
    let (header, trace) = split(text.trim_start_matches('\u{feff}'));
    let mut scenario = Scenario {
        name: name.into(),
        title: String::new(),
        ttl_ms: 5_000,
        acks: 0,
        failsafe: true,
        lasts_ms: 30_000,
        steps: Vec::new(),
        expects: Vec::new(),
        trace: trace.replace("\r\n", "\n"),
    };
    for (number, line) in (1..).zip(header.lines()) {
        scenario.parse_line(line.trim()).map_err(|e| format!("line {number}: {e}"))?;
    }
    scenario.steps.sort_by_key(|step| step.at_ms);
    match scenario.steps.last() {
        Some(last) if last.at_ms >= scenario.lasts_ms => {
            Err(format!("\"{}\" starts after the end of the scenario; increase \"lasts\"", last.what))
        }
        _ => Ok(scenario),
    }
}

/// The text before the separator's line, and the text after it.
fn split(text: &str) -> (&str, &str) {
    let length =
        text.split_inclusive('\n').take_while(|line| line.trim() != TRACE_SEPARATOR).map(str::len).sum();
    let (header, rest) = text.split_at(length);
    (header, rest.split_once('\n').map_or("", |(_, trace)| trace))
}

impl Scenario {
    /// Returns the text of a scenario file with its expected trace replaced.
    pub fn with_trace(text: &str, trace: &str) -> String {
        let (header, _) = split(text);
        let line_end = if header.is_empty() || header.ends_with('\n') { "" } else { "\n" };
        let rest = format!("{line_end}{TRACE_SEPARATOR}\n{trace}");
        format!("{header}{}", if header.contains("\r\n") { rest.replace('\n', "\r\n") } else { rest })
    }

    fn parse_line(&mut self, line: &str) -> Result<(), String> {
        let (first, rest) =
            line.split_once([' ', '\t']).map_or((line, ""), |(first, rest)| (first, rest.trim_start()));
        match first {
            "" => {}
            "#" if self.title.is_empty() => self.title = rest.into(),
            comment if comment.starts_with('#') => {}
            "ttl" => self.ttl_ms = millis(rest)?,
            "lasts" => self.lasts_ms = millis(rest)?,
            "synchronous" => {
                let number = rest.strip_prefix("standbys ").and_then(|number| number.parse().ok());
                self.acks = number.ok_or("expected \"synchronous standbys N\"")?;
            }
            // The older spelling of "synchronous standbys N".
            "commits" => {
                let number = rest.strip_prefix("wait for ").and_then(|number| number.parse().ok());
                self.acks = number.ok_or("expected \"commits wait for N\"")?;
            }
            "without" if rest == "failsafe" => self.failsafe = false,
            "without" => return Err("expected \"without failsafe\"".into()),
            "expect" => self.expects.push(expect(rest)?),
            word if word.starts_with(char::is_alphabetic) => {
                return Err(format!(
                    "unknown keyword {word:?}; begin the line with ttl, lasts, synchronous, without, expect or a time such as 8s"
                ));
            }
            at => self.steps.push(Step::new(millis(at)?, rest)?),
        }
        Ok(())
    }
}

impl Step {
    /// Parses a fault with an optional duration, such as `host dies a for 12s`.
    ///
    /// # Errors
    /// The text is empty, or the duration is invalid.
    pub fn new(at_ms: u64, text: &str) -> Result<Step, String> {
        let (what, for_ms) = match text.rsplit_once(" for ") {
            Some((what, duration)) => (what, millis(duration)?),
            None => (text, 0),
        };
        if what.is_empty() {
            return Err("expected a fault after the start time".into());
        }
        Ok(Step { at_ms, what: what.into(), for_ms })
    }

    /// The fault and its hosts, with the fault's current name even if the file uses an older one.
    pub fn fault(&self) -> String {
        with_current_name(&self.what)
    }

    /// The fault as written, with each role replaced by the letter that `host_of` returns for it.
    ///
    /// # Errors
    /// The error of `host_of` if no host has a role.
    pub fn resolved(
        &self,
        mut host_of: impl FnMut(&str) -> Result<String, String>,
    ) -> Result<String, String> {
        let words = self.what.split(' ').map(|word| {
            let (bare, comma) = word.strip_suffix(',').map_or((word, ""), |bare| (bare, ","));
            if ROLES.contains(&bare) { Ok(host_of(bare)? + comma) } else { Ok(word.into()) }
        });
        Ok(words.collect::<Result<Vec<String>, String>>()?.join(" "))
    }
}

fn expect(text: &str) -> Result<Expect, String> {
    Ok(match text {
        "the same primary" => Expect::SamePrimary,
        "another primary" => Expect::AnotherPrimary,
        "no loss" => Expect::NoLoss,
        "return by stream" => Expect::ReturnBy(RejoinMethod::Stream),
        "return by rewind" => Expect::ReturnBy(RejoinMethod::Rewind),
        "return by clone" => Expect::ReturnBy(RejoinMethod::Clone),
        _ => {
            return Err(format!(
                "unknown expectation {text:?}; use one of: the same primary, another primary, no loss, return by stream, \
                 return by rewind, return by clone"
            ));
        }
    })
}

/// Converts a time such as `8s` or `0.250s` to milliseconds.
fn millis(text: &str) -> Result<u64, String> {
    let invalid = || format!("{text:?} is not a time such as 8s or 0.250s");
    let seconds = text.strip_suffix('s').and_then(|number| number.parse::<f64>().ok()).ok_or_else(invalid)?;
    if (0.0..1e6).contains(&seconds) { Ok((seconds * 1e3).round() as u64) } else { Err(invalid()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "# Dies.\n# More.\nttl 3s\ncommits wait for 2\nwithout failsafe\nlasts 40s\n\n8.5s host dies primary for 12s\n9s switchover asked of \
                         standby, to other\nexpect return by rewind\nexpect no loss\n----\n  trace\n";

    #[test]
    fn parses_scenario() {
        let scenario = parse("dies", TEXT).unwrap();
        assert_eq!((scenario.title.as_str(), scenario.ttl_ms, scenario.lasts_ms), ("Dies.", 3_000, 40_000));
        assert_eq!((scenario.acks, scenario.failsafe), (2, false));
        assert!(parse("lives", "8s host dies a\n").unwrap().failsafe, "as by default in the product");
        let dies = Step { at_ms: 8_500, what: "host dies primary".into(), for_ms: 12_000 };
        assert_eq!(scenario.steps[0], dies);
        assert_eq!(scenario.steps[1].for_ms, 0);
        assert_eq!(scenario.expects, [Expect::ReturnBy(RejoinMethod::Rewind), Expect::NoLoss]);
        assert_eq!(scenario.trace, "  trace\n");
        assert!(Scenario::with_trace(TEXT, "new\n").ends_with("no loss\n----\nnew\n"));
    }

    #[test]
    fn accepts_files_from_other_editors() {
        let windows = format!("\u{feff}{}", TEXT.replace('\n', "\r\n"));
        assert_eq!(parse("x", &windows), parse("x", TEXT));
        assert!(Scenario::with_trace(&windows, "new\n").ends_with("no loss\r\n----\r\nnew\r\n"));
        assert_eq!(Scenario::with_trace("lasts 9s", "new\n"), "lasts 9s\n----\nnew\n");
    }

    #[test]
    fn older_names_equal_current_ones() {
        let old = parse("x", "commits wait for 1\n8s new copy asked if a rewind fails a\n9s paused for 2s\n")
            .unwrap();
        let new = "synchronous standbys 1\n8s reinit requested after a failed rewind a\n9s maintenance mode for 2s\n";
        let new = parse("x", new).unwrap();
        assert_eq!((old.acks, new.acks), (1, 1));
        for (old, new) in old.steps.iter().zip(&new.steps) {
            assert_eq!((old.fault(), new.fault()), (new.what.clone(), new.what.clone()));
        }
    }

    #[test]
    fn roles_become_letters() {
        let scenario = parse("dies", TEXT).unwrap();
        let letter = |role: &str| if role == "other" { Err("no host".into()) } else { Ok(role[..1].into()) };
        assert_eq!(scenario.steps[0].resolved(letter), Ok("host dies p".into()));
        assert_eq!(scenario.steps[1].resolved(letter), Err("no host".into()));
        let comma = scenario.steps[1].resolved(|role| Ok(role[..1].into()));
        assert_eq!(comma, Ok("switchover asked of s, to o".into()));
    }

    #[test]
    fn reports_invalid_line() {
        for (text, line) in [
            ("ttl 5\n", "line 1: \"5\" is not a time"),
            ("commits wait\n", "line 1: expected \"commits wait for N\""),
            ("synchronous standbys\n", "line 1: expected \"synchronous standbys N\""),
            ("without luck\n", "line 1: expected \"without failsafe\""),
            ("# x\nexpect luck\n", "line 2: unknown expectation \"luck\""),
            ("8s\n", "line 1: expected a fault"),
            ("-1s host dies a\n", "line 1: \"-1s\" is not a time"),
            ("31s host dies a\n", "\"host dies a\" starts after the end"),
        ] {
            let error = parse("x", text).unwrap_err();
            assert!(error.contains(line), "{error}");
        }
    }
}
