//! `GET /metrics` in the Prometheus text format. Patroni's metrics keep their names, so that existing
//! dashboards and alerts continue to work.

use crate::patroni::status::{VERSION, state, status};
use primacy_core::{Status, Time};
use primacy_features::managed_etcd::report::EtcdReport;
use primacy_member::metrics::Page;
use primacy_member::settings::Settings;
use primacy_member::status::Overview;
use primacy_postgres::Workload;
use serde_json::Value;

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

/// Metrics taken from the status document: name, help text and JSON pointer. A missing field counts as 0.
const FROM_DOCUMENT: &[(&str, &str, &str)] = &[
    ("patroni_xlog_location", "Current WAL position of the primary, in bytes", "/xlog/location"),
    (
        "patroni_xlog_received_location",
        "Received WAL position of a standby, in bytes",
        "/xlog/received_location",
    ),
    (
        "patroni_xlog_replayed_location",
        "Replayed WAL position of a standby, in bytes",
        "/xlog/replayed_location",
    ),
    ("patroni_xlog_paused", "1 if WAL replay is paused", "/xlog/paused"),
    ("patroni_sync_standby", "1 if this member is a synchronous standby", "/sync_standby"),
    ("patroni_quorum_standby", "1 if this member is a quorum standby", "/quorum_standby"),
    ("patroni_postgres_server_version", "PostgreSQL version, such as 150018", "/server_version"),
    ("patroni_postgres_timeline", "Current timeline of PostgreSQL", "/timeline"),
    ("patroni_cluster_unlocked", "1 if no member holds the leader lease", "/cluster_unlocked"),
    ("patroni_pending_restart", "1 if a changed parameter needs a restart", "/pending_restart"),
    (
        "patroni_failsafe_mode_is_active",
        "1 if the store is unreachable and this member stays primary in failsafe mode",
        "/failsafe_mode_is_active",
    ),
    ("patroni_is_paused", "1 if maintenance mode is on and automatic failover is disabled", "/pause"),
    ("patroni_dcs_last_seen", "Time of the last response from the store, in Unix seconds", "/dcs_last_seen"),
];

/// Renders all metrics. `last_contact` is the time of the last response from the store, in Unix seconds.
pub(crate) fn metrics(snapshot: &Overview, settings: &Settings, last_contact: u64, now: Time) -> String {
    let node = snapshot.status(now);
    let status = status(snapshot, settings, last_contact, now);
    let state = state(snapshot, node.as_ref());
    let mut page = Page::of_member("", settings);
    page.put("patroni_version", "Version of Patroni whose interface the agent provides", version());
    page.flag("patroni_postgres_running", "1 if PostgreSQL is running", state == "running");
    page.flag("patroni_primary", "1 if this member is the primary", status["role"] == "primary");
    page.flag("patroni_replica", "1 if this member is a standby", status["role"] == "replica");
    let wal = &status["replication_state"];
    page.flag("patroni_postgres_streaming", "1 if this standby is streaming WAL", wal == "streaming");
    let archive = "1 if this standby is restoring WAL from the archive";
    page.flag("patroni_postgres_in_archive_recovery", archive, wal == "in archive recovery");
    let number = STATES.iter().position(|name| *name == state);
    let number = number.map_or_else(|| "-1".to_owned(), |index| index.to_string());
    page.put("patroni_postgres_state", &format!("-1 unknown, {}", numbered(&STATES)), number);
    for (name, help, pointer) in FROM_DOCUMENT {
        page.put(name, help, as_number(status.pointer(pointer)));
    }
    let details = &snapshot.details;
    let seconds = |moment: &Option<primacy_postgres::Timestamp>| {
        let since = moment.as_ref().map_or(0, |moment| moment.microseconds);
        format!("{}.{:06}", since / 1_000_000, since % 1_000_000)
    };
    page.put(
        "patroni_postmaster_start_time",
        "Start time of PostgreSQL, in Unix seconds",
        seconds(&details.postmaster_start_time),
    );
    page.put(
        "patroni_xlog_replayed_timestamp",
        "Commit time of the last replayed transaction, in Unix seconds",
        seconds(&details.replayed_timestamp),
    );
    page.put(
        "patroni_failover_priority",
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
    disk(&mut page, snapshot);
    let help = "Time for which this standby has replayed none of the WAL that it has received";
    page.put("primacy_replay_stalled_seconds", help, snapshot.replay_stalled_seconds(now));
    if let Some(found) = &snapshot.workload {
        workload(&mut page, found);
    }
    standing_errors(&mut page, now);
    page.text.extend(snapshot.archive.iter().map(|status| archiving(status, settings)));
    page.text
}

/// Renders the metrics of a node that runs only etcd.
pub(crate) fn witness_metrics(report: &EtcdReport, settings: &Settings) -> String {
    let mut page = Page::of_member("", settings);
    standing_errors(&mut page, primacy_member::host::clock::now());
    primacy_features::managed_etcd::metrics(report, settings) + &page.text
}

fn standing_errors(page: &mut Page, now: Time) {
    let help = "Errors in the agent's log that still apply; see primacy doctor";
    page.put("primacy_standing_errors", help, primacy_member::log::standing::errors(now).len());
}

fn disk(page: &mut Page, snapshot: &Overview) {
    page.flag(
        "primacy_disk_full",
        "1 if a full volume keeps PostgreSQL from writing",
        snapshot.disk_limit.problem(&snapshot.disk).is_some(),
    );
    if let Some((headroom, capacity)) = snapshot.disk.space {
        page.put("primacy_disk_headroom_bytes", "Space left until the first volume counts as full", headroom);
        page.put("primacy_disk_capacity_bytes", "Size of that volume", capacity);
    }
}

fn workload(page: &mut Page, workload: &Workload) {
    page.put("primacy_connections", "Client sessions of PostgreSQL", workload.connections);
    let help = "Client sessions at which PostgreSQL refuses ordinary roles";
    page.put("primacy_connection_limit", help, workload.connection_limit);
    let queue = workload.lock_queue.clone().unwrap_or_default();
    page.put(
        "primacy_lock_waiting_sessions",
        "Sessions that wait for a lock, except an advisory one",
        queue.waiting,
    );
    page.put("primacy_lock_wait_seconds", "The longest of those waits", queue.seconds);
    let help = "Age of the oldest unfrozen transaction ID or multixact ID in any database";
    page.put("primacy_transaction_id_age", help, workload.oldest.age);
    page.put("primacy_max_wal_size_bytes", "The parameter max_wal_size", workload.max_wal_bytes);
    page.begin("primacy_slot_retained_bytes", "WAL that a replication slot retains");
    for slot in &workload.slots {
        page.sample(&[("slot", &slot.name)], slot.bytes);
    }
    page.begin("primacy_slot_active", "1 if a consumer is connected to a replication slot");
    for slot in &workload.slots {
        page.sample(&[("slot", &slot.name)], u8::from(slot.is_active));
    }
}

fn archiving(status: &primacy_member::status::archive::ArchiveStatus, settings: &Settings) -> String {
    let mut page = Page::of_member("primacy_archive_", settings);
    page.put("pending_files", "Local WAL files not known to be archived", status.pending_files);
    page.put("pending_bytes", "Size of the pending WAL segments", status.pending_bytes);
    page.put("lag_seconds", "Age of the oldest pending WAL file", status.lag_seconds());
    page.put("failures_total", "Failed attempts to archive a file", status.failures);
    page.flag("error", "1 if archiving needs attention; see GET /patroni", status.error.is_some());
    page.text
}

/// Adds the metrics that Patroni does not have.
fn primacy_metrics(page: &mut Page, snapshot: &Overview, node: Option<&Status>, document: &Value) {
    if let Some(lag) = node.and_then(|node| node.lag_bytes) {
        page.put(
            "primacy_lag_bytes",
            "Bytes of WAL behind the primary; absent without a current heartbeat",
            lag,
        );
    }
    if let Some(reach) = snapshot.node.as_deref().and_then(primacy_core::Node::commits_reach_other_site) {
        let help = "1 if each commit waits for a standby in another site; only on a primary whose synchronous_cross_site asks for that";
        page.flag("primacy_commits_reach_other_site", help, reach);
    }
    let help =
        "1 if a synchronous mode is configured, but this primary's commits wait for none of its standbys";
    page.flag("primacy_commits_alone", help, document["commits_alone"] == true);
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
    page.put(
        "primacy_opted_out",
        help,
        snapshot.unreplicated.as_ref().map_or(0, |found| found.opted_out.len()),
    );
    if let Some(library) = snapshot.running_library() {
        let help = "1 if PostgreSQL runs without the commit library although it is configured";
        page.flag("primacy_commit_library_missing", help, library.state.is_missing());
    }
    let help = "Commits that wait for a synchronous standby";
    page.put("primacy_waiting_commits", help, snapshot.details.waiting_commits);
    if let Some(checksums) = snapshot.checksums.as_ref().filter(|checksums| checksums.enabled) {
        let help = "Data pages that failed their checksum since PostgreSQL's statistics were reset";
        page.put("primacy_checksum_failures_total", help, checksums.failures);
    }
    let help = "Members whose failsafe grants keep this member primary while the store is unreachable";
    page.put("primacy_promises", help, node.map_or(0, |node| node.failsafe_grantors.len()));
    if let Some(node) = node {
        page.begin("primacy_role", "Current role of the agent's state machine");
        page.sample(&[("role", node.role)], 1);
    }
    page.begin("primacy_build_info", "Version of the agent");
    page.sample(&[("version", env!("CARGO_PKG_VERSION"))], 1);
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

#[cfg(test)]
mod tests {
    use super::*;
    use primacy_member::status::Details;
    use primacy_member::status::restart::PendingRestart;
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
        let server = details.postmaster_start_time.clone();
        let pending = Some(PendingRestart { parameters: serde_json::json!({"a": {}}), revision: 0, server });
        let mut snapshot = Overview { details, pending, ..Overview::default() };
        snapshot.activity = Some("starting");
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
        let page = metrics(&Overview::default(), &settings("a\"b\\"), 0, Time(1));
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
