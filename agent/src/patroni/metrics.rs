//! `GET /metrics` in the Prometheus text format. Patroni's metrics keep their names, so that existing
//! dashboards and alerts continue to work.

use super::status::{VERSION, state, status};
use crate::config::Settings;
use crate::status::StatusSnapshot;
use crate::status::etcd::EtcdReport;
use crate::status::pgbouncer::Reports;
use primacy_core::{Status, Time};
use serde_json::Value;
use std::fmt::{Display, Write};

/// The values of `state`, indexed by their number in `patroni_postgres_state`.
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

/// Metrics taken from the status document: name, type, help text and JSON pointer. A missing field counts as 0.
const FROM_DOCUMENT: &[(&str, &str, &str, &str)] = &[
    ("patroni_xlog_location", "counter", "Current WAL position of the primary, in bytes", "/xlog/location"),
    (
        "patroni_xlog_received_location",
        "counter",
        "Received WAL position of a standby, in bytes",
        "/xlog/received_location",
    ),
    (
        "patroni_xlog_replayed_location",
        "counter",
        "Replayed WAL position of a standby, in bytes",
        "/xlog/replayed_location",
    ),
    ("patroni_xlog_paused", "gauge", "1 if WAL replay is paused", "/xlog/paused"),
    ("patroni_sync_standby", "gauge", "1 if this member is a synchronous standby", "/sync_standby"),
    ("patroni_quorum_standby", "gauge", "1 if this member is a quorum standby", "/quorum_standby"),
    ("patroni_postgres_server_version", "gauge", "PostgreSQL version, such as 150018", "/server_version"),
    ("patroni_postgres_timeline", "gauge", "Current timeline of PostgreSQL", "/timeline"),
    ("patroni_cluster_unlocked", "gauge", "1 if no member holds the leader lease", "/cluster_unlocked"),
    ("patroni_pending_restart", "gauge", "1 if a changed parameter needs a restart", "/pending_restart"),
    (
        "patroni_failsafe_mode_is_active",
        "gauge",
        "1 if etcd is unreachable and this member stays primary in failsafe mode",
        "/failsafe_mode_is_active",
    ),
    (
        "patroni_is_paused",
        "gauge",
        "1 if maintenance mode is on and automatic failover is disabled",
        "/pause",
    ),
    (
        "patroni_dcs_last_seen",
        "gauge",
        "Time of the last response from etcd, in Unix seconds",
        "/dcs_last_seen",
    ),
];

/// Renders all metrics. `last_contact` is the time of the last response from etcd, in Unix seconds.
pub fn metrics(snapshot: &StatusSnapshot, settings: &Settings, last_contact: u64, now: Time) -> String {
    let (node, status) = (snapshot.status(now), status(snapshot, settings, last_contact, now));
    let state = state(snapshot, node.as_ref());
    let mut page = Page::new(settings);
    let gauge = "gauge";
    page.put("patroni_version", gauge, "Version of Patroni whose interface the agent provides", version());
    page.flag("patroni_postgres_running", "1 if PostgreSQL is running", state == "running");
    page.flag("patroni_primary", "1 if this member is the primary", status["role"] == "primary");
    page.flag("patroni_replica", "1 if this member is a standby", status["role"] == "replica");
    let wal = &status["replication_state"];
    page.flag("patroni_postgres_streaming", "1 if this standby is streaming WAL", wal == "streaming");
    let archive = "1 if this standby is restoring WAL from the archive";
    page.flag("patroni_postgres_in_archive_recovery", archive, wal == "in archive recovery");
    let number = STATES.iter().position(|name| *name == state);
    let number = number.map_or_else(|| "-1".to_owned(), |index| index.to_string());
    page.put("patroni_postgres_state", gauge, &format!("-1 unknown, {}", numbered(&STATES)), number);
    for (name, kind, help, pointer) in FROM_DOCUMENT {
        page.put(name, kind, help, as_number(status.pointer(pointer)));
    }
    let details = &snapshot.details;
    let seconds = |moment: &Option<primacy_postgres::Timestamp>| {
        let since = moment.as_ref().map_or(0, |moment| moment.microseconds);
        format!("{}.{:06}", since / 1_000_000, since % 1_000_000)
    };
    page.put(
        "patroni_postmaster_start_time",
        gauge,
        "Start time of PostgreSQL, in Unix seconds",
        seconds(&details.postmaster_start_time),
    );
    page.put(
        "patroni_xlog_replayed_timestamp",
        gauge,
        "Commit time of the last replayed transaction, in Unix seconds",
        seconds(&details.replayed_timestamp),
    );
    page.put(
        "patroni_failover_priority",
        gauge,
        "Failover priority of this member; 0 if it is never promoted",
        settings.core.priority,
    );
    page.flag("patroni_failsafe_mode_enabled", "1 if failsafe_mode is on", settings.core.failsafe);
    let electable = node.as_ref().is_some_and(|node| node.is_electable);
    page.flag("patroni_failsafe_member", "1 if this member's grant counts in failsafe mode", electable);
    page.flag(
        "patroni_standby_leader",
        "1 on the leader of a standby cluster",
        status["role"] == "standby_leader",
    );
    primacy_metrics(&mut page, snapshot, node.as_ref(), &status);
    disk(&mut page, &snapshot.disk);
    standing_errors(&mut page, now);
    if let Some(status) = &snapshot.archive {
        archiving(&mut page, status);
    }
    snapshot.etcd.iter().for_each(|report| managed_etcd(&mut page, report));
    page.text
}

/// Renders the metrics of a node that runs only etcd.
pub fn witness_metrics(report: &EtcdReport, settings: &Settings) -> String {
    let mut page = Page::new(settings);
    managed_etcd(&mut page, report);
    standing_errors(&mut page, crate::host::clock::now());
    page.text
}

/// Renders the metrics of the PgBouncer instances; nothing if there are none.
pub fn pgbouncer_metrics(reports: &Reports, settings: &Settings) -> String {
    let mut page = Page::new(settings);
    for (name, help, value) in reports.metrics() {
        page.put(name, "gauge", help, value);
    }
    page.text
}

fn standing_errors(page: &mut Page, now: Time) {
    let help = "Errors in the agent's log that still apply; see primacy doctor";
    page.put("primacy_standing_errors", "gauge", help, crate::telemetry::standing::errors(now).len());
}

fn disk(page: &mut Page, status: &crate::status::disk::DiskStatus) {
    page.flag(
        "primacy_disk_full",
        "1 if a full volume keeps PostgreSQL from writing",
        status.problem().is_some(),
    );
    if let Some((headroom, capacity)) = status.space {
        page.put(
            "primacy_disk_headroom_bytes",
            "gauge",
            "Space left until the first volume counts as full",
            headroom,
        );
        page.put("primacy_disk_capacity_bytes", "gauge", "Size of that volume", capacity);
    }
}

fn managed_etcd(page: &mut Page, report: &EtcdReport) {
    for (name, kind, help, value) in report.metrics() {
        page.put(&name, kind, help, value);
    }
}

fn archiving(page: &mut Page, status: &crate::status::archive::ArchiveStatus) {
    for (name, kind, help, value) in [
        ("pending_files", "gauge", "Local WAL files not known to be archived", status.pending_files),
        ("pending_bytes", "gauge", "Size of the pending WAL segments", status.pending_bytes),
        ("lag_seconds", "gauge", "Age of the oldest pending WAL file", status.lag_seconds()),
        ("failures_total", "counter", "Failed attempts to archive a file", status.failures),
        ("error", "gauge", "1 if archiving needs attention; see GET /patroni", status.error.is_some().into()),
    ] {
        page.put(&format!("primacy_archive_{name}"), kind, help, value);
    }
}

/// Adds the metrics that Patroni does not have.
fn primacy_metrics(page: &mut Page, snapshot: &StatusSnapshot, node: Option<&Status>, document: &Value) {
    if let Some(lag) = node.and_then(|node| node.lag_bytes) {
        page.put(
            "primacy_lag_bytes",
            "gauge",
            "Bytes of WAL behind the primary; absent without a current heartbeat",
            lag,
        );
    }
    let needs_operator = snapshot.needs_operator().is_some();
    page.flag(
        "primacy_needs_operator",
        "1 if this member needs manual intervention; see its log",
        needs_operator,
    );
    let help = "1 if this member is blocked until other members return or disk space is freed; see waits in GET /patroni";
    page.flag("primacy_waits", help, !document["waits"].is_null());
    let help = "1 if fencing is degraded; see guard in GET /patroni";
    page.flag("primacy_guard_weak", help, snapshot.details.guard_weak.is_some());
    let help = "Places where a synchronous_commit setting bypasses synchronous replication";
    page.put("primacy_opted_out", "gauge", help, snapshot.opted_out.len());
    if let Some(checksums) = snapshot.checksums.as_ref().filter(|checksums| checksums.enabled) {
        let help = "Data pages that failed their checksum since PostgreSQL's statistics were reset";
        page.put("primacy_checksum_failures_total", "counter", help, checksums.failures);
    }
    let help = "Members whose failsafe grants keep this member primary while etcd is unreachable";
    page.put("primacy_promises", "gauge", help, node.map_or(0, |node| node.failsafe_grantors.len()));
    if let Some(node) = node {
        page.labelled("primacy_role", "Current role of the agent's state machine", "role", node.role);
    }
    page.labelled("primacy_build_info", "Version of the agent", "version", env!("CARGO_PKG_VERSION"));
}

/// Patroni's numeric form of a version, with two digits per component: 4.1.2 becomes 040102.
fn version() -> String {
    VERSION.split('.').map(|part| format!("{part:0>2}")).collect()
}

/// Formats a legend such as `0 stopped, 1 running`.
fn numbered(words: &[&str]) -> String {
    let numbered = words.iter().enumerate().map(|(at, word)| format!("{at} {word}"));
    numbered.collect::<Vec<_>>().join(", ")
}

/// Formats a field of the status document as a number. It avoids floats, which cannot hold every WAL
/// position.
fn as_number(value: Option<&Value>) -> String {
    match value {
        Some(Value::Number(number)) => number.to_string(),
        Some(Value::Bool(true)) => "1".to_owned(),
        Some(_) | None => "0".to_owned(),
    }
}

struct Page {
    /// The labels that every metric has.
    labels: String,
    text: String,
}

impl Page {
    fn new(settings: &Settings) -> Page {
        let labels = format!("scope=\"{}\",name=\"{}\"", escaped(&settings.scope), settings.name);
        Page { labels, text: String::new() }
    }

    fn put(&mut self, name: &str, kind: &str, help: &str, value: impl Display) {
        self.write(name, kind, help, "", value);
    }

    fn flag(&mut self, name: &str, help: &str, on: bool) {
        self.put(name, "gauge", help, u8::from(on));
    }

    /// Adds a gauge of constant value 1 whose information is in an extra label.
    fn labelled(&mut self, name: &str, help: &str, label: &str, word: &str) {
        self.write(name, "gauge", help, &format!(",{label}=\"{word}\""), 1);
    }

    fn write(&mut self, name: &str, kind: &str, help: &str, more: &str, value: impl Display) {
        let labels = &self.labels;
        let lines =
            format_args!("# HELP {name} {help}\n# TYPE {name} {kind}\n{name}{{{labels}{more}}} {value}\n");
        // Writing to a `String` cannot fail.
        let _ = self.text.write_fmt(lines);
    }
}

/// Escapes the value of a label.
pub fn escaped(text: &str) -> String {
    text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::Details;
    use primacy_postgres::Timestamp;
    use std::collections::BTreeMap;

    /// Parses a page into labels and value by metric name, and checks that it is valid for Prometheus.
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
        let file = "{scope: x, name: a, restapi: {listen: '127.0.0.1:8008'}, etcd3: {host: 127.0.0.1}, \
                    postgresql: {listen: '127.0.0.1:5432', data_dir: /data}}";
        Settings { scope: scope.to_owned(), ..Settings::parse(file).expect("a valid file") }
    }

    #[test]
    fn exports_patroni_metrics() {
        let moment = Timestamp { text: String::new(), microseconds: 1_766_092_942_000_042 };
        let details = Details { postmaster_start_time: Some(moment), ..Details::default() };
        let snapshot = StatusSnapshot {
            details,
            activity: Some("starting"),
            pending_restart: Some(serde_json::json!({"a": {}})),
            ..StatusSnapshot::default()
        };
        let page = metrics(&snapshot, &settings("x"), 17, Time(1));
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
        assert_eq!(value("primacy_lag_bytes"), None, "there is no leader");
    }

    #[test]
    fn labels_are_quoted() {
        let page = metrics(&StatusSnapshot::default(), &settings("a\"b\\"), 0, Time(1));
        let (labels, _) = values(&page)["patroni_primary"];
        assert_eq!(labels, r#"scope="a\"b\\",name="a""#);
    }

    #[test]
    fn positions_are_exact() {
        assert_eq!(as_number(Some(&serde_json::json!(9_007_199_254_740_993_u64))), "9007199254740993");
        assert_eq!(
            (as_number(Some(&serde_json::json!(true))), as_number(None)),
            ("1".to_owned(), "0".to_owned())
        );
    }
}
