//! `GET /metrics`, for Prometheus: Patroni's metrics under their names, so that its dashboards and alerts go on, and some
//! of our own.

use super::{VERSION, state, status};
use crate::config::Settings;
use crate::status::StatusSnapshot;
use primacy_core::store::QuorumRecord;
use primacy_core::{Node, Time};
use serde_json::Value;
use std::fmt::{Display, Write};

/// The words for `state`, in the order of their numbers.
const STATES: [&str; 15] = [
    "initializing new cluster",
    "initdb failed",
    "running custom bootstrap script",
    "custom bootstrap failed",
    "creating replica",
    "running",
    "starting",
    "starting after custom bootstrap",
    "start failed",
    "restarting",
    "restart failed",
    "stopping",
    "stopped",
    "stop failed",
    "crashed",
];

/// Name, kind, and meaning of what stands in the status document, and where. What isn't there is 0.
const OF_STATUS: &[(&str, &str, &str, &str)] = &[
    ("patroni_xlog_location", "counter", "Where the primary's WAL ends", "/xlog/location"),
    ("patroni_xlog_received_location", "counter", "Where received WAL ends", "/xlog/received_location"),
    ("patroni_xlog_replayed_location", "counter", "Where replayed WAL ends", "/xlog/replayed_location"),
    ("patroni_xlog_paused", "gauge", "1 if replay is paused", "/xlog/paused"),
    ("patroni_sync_standby", "gauge", "1 if it has each commit that was acknowledged", "/sync_standby"),
    ("patroni_quorum_standby", "gauge", "1 if some of its kind have each commit", "/quorum_standby"),
    ("patroni_postgres_server_version", "gauge", "PostgreSQL's version, as 150018", "/server_version"),
    ("patroni_postgres_timeline", "gauge", "The timeline of its WAL", "/timeline"),
    ("patroni_cluster_unlocked", "gauge", "1 if nobody has the lease", "/cluster_unlocked"),
    ("patroni_pending_restart", "gauge", "1 if a setting waits for a restart", "/pending_restart"),
    (
        "patroni_failsafe_mode_is_active",
        "gauge",
        "1 if this primary doesn't reach the store, and lives on promises of the others",
        "/failsafe_mode_is_active",
    ),
    ("patroni_is_paused", "gauge", "1 if people want the agents to keep their hands off", "/pause"),
    ("patroni_dcs_last_seen", "gauge", "When the store last answered", "/dcs_last_seen"),
];

/// What Patroni has and this agent doesn't: always 0, so that queries over them find something.
const NEVER: &[(&str, &str)] = &[("patroni_standby_leader", "1 on the leader of a standby cluster")];

/// The page. `answered` is when the store last did, in seconds since 1970.
pub fn metrics(seen: &StatusSnapshot, settings: &Settings, answered: u64, now: Time) -> String {
    let status = status(seen, settings, answered, now);
    let mut page = Page::new(settings);
    let gauge = "gauge";
    page.put("patroni_version", gauge, "The version of Patroni whose interface this is", version());
    page.flag("patroni_postgres_running", "1 if PostgreSQL runs", state(seen) == "running");
    page.flag("patroni_primary", "1 if it is the primary", status["role"] == "primary");
    page.flag("patroni_replica", "1 if it is a standby", status["role"] == "replica");
    let wal = &status["replication_state"];
    page.flag("patroni_postgres_streaming", "1 if a standby streams", wal == "streaming");
    let archive = "1 if a standby gets its WAL from the archive";
    page.flag("patroni_postgres_in_archive_recovery", archive, wal == "in archive recovery");
    let number = STATES.iter().position(|word| *word == state(seen));
    let number = number.map_or_else(|| "-1".to_owned(), |at| at.to_string());
    page.put("patroni_postgres_state", gauge, &format!("-1 unknown, {}", numbered(&STATES)), number);
    for (name, kind, meaning, place) in OF_STATUS {
        page.put(name, kind, meaning, plain(status.pointer(place)));
    }
    let details = &seen.details;
    let seconds = |moment: &Option<primacy_postgres::Moment>| {
        let since = moment.as_ref().map_or(0, |moment| moment.microseconds);
        format!("{}.{:06}", since / 1_000_000, since % 1_000_000)
    };
    page.put(
        "patroni_postmaster_start_time",
        gauge,
        "When PostgreSQL started, in seconds since 1970",
        seconds(&details.postmaster_start_time),
    );
    page.put(
        "patroni_xlog_replayed_timestamp",
        gauge,
        "When the last transaction that was replayed had been committed, in seconds since 1970",
        seconds(&details.replayed_timestamp),
    );
    page.put(
        "patroni_failover_priority",
        gauge,
        "The member's priority, 0 if it never leads",
        settings.core.priority,
    );
    page.flag("patroni_failsafe_mode_enabled", "1 if a primary may live on promises", settings.core.failsafe);
    let counts = seen.node.as_ref().is_some_and(may_stand);
    page.flag("patroni_failsafe_member", "1 if this member's promise counts for that", counts);
    for (name, meaning) in NEVER {
        page.flag(name, meaning, false);
    }
    own(&mut page, seen, &status, now);
    if let Some(status) = &seen.archive {
        archiving(&mut page, status);
    }
    page.text
}

fn archiving(page: &mut Page, status: &crate::status::archive::ArchiveStatus) {
    for (name, kind, meaning, value) in [
        ("pending_files", "gauge", "Local WAL files not known to be archived", status.pending_files),
        ("pending_bytes", "gauge", "Size of the pending WAL segments", status.pending_bytes),
        ("lag_seconds", "gauge", "Age of the oldest pending WAL file", status.lag_seconds()),
        ("failures_total", "counter", "Failed attempts to archive a file", status.failures),
        ("error", "gauge", "1 if archiving needs attention; see GET /patroni", status.error.is_some().into()),
    ] {
        page.put(&format!("primacy_archive_{name}"), kind, meaning, value);
    }
}

/// Whether this member may be elected, and so has to promise not to stand.
fn may_stand(node: &Node) -> bool {
    let me = &node.config().me;
    let listed = |rule: &QuorumRecord| rule.quorum.members.contains_key(me) || rule.leader == *me;
    node.view().rule.as_ref().is_some_and(|rule| listed(rule))
}

/// What only this agent knows.
fn own(page: &mut Page, seen: &StatusSnapshot, status: &Value, now: Time) {
    let node = seen.node.as_ref();
    if let Some(lag) = node.and_then(|node| super::lag(node, now)) {
        page.put("primacy_lag_bytes", "gauge", "Bytes of WAL behind the primary, while one is heard of", lag);
    }
    let frozen = node.and_then(Node::needs_operator).is_some();
    page.flag("primacy_needs_operator", "1 if the agent waits for a person: its log says for what", frozen);
    let waits = !status["waits"].is_null();
    page.flag(
        "primacy_waits",
        "1 if it waits for somebody who may never come: GET /patroni says for whom",
        waits,
    );
    page.flag(
        "primacy_guard_weak",
        "1 if the guard's hold on PostgreSQL is incomplete",
        seen.details.guard_weak.is_some(),
    );
    page.put(
        "primacy_opted_out",
        "gauge",
        "Roles and databases whose commits do not wait for standbys, though the mode says so",
        seen.opted_out.len(),
    );
    let promised =
        "Members that have promised not to stand against this primary, which doesn't reach the store";
    page.put(
        "primacy_promises",
        "gauge",
        promised,
        node.map_or(0, |node| node.failsafe_grantors(now).count()),
    );
    if let Some(node) = node {
        page.labelled("primacy_role", "What the agent is at", "role", node.role().label());
    }
    page.labelled("primacy_build_info", "The agent's version", "version", env!("CARGO_PKG_VERSION"));
}

/// 4.1.2 is 040102.
fn version() -> String {
    VERSION.split('.').map(|part| format!("{part:0>2}")).collect()
}

/// `0 stopped, 1 running`.
fn numbered(words: &[&str]) -> String {
    let numbered = words.iter().enumerate().map(|(at, word)| format!("{at} {word}"));
    numbered.collect::<Vec<_>>().join(", ")
}

/// A field of the status document as a number. Ends of WAL don't fit into a float.
fn plain(value: Option<&Value>) -> String {
    match value {
        Some(Value::Number(number)) => number.to_string(),
        Some(Value::Bool(true)) => "1".to_owned(),
        Some(_) | None => "0".to_owned(),
    }
}

struct Page {
    /// Those of each metric.
    labels: String,
    text: String,
}

impl Page {
    fn new(settings: &Settings) -> Page {
        let labels = format!("scope=\"{}\",name=\"{}\"", escaped(&settings.scope), settings.name);
        Page { labels, text: String::new() }
    }

    fn put(&mut self, name: &str, kind: &str, meaning: &str, value: impl Display) {
        self.write(name, kind, meaning, "", value);
    }

    fn flag(&mut self, name: &str, meaning: &str, on: bool) {
        self.put(name, "gauge", meaning, u8::from(on));
    }

    /// One that says something by its label.
    fn labelled(&mut self, name: &str, meaning: &str, label: &str, word: &str) {
        self.write(name, "gauge", meaning, &format!(",{label}=\"{word}\""), 1);
    }

    fn write(&mut self, name: &str, kind: &str, meaning: &str, more: &str, value: impl Display) {
        let labels = &self.labels;
        let lines =
            format_args!("# HELP {name} {meaning}\n# TYPE {name} {kind}\n{name}{{{labels}{more}}} {value}\n");
        // A text takes whatever is written to it.
        let _ = self.text.write_fmt(lines);
    }
}

fn escaped(text: &str) -> String {
    text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::Details;
    use primacy_postgres::Moment;
    use std::collections::BTreeMap;

    /// By name; each line has to be one that a scraper takes.
    fn values(page: &str) -> BTreeMap<&str, (&str, &str)> {
        let mut values = BTreeMap::new();
        for line in page.lines().filter(|line| !line.starts_with('#')) {
            let (name, rest) = line.split_once('{').expect("a name");
            let (labels, value) = rest.rsplit_once("} ").expect("labels and a value");
            assert!(value.parse::<f64>().is_ok(), "{line}");
            for comment in ["HELP", "TYPE"] {
                assert_eq!(page.matches(&format!("# {comment} {name} ")).count(), 1, "{name}");
            }
            assert!(values.insert(name, (labels, value)).is_none(), "{name} is there twice");
        }
        values
    }

    fn settings(scope: &str) -> Settings {
        Settings { scope: scope.to_owned(), ..crate::api::tests::api("").settings.as_ref().clone() }
    }

    #[test]
    fn dashboards_find_what_they_ask_patroni_for() {
        let moment = Moment { text: String::new(), microseconds: 1_766_092_942_000_042 };
        let details = Details { postmaster_start_time: Some(moment), ..Details::default() };
        let seen = StatusSnapshot {
            details,
            activity: Some("starting"),
            pending_restart: Some(serde_json::json!({"a": {}})),
            ..StatusSnapshot::default()
        };
        let page = metrics(&seen, &settings("x"), 17, Time(1));
        let values = values(&page);
        let value = |name: &str| values.get(name).map(|(_, value)| *value);
        for (name, expected) in [
            ("patroni_version", "040100"),
            ("patroni_postgres_state", "6"),
            ("patroni_postmaster_start_time", "1766092942.000042"),
            ("patroni_xlog_replayed_timestamp", "0.000000"),
            ("patroni_pending_restart", "1"),
            ("patroni_dcs_last_seen", "17"),
            ("patroni_failover_priority", "1"),
            ("patroni_primary", "0"),
            ("patroni_is_paused", "0"),
            ("primacy_build_info", "1"),
        ] {
            assert_eq!(value(name), Some(expected), "{name}");
        }
        assert_eq!(value("primacy_lag_bytes"), None, "behind nobody");
    }

    #[test]
    fn labels_are_quoted() {
        let page = metrics(&StatusSnapshot::default(), &settings("a\"b\\"), 0, Time(1));
        let (labels, _) = values(&page)["patroni_primary"];
        assert_eq!(labels, r#"scope="a\"b\\",name="a""#);
    }

    #[test]
    fn positions_are_exact() {
        assert_eq!(plain(Some(&serde_json::json!(9_007_199_254_740_993_u64))), "9007199254740993");
        assert_eq!((plain(Some(&serde_json::json!(true))), plain(None)), ("1".to_owned(), "0".to_owned()));
    }
}
