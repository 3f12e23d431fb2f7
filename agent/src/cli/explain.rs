//! `primacy explain`: replays this host's journal through the core, to show the member's state and reasoning at a given
//! time.

use super::args::ExplainArgs;
use super::cluster::settings;
use super::failure::Failure;
use super::terminal::{print, printable};
use jiff::{SignedDuration, Timestamp};
use primacy_core::instance::Instance;
use primacy_core::{Name, Node, Time};
use primacy_member::journal::WRITE_DELAY;
use primacy_member::journal::reader::{Moment, moment};
use primacy_member::settings::STORE;
use primacy_member::status::wait_reason::wait_reason;
use std::fmt::Write as _;
use std::fs;
use std::io::ErrorKind;

pub(super) fn run(args: &ExplainArgs) -> Result<(), Failure> {
    let settings = settings(&args.cluster)?;
    let run_dir = settings.postgres.run_dir();
    let read = |name: &str| match fs::read(run_dir.join(name)) {
        Ok(text) => Ok(String::from_utf8_lossy(&text).into_owned()),
        Err(none) if none.kind() == ErrorKind::NotFound => Ok(String::new()),
        Err(why) => Err(Failure::not_done(format!("could not read {}: {why}", run_dir.join(name).display()))),
    };
    let at = args.at.unwrap_or_else(Timestamp::now);
    if Timestamp::now().duration_since(at).unsigned_abs() < WRITE_DELAY {
        // A running agent may not have written the inputs up to that time yet.
        std::thread::sleep(WRITE_DELAY + WRITE_DELAY / 10);
    }
    let old = read("journal.old")?;
    let current = read("journal.jsonl")?;
    let around = SignedDuration::from_secs(args.around.into());
    let moment = moment(&[("journal.old", &old), ("journal.jsonl", &current)], at, around);
    if !moment.covered {
        let dir = run_dir.display();
        let why = format!(
            "the journal in {dir} does not cover {at:.0}; run this on the member's host, with a recent time"
        );
        return Err(Failure::not_done([vec![why], moment.notes].concat().join("; ")));
    }
    print(&explained(&moment, &settings.name, at, &settings.prefix))
}

fn explained(moment: &Moment, name: &Name, at: Timestamp, prefix: &str) -> String {
    let name = moment.state.as_ref().map_or(name, |(node, _)| &node.config().me);
    let mut text = format!("{name} at {at}\n");
    let mut line = |title: &str, value: &str| {
        writeln!(text, "{title:12}{}", printable(value)).expect("writing to a string")
    };
    if let Some((node, now)) = &moment.state {
        line("Role:", node.role().label());
        line("PostgreSQL:", &postgres(node.instance()));
        line("Leader:", &leader(node, *now));
        line("Reason:", &reason(node, *now, prefix));
        if node.status(*now).is_config_pending {
            let awaited = if node.is_paused() { "the end of maintenance mode" } else { "the next heartbeat" };
            line("Note:", &format!("changed lease timings were waiting for {awaited} to take effect"));
        }
    } else {
        line("Note:", "the member's state cannot be recomputed; only recorded events are shown");
    }
    for note in &moment.notes {
        line("Note:", note);
    }
    for (when, message) in &moment.events {
        line(if *when > at { "Later:" } else { "Earlier:" }, &format!("{when:.3}  {message}"));
    }
    text.trim_end().to_owned()
}

fn postgres(instance: &Instance) -> String {
    let position = instance.data().map(|data| format!("; WAL ends at {}", data.position)).unwrap_or_default();
    let state = match instance {
        Instance::Unknown => "state unknown",
        Instance::Absent => "no data directory",
        Instance::Incomplete => "incomplete data directory",
        Instance::Foreign(_) => "the data directory is not managed by this agent",
        Instance::Stopped { .. } => "stopped",
        Instance::Standby { streaming: true, .. } => "standby, streaming",
        Instance::Standby { .. } => "standby, not streaming",
        Instance::Primary { .. } => "primary, writable",
    };
    format!("{state}{position}")
}

/// The leader according to this member's view of the store.
fn leader(node: &Node, now: Time) -> String {
    let Some(lease) = &node.view().lease else { return "none recorded in the store".to_owned() };
    let leader = &lease.holder;
    let epoch = lease.epoch;
    let age = now.since(node.unchanged_since());
    match &lease.released {
        Some(_) => format!("none; {leader} released the lease of epoch {epoch} {age} earlier"),
        None => format!("{leader} in epoch {epoch}; last heartbeat seen {age} earlier"),
    }
}

/// Explains why the member was the leader, a candidate, or neither.
fn reason(node: &Node, now: Time, prefix: &str) -> String {
    let valid_lease =
        node.view().lease.as_ref().filter(|lease| lease.released.is_none() && now < node.lease_expiry(lease));
    if let Some(why) = node.needs_operator() {
        format!("needs an operator: {}", STORE.name_in(&why.to_string()))
    } else if node.is_leader(now) {
        match node.lease_deadline() {
            Some(end) if !node.is_paused() => {
                format!("this member held the lease, valid for another {}", end.since(now))
            }
            _ => "this member was the leader in maintenance mode".to_owned(),
        }
    } else if node.is_paused() {
        "maintenance mode was on, so automatic failover was disabled".to_owned()
    } else if let Some(why) = wait_reason(node, now, prefix) {
        why
    } else if let Some(lease) = valid_lease {
        let left = node.lease_expiry(lease).since(now);
        format!("no failover was due: the lease of {} was valid for another {left}", lease.holder)
    } else if let Some((eligibility, from)) = node.eligibility() {
        let wait =
            if from > now { format!(", after waiting another {}", from.since(now)) } else { String::new() };
        format!("this member was eligible for promotion {eligibility}{wait}")
    } else {
        "this member was not eligible for promotion: it may lack required WAL, or is excluded from failover"
            .to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use primacy_core::instance::PersistentState;
    use primacy_core::store::View;
    use primacy_core::{Config, Incarnation, Input, Output, Span};
    use serde_json::{Value, json};
    use std::sync::Arc;

    /// The journal of a member that starts at 08:00, finds a foreign data directory 4 s later, and writes a
    /// snapshot at 09:00.
    fn journal() -> String {
        let config = Config::new("a".into(), Span::secs(5));
        let mut node = Node::new(Arc::new(config.clone()), Incarnation(1), PersistentState::default(), None);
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
            let result = node.step(Time(t), input).into_iter().filter_map(|effect| match effect {
                Output::Event(event) => Some(json!({"t": t, "event": event})),
                _ => None,
            });
            lines.extend(result);
        }
        lines.push(json!({"at": "2026-12-21T09:00:00.000000+00:00", "t": 3_607_000_000_u64, "node": node}));
        lines.iter().map(|line: &Value| format!("{line}\n")).collect()
    }

    fn explain_at(journal: &str, at: &str) -> Option<String> {
        let at = at.parse().expect("a time");
        let moment = moment(&[("journal.jsonl", journal)], at, SignedDuration::from_secs(5));
        moment.covered.then(|| explained(&moment, &"a".into(), at, "/service/x/"))
    }

    #[test]
    fn explains_any_time_in_journal() {
        let journal = journal();
        assert_eq!(explain_at(&journal, "2026-12-21T07:59:00Z"), None);
        let before = explain_at(&journal, "2026-12-21T08:00:02Z").expect("a moment");
        assert!(before.contains("Role:       starting\nPostgreSQL: state unknown"), "{before}");
        assert!(before.contains("Later:      2026-12-21T08:00:04.000Z  needs an operator"), "{before}");
        let after = explain_at(&journal, "2026-12-21T08:00:20Z").expect("a moment");
        assert!(after.contains("Reason:     needs an operator: the data directory"), "{after}");
        assert!(!after.contains("Earlier:") && !after.contains("Later:"), "{after}");
        let (_, end) = journal.split_at(journal.rfind("{\"at\"").expect("the last line"));
        assert_eq!(explain_at(end, "2026-12-21T08:30:00Z"), None);
        assert!(explain_at(end, "2026-12-21T09:30:00Z").expect("a moment").contains("needs an operator"));
    }
}
