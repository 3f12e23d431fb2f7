//! Reconstructs a point in time from a journal, which another release may have written.
//!
//! Recorded events are always shown. The node's state is recomputed by the core, and is used only while the
//! core reproduces the recorded events.

use jiff::{SignedDuration, Timestamp};
use primacy_core::journal::{CORE_VERSION, Entry, Header};
use primacy_core::{Node, Output, Span, Time};
use primacy_os::format;
use serde_json::Value;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// Without the node's state, this many events from before the requested interval are shown in its place.
const EARLIER_EVENTS: usize = 8;

/// The journal's information about one point in time.
#[derive(Default)]
pub struct Moment {
    /// Whether the journal begins before the moment.
    pub covered: bool,
    /// The node after the last input before that time, and that time on the node's clock.
    pub state: Option<(Node, Time)>,
    /// The events around the moment.
    pub events: Vec<(Timestamp, String)>,
    /// Reasons why the information may be incomplete.
    pub notes: Vec<String>,
}

/// Reads journal files, given as name and content with the oldest first, up to `around` after `at`.
pub fn moment(files: &[(&str, &str)], at: Timestamp, around: SignedDuration) -> Moment {
    let mut moment = Moment::default();
    let mut parser = Parser::default();
    let mut clock = Clock::default();
    let mut replay = Replay::default();
    let mut now = Time(0);
    let mut core = CORE_VERSION;
    let lines = files.iter().flat_map(|(file, text)| text.lines().zip(1..).map(move |line| (file, line)));
    for (file, (text, number)) in lines {
        let Some(Parsed { line, unknown_event }) = parser.parse(text, file, number) else {
            continue;
        };
        let Some(when) = clock.calendar_time(&line) else { continue };
        if when.duration_since(at) > around {
            break;
        }
        let event = line.event.as_ref().map(ToString::to_string).or(unknown_event);
        moment.events.extend(event.map(|event| (when, event)));
        if when <= at {
            now = line.t + Span(u64::try_from(at.duration_since(when).as_micros()).unwrap_or_default());
            moment.covered = true;
            core = parser.core.unwrap_or(CORE_VERSION);
            replay.apply(line);
        }
    }
    moment.state = replay.node.map(|node| (node, now));
    let earlier = moment.events.iter().take_while(|(when, _)| at.duration_since(*when) > around).count();
    moment.events.drain(..earlier.saturating_sub(if moment.state.is_some() { 0 } else { EARLIER_EVENTS }));
    if core != CORE_VERSION {
        moment.notes.push(format!(
            "the journal was written by core version {core}, and this is version {CORE_VERSION}: events are shown as \
             recorded, but recomputed reasons can differ"
        ));
    }
    if let Some(first) = parser.first_error {
        moment.notes.push(format!("unreadable lines: {}; the first is {first}", parser.errors));
    }
    moment
}

/// The readable part of a journal line.
struct Parsed {
    line: Entry,
    /// The JSON of an event that this release does not know.
    unknown_event: Option<String>,
}

#[derive(Default)]
struct Parser {
    /// The core version in the last header.
    core: Option<u32>,
    newer: Option<format::Newer>,
    errors: usize,
    first_error: Option<String>,
}

impl Parser {
    /// Parses as much of a line as possible, and counts it if it is not completely readable.
    fn parse(&mut self, text: &str, file: &str, number: usize) -> Option<Parsed> {
        // A killed agent can leave half a line, to which the next agent appends its header.
        let text = text.find("{\"at\":").map_or(text, |start| &text[start..]);
        if let Ok(header) = serde_json::from_str::<Header>(text) {
            self.core = Some(header.core_version());
            self.newer = format::check(text.as_bytes()).err();
        }
        let error = match (self.newer, serde_json::from_str(text)) {
            (Some(newer), _) => newer.to_string(),
            (None, Ok(line)) => return Some(Parsed { line, unknown_event: None }),
            (None, Err(error)) => error.to_string(),
        };
        self.errors += 1;
        self.first_error.get_or_insert_with(|| format!("{file}:{number}: {error}"));
        let json: Value = serde_json::from_str(text).ok()?;
        let event = json.get("event").or(json.get("notice"));
        // A replay can continue past a snapshot or an event, but not past a missing input or configuration.
        let skippable = self.newer.is_none() && (json.get("node").is_some() || event.is_some());
        let line = Entry {
            t: Time(json["t"].as_u64().unwrap_or_default()),
            at: json["at"].as_str().map(String::from),
            dropped: (!skippable).then_some(1),
            ..Entry::default()
        };
        Some(Parsed { line, unknown_event: event.map(Value::to_string) })
    }
}

/// Converts the node's monotonic time to wall-clock time.
#[derive(Default)]
struct Clock {
    calendar: Option<Timestamp>,
    /// The node's time at `calendar`. A start line has none, so the next line supplies it.
    anchor: Option<Time>,
}

impl Clock {
    fn calendar_time(&mut self, line: &Entry) -> Option<Timestamp> {
        if let Some(calendar) = line.at.as_ref().and_then(|at| at.parse().ok()) {
            *self = Clock { calendar: Some(calendar), anchor: Some(line.t).filter(|t| *t != Time(0)) };
            return self.calendar;
        }
        let elapsed = line.t.0.checked_sub(self.anchor.get_or_insert(line.t).0)?;
        self.calendar?.checked_add(SignedDuration::from_micros(elapsed.try_into().ok()?)).ok()
    }
}

#[derive(Default)]
struct Replay {
    node: Option<Node>,
    /// The outputs of the last input; `None` if the replay began after it.
    outputs: Option<Vec<Output>>,
}

impl Replay {
    fn apply(&mut self, line: Entry) {
        if let Some(node) = line.start.or(line.snapshot) {
            *self = Replay { node: Some(*node), outputs: None };
        }
        if let Some(node) = &mut self.node
            && !line.inputs.is_empty()
        {
            // The inputs of another core version can contradict this core's decisions, and then fail its assertions.
            let step_all = || line.inputs.into_iter().flat_map(|input| node.step(line.t, input)).collect();
            match catch_unwind(AssertUnwindSafe(step_all)) {
                Ok(outputs) => self.outputs = Some(outputs),
                Err(_) => return *self = Replay::default(),
            }
        }
        let diverged = line
            .event
            .zip(self.outputs.as_ref())
            .is_some_and(|(recorded, outputs)| !outputs.contains(&Output::Event(recorded)));
        if diverged || line.dropped.is_some() {
            *self = Replay::default();
        }
    }
}
