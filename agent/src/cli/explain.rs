//! `primacy explain`: why this host's member did something, or nothing, at some time. Its journal tells what it had learned by then, and
//! the core decides once more.

use super::{Code, ExplainArgs, Failure, print, settings};
use crate::host::directories;
use crate::instance::missing;
use crate::telemetry::journal::reader::{Moment, moment};
use jiff::{SignedDuration, Timestamp};
use primacy_core::instance::Instance;
use primacy_core::{Name, Node, Time};
use std::fmt::Write as _;
use std::fs;
use std::io::ErrorKind;

pub(super) fn run(args: &ExplainArgs) -> Result<(), Failure> {
    let settings = settings(&args.cluster)?;
    let not_done = |why: String| Failure(Code::NotDone, why);
    let data_dir =
        directories::resolve(&settings.postgres.data_dir).map_err(|error| not_done(error.to_string()))?;
    let run_dir = directories::run_dir_of(&data_dir);
    let read = |name: &str| match fs::read(run_dir.join(name)) {
        Ok(text) => Ok(String::from_utf8_lossy(&text).into_owned()),
        Err(none) if none.kind() == ErrorKind::NotFound => Ok(String::new()),
        Err(why) => Err(not_done(format!("{}: {why}", run_dir.join(name).display()))),
    };
    let (old, current) = (read("journal.old")?, read("journal.jsonl")?);
    let at = args.at.unwrap_or_else(Timestamp::now);
    let around = SignedDuration::from_secs(args.around.into());
    let moment = moment(&[("journal.old", &old), ("journal.jsonl", &current)], at, around);
    if !moment.covered {
        let place = run_dir.display();
        let why = format!("the journal of this host's agent, in {place}, has nothing of that time");
        return Err(not_done([vec![why], moment.notes].concat().join("; ")));
    }
    print(&explained(&moment, &settings.name, at, &settings.prefix))
}

fn explained(moment: &Moment, name: &Name, at: Timestamp, prefix: &str) -> String {
    let name = moment.state.as_ref().map_or(name, |(node, _)| &node.config().me);
    let mut text = format!("{name} at {at}\n");
    let mut line =
        |title: &str, what: String| writeln!(text, "{title:7}{what}").expect("writing to a string");
    if let Some((node, now)) = &moment.state {
        line("is", format!("{}; {}", node.role().label(), postgres(node.instance())));
        line("knows", leader(node, *now));
        line("why", why(node, *now, prefix));
    } else {
        line("note", "the member's state cannot be recomputed; only recorded events are shown".to_owned());
    }
    for note in &moment.notes {
        line("note", note.clone());
    }
    for (when, sentence) in &moment.events {
        let mark = if *when > at { " and then" } else { "" };
        line("told", format!("{when:.3}{mark}  {sentence}"));
    }
    text.trim_end().to_owned()
}

fn postgres(instance: &Instance) -> String {
    let data = instance.data().map(|data| format!(" at {}", data.position)).unwrap_or_default();
    let how = match instance {
        Instance::Unknown => "nobody knew how PostgreSQL was",
        Instance::Absent => "there was no data",
        Instance::Incomplete => "there was half a copy of the data",
        Instance::Foreign(_) => "the data weren't the agent's to touch",
        Instance::Stopped { .. } => "PostgreSQL was stopped",
        Instance::Standby { streaming: true, .. } => "PostgreSQL streamed",
        Instance::Standby { .. } => "PostgreSQL ran in recovery, and streamed from nobody",
        Instance::Primary { .. } => "PostgreSQL was writable",
    };
    format!("{how}{data}")
}

fn leader(node: &Node, now: Time) -> String {
    let Some(reign) = &node.view().reign else { return "nobody who ever led".to_owned() };
    let age = now.since(node.unchanged_since());
    let holder = &reign.holder;
    match &reign.released {
        Some(_) => {
            format!("that {holder} had led epoch {}, and had given the lease back {age} before", reign.epoch)
        }
        None => format!("that {holder} led epoch {}; its last sign of life was {age} old", reign.epoch),
    }
}

/// Why it led, stood, or did neither.
fn why(node: &Node, now: Time, prefix: &str) -> String {
    let holds =
        node.view().reign.as_ref().filter(|reign| reign.released.is_none() && now < node.lease_expiry(reign));
    if let Some(why) = node.needs_operator() {
        format!("needs an operator: {why}")
    } else if node.is_leader(now) {
        match node.lease_deadline() {
            Some(end) if !node.is_paused() => {
                format!("its lease gave it authority for {} more", end.since(now))
            }
            _ => "it led, in a pause".to_owned(),
        }
    } else if node.is_paused() {
        "there was a pause: nobody stands by itself".to_owned()
    } else if let Some(why) = missing::waits(node, now, prefix) {
        why
    } else if let Some(reign) = holds {
        format!(
            "the lease of {} held for {} more: nobody else may lead by then",
            reign.holder,
            node.lease_expiry(reign).since(now)
        )
    } else if let Some((right, from)) = node.eligibility() {
        format!(
            "could stand {right}, {}",
            if from > now { format!("in {}", from.since(now)) } else { "and did".to_owned() }
        )
    } else {
        "had no right to stand: it isn't one of those that have all they must have, or must not lead"
            .to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use primacy_core::instance::PersistentState;
    use primacy_core::store::View;
    use primacy_core::{Config, Effect, Incarnation, Input, Span};
    use serde_json::{Value, json};
    use std::sync::Arc;

    /// A member that begins at eight o'clock, finds a directory that isn't its own four seconds later, and is as it was at nine.
    fn journal() -> String {
        let config = Config::new("a".into(), Span::secs(5));
        let mut node = Node::new(Arc::new(config.clone()), Incarnation(1), PersistentState::default())
            .with_peer_queries(true);
        let start = json!({"boot": 1, "config": config, "saved": PersistentState::default()});
        let mut lines = vec![json!({"at": "2026-12-21T08:00:00.000000+00:00", "start": start})];
        let foreign = json!({"instance": {"foreign": "not_postgres"}, "saved": PersistentState::default()});
        let inputs = [
            (7_000_000, json!("wake")),
            (7_100_000, json!({"answered": [2, {"read": View::default()}]})),
            (11_000_000, json!({"performed": [1, {"failure": null, "found": foreign}]})),
        ];
        for (t, input) in inputs {
            lines.push(json!({"t": t, "input": input}));
            let input: Input = serde_json::from_value(input).expect("an input");
            let told = node.handle(Time(t), input).into_iter().filter_map(|effect| match effect {
                Effect::Tell(event) => Some(json!({"t": t, "event": event})),
                _ => None,
            });
            lines.extend(told);
        }
        lines.push(json!({"at": "2026-12-21T09:00:00.000000+00:00", "t": 3_607_000_000_u64, "node": node}));
        lines.iter().map(|line: &Value| format!("{line}\n")).collect()
    }

    fn said(journal: &str, at: &str) -> Option<String> {
        let at = at.parse().expect("a time");
        let moment = moment(&[("journal.jsonl", journal)], at, SignedDuration::from_secs(5));
        moment.covered.then(|| explained(&moment, &"a".into(), at, "/service/x/"))
    }

    #[test]
    fn what_a_member_knew_and_did_is_told_of_any_time_in_its_journal() {
        let journal = journal();
        assert_eq!(said(&journal, "2026-12-21T07:59:00Z"), None);
        let before = said(&journal, "2026-12-21T08:00:02Z").expect("a moment");
        assert!(before.contains("is     starting; nobody knew how PostgreSQL was"), "{before}");
        assert!(before.contains("told   2026-12-21T08:00:04.000Z and then  needs an operator"), "{before}");
        let after = said(&journal, "2026-12-21T08:00:20Z").expect("a moment");
        assert!(after.contains("why    needs an operator: the data directory holds"), "{after}");
        assert!(!after.contains("told"), "{after}");
        let (_, end) = journal.split_at(journal.rfind("{\"at\"").expect("the last line"));
        assert_eq!(said(end, "2026-12-21T08:30:00Z"), None);
        assert!(said(end, "2026-12-21T09:30:00Z").expect("a moment").contains("needs an operator"));
    }
}
