//! Documents about this member: the body of `GET /patroni` and the value of its member key.

use super::candidacy;
use super::sync_role;
use crate::config::Settings;
use crate::host::secret;
use crate::status::wait_reason::wait_reason;
use crate::status::{SOURCE_ADDRESSES_FIELD, StatusSnapshot};
use crate::store::directory::Member;
use primacy_core::instance::Instance;
use primacy_core::status::{MemberRole, PostgresState};
use primacy_core::{Lsn, Node, Status, Time};
use primacy_postgres::ChecksumStatus;
use serde_json::{Map, Value, json};

/// The Patroni version that the agent reports. Patroni members treat older versions differently.
pub(super) const VERSION: &str = "4.1.0";

/// The `state` field of all documents: the operation in progress, or else the state of PostgreSQL.
pub fn state(snapshot: &StatusSnapshot, node: Option<&Status>) -> &'static str {
    let state = match (snapshot.activity, node) {
        (Some(_), Some(node)) if node.is_restarting => return "restarting",
        (Some(activity), _) => return activity,
        (None, Some(_)) if snapshot.details.rejects_connections => PostgresState::Starting,
        (None, Some(node)) => node.postgres,
        (None, None) => PostgresState::Unknown,
    };
    state.as_str()
}

/// The `role` field of all documents. It is `primary` only while this member's lease is valid.
pub fn role(node: Option<&Status>) -> &'static str {
    node.map_or(MemberRole::Uninitialized, |node| node.member_role).as_str()
}

/// A standby's source of WAL: the leader, or else the archive if one is configured.
fn replication_state(node: Option<&Status>, settings: &Settings) -> Option<&'static str> {
    let standby = node.filter(|node| node.is_standby)?;
    if standby.is_streaming {
        return Some("streaming");
    }
    let remote = settings.standby_cluster.as_ref().filter(|_| standby.is_standby_leader);
    let command = remote
        .and_then(|cluster| cluster.restore_command.as_ref())
        .or(settings.postgres.restore_command.as_ref());
    let restores = standby.postgres == PostgresState::Running && command.is_some();
    restores.then_some("in archive recovery")
}

/// The value of the key `members/NAME`.
pub fn member(snapshot: &StatusSnapshot, settings: &Settings, now: Time) -> Member {
    let node = snapshot.status(now);
    let postgres = &settings.postgres;
    let mut more = Map::new();
    more.insert("version".to_owned(), json!(VERSION));
    if let Some(proxy) = &postgres.proxy {
        more.insert("proxy_url".to_owned(), json!(format!("postgres://{proxy}/{}", postgres.database)));
    }
    if let Some(bearer) = settings.rest.bearer() {
        more.insert(secret::BEARER_DIGEST_FIELD.to_owned(), json!(secret::digest(bearer.as_bytes())));
    }
    if !snapshot.source_addresses.is_empty() {
        more.insert(SOURCE_ADDRESSES_FIELD.to_owned(), json!(snapshot.source_addresses));
    }
    let tags = published_tags(&settings.tags);
    if !tags.is_empty() {
        more.insert("tags".to_owned(), Value::Object(tags));
    }
    if let Some(parameters) = snapshot.waits_for_restart() {
        more.insert("pending_restart".to_owned(), json!(true));
        more.insert("pending_restart_reason".to_owned(), parameters.clone());
    }
    if let Some(scheduled) = &snapshot.scheduled_restart {
        more.insert("scheduled_restart".to_owned(), json!(scheduled));
    }
    if node.as_ref().is_some_and(|node| node.is_paused) {
        more.insert("pause".to_owned(), json!(true));
    }
    if let Some(reason) = snapshot.needs_operator() {
        more.insert("needs_operator".to_owned(), json!(reason));
    }
    if snapshot.source_verdict.is_some_and(|verdict| verdict.needs_repair()) {
        more.insert("diverged".to_owned(), json!(true));
    }
    if snapshot.disk.level != Default::default() {
        more.insert(crate::status::disk::LEVEL_FIELD.to_owned(), json!(snapshot.disk.level));
    }
    if snapshot.details.guard_weak.is_some() {
        more.insert("guard".to_owned(), json!("weak"));
    }
    if let Some(progress) = &snapshot.progress {
        more.insert("progress".to_owned(), json!(progress));
    }
    if let Some(why) = snapshot.local_wait() {
        more.insert("waits".to_owned(), json!(why));
    }
    if !snapshot.logical_slots.is_empty() {
        more.insert("logical_slots".to_owned(), json!(snapshot.logical_slots));
    }
    if let Some(archive) = &snapshot.archive {
        more.insert("archive".to_owned(), json!(archive));
    }
    let upstream = snapshot.upstream.fields(snapshot.node.as_ref());
    more.extend(upstream.into_iter().map(|(field, value)| (field.to_owned(), value)));
    let data = snapshot
        .node
        .as_ref()
        .and_then(|node| node.instance().data().filter(|_| node.instance().is_running()));
    if let Some(data) = data {
        let end = data.position.lsn.max(snapshot.details.received.unwrap_or_default());
        more.insert("xlog_location".to_owned(), json!(end));
        more.insert("timeline".to_owned(), json!(data.position.epoch));
        if let Some(received) = snapshot.details.received {
            more.insert("receive_lsn".to_owned(), json!(received));
        }
        if let Some(replayed) = snapshot.details.replayed {
            more.insert("replay_lsn".to_owned(), json!(replayed));
        }
        if let Some(state) = replication_state(node.as_ref(), settings) {
            more.insert("replication_state".to_owned(), json!(state));
        }
    }
    Member {
        conn_url: format!("postgres://{}/{}", postgres.connect, postgres.database),
        api_url: settings.rest.url("/patroni"),
        state: state(snapshot, node.as_ref()).to_owned(),
        role: role(node.as_ref()).to_owned(),
        more,
    }
}

/// The tags to publish. As in Patroni, a standard tag that is false is omitted, unless its priority tag is also set.
fn published_tags(tags: &Map<String, Value>) -> Map<String, Value> {
    const STANDARD_FLAGS: [&str; 5] = ["clonefrom", "nofailover", "noloadbalance", "nosync", "nostream"];
    let has_priority = |name: &str| match name {
        "nofailover" => tags.contains_key("failover_priority"),
        "nosync" => tags.contains_key("sync_priority"),
        _ => false,
    };
    let is_omitted = |name: &str, value: &Value| {
        STANDARD_FLAGS.contains(&name) && *value == json!(false) && !has_priority(name)
    };
    let kept = tags.iter().filter(|(name, value)| !is_omitted(name, value));
    kept.map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// The body of `GET /patroni` and of every health check. `last_contact` is the time of the last response from etcd, in Unix
/// seconds.
pub fn status(snapshot: &StatusSnapshot, settings: &Settings, last_contact: u64, now: Time) -> Value {
    let node = snapshot.status(now);
    let mut status = Map::new();
    let mut put = |field: &str, value: Value| drop(status.insert(field.to_owned(), value));
    put("state", json!(state(snapshot, node.as_ref())));
    if let Some(start) = &snapshot.details.postmaster_start_time {
        put("postmaster_start_time", json!(start.text));
    }
    put("role", json!(role(node.as_ref())));
    if let Some(version) = snapshot.details.server_version {
        put("server_version", json!(version));
    }
    background_work(snapshot).for_each(|(field, value)| put(field, value));
    let instance = snapshot.node.as_ref().map(Node::instance);
    if let Some(data) = instance.and_then(Instance::data) {
        put("xlog", xlog(snapshot, data.position.lsn, instance));
        put("timeline", json!(data.position.epoch));
        put("database_system_identifier", json!(data.system.to_string()));
    }
    if let Some(state) = replication_state(node.as_ref(), settings) {
        put("replication_state", json!(state));
    }
    if !snapshot.details.replication.is_empty() {
        put("replication", json!(snapshot.details.replication));
    }
    if let Some(role) = node.as_ref().and_then(|node| node.sync_role) {
        put(sync_role::shown(role, sync_role::is_quorum_mode(&settings.core)).as_str(), json!(true));
    }
    let blocked = snapshot.node.as_ref().and_then(|node| wait_reason(node, now, &settings.prefix));
    if let Some(why) = blocked.or_else(|| snapshot.local_wait()) {
        put("waits", json!(why));
    }
    if let Some(reason) = snapshot.needs_operator() {
        put("needs_operator", json!(reason));
    }
    unreplicated(snapshot).for_each(|(field, value)| put(field, value));
    if node.as_ref().is_some_and(|node| node.is_paused) {
        put("pause", json!(true));
    }
    if snapshot.watchdog_failed {
        put("watchdog_failed", json!(true));
    }
    if node.as_ref().is_some_and(|node| node.is_unlocked) {
        put("cluster_unlocked", json!(true));
    }
    if let Some(node) = node.as_ref().filter(|node| node.is_in_failsafe) {
        put("failsafe_mode_is_active", json!(true));
        put("promised_by", json!(node.failsafe_grantors));
    }
    if let Some(parameters) = snapshot.waits_for_restart() {
        put("pending_restart", json!(true));
        put("pending_restart_reason", parameters.clone());
    }
    if let Some(scheduled) = &snapshot.scheduled_restart {
        put("scheduled_restart", json!(scheduled));
    }
    if let Some(why) = &snapshot.details.guard_weak {
        put("guard", json!(format!("weak: {why}")));
    }
    snapshot.upstream.fields(snapshot.node.as_ref()).into_iter().for_each(|(field, value)| put(field, value));
    if !snapshot.logical_slots.is_empty() {
        put("logical_slots", json!(snapshot.logical_slots));
    }
    put("dcs_last_seen", json!(last_contact));
    let tags = published_tags(&settings.tags);
    if !tags.is_empty() {
        put("tags", Value::Object(tags));
    }
    put("patroni", json!({"version": VERSION, "scope": settings.scope, "name": settings.name}));
    let is_idle = node.as_ref().is_some_and(|node| !node.is_restarting);
    put("primacy", extensions(snapshot, is_idle));
    Value::Object(status)
}

/// The fields about running operations, a failed start, archiving and checksum failures.
fn background_work(snapshot: &StatusSnapshot) -> impl Iterator<Item = (&'static str, Value)> {
    let fields = [
        ("progress", snapshot.progress.as_ref().map(|progress| json!(progress))),
        ("archive", snapshot.archive.as_ref().map(|archive| archive.summary())),
        ("start_error", snapshot.failed_start().map(|error| json!(error))),
        ("checksums", snapshot.checksums.as_ref().map(checksum_summary)),
    ];
    fields.into_iter().filter_map(|(field, value)| Some((field, value?)))
}

/// The fields about what a failover would lose.
fn unreplicated(snapshot: &StatusSnapshot) -> impl Iterator<Item = (&'static str, Value)> {
    let fields = [
        ("synchronous_commit", json!(snapshot.opted_out)),
        ("unreplicated_slots", json!(snapshot.unreplicated_slots)),
        ("unlogged_tables", json!(snapshot.unlogged_tables)),
    ];
    fields.into_iter().filter(|(_, value)| *value != json!([]) && *value != json!({}))
}

/// The fields that other agents read. `is_idle` says that no restart is in progress.
fn extensions(snapshot: &StatusSnapshot, is_idle: bool) -> Value {
    json!({
        "version": env!("CARGO_PKG_VERSION"),
        "candidacy": candidacy::encode(snapshot),
        "restartable": snapshot.pending_restart.is_some() && is_idle,
        "config_revision": snapshot.pending_revision,
    })
}

fn checksum_summary(status: &ChecksumStatus) -> Value {
    json!({"enabled": status.enabled, "failures": status.failures, "last_failure": status.last_failure})
}

fn xlog(snapshot: &StatusSnapshot, end: Lsn, instance: Option<&Instance>) -> Value {
    match instance {
        Some(Instance::Standby { .. }) => json!({
            "received_location": snapshot.details.received.unwrap_or(end),
            "replayed_location": snapshot.details.replayed.unwrap_or(end),
            "replayed_timestamp": snapshot.details.replayed_timestamp.as_ref().map(|moment| &moment.text),
            "paused": snapshot.details.paused,
        }),
        Some(_) | None => json!({"location": end}),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::patroni::cluster::cluster;
    use crate::status::progress::ProgressReport;
    use crate::store::directory::Contents;
    use primacy_core::instance::{Data, Observation, PersistentState};
    use primacy_core::store::View;
    use primacy_core::{Config, Epoch, Incarnation, Input, Position, Span, SystemId};
    use std::sync::Arc;

    #[test]
    fn inconsistent_standby_is_starting() {
        let state = |ready| {
            let position = Position { epoch: Epoch(1), lsn: Lsn(100) };
            let (data, source) = (Data { system: SystemId(1), position, forks: Arc::default() }, None);
            let instance = Instance::Standby { data, source, streaming: false, ready, starved: false };
            let mut node = Node::new(
                Arc::new(Config::new("b".into(), Span::secs(5))),
                Incarnation(1),
                PersistentState::default(),
            );
            drop(node.handle(Time(1), Input::Instance(Observation { instance, ..Observation::NOTHING })));
            super::state(&StatusSnapshot::default(), Some(&node.status(Time(1))))
        };
        assert_eq!((state(true), state(false)), ("running", "starting"));
    }

    #[test]
    fn rejoining_member_reports_progress() {
        let file = "scope: x\nname: b\nrestapi: {listen: '127.0.0.1:8008'}\netcd3: {host: '127.0.0.1'}\npostgresql:\n  \
                    listen: 127.0.0.1:5432\n  data_dir: /data\n";
        let settings = Settings::parse(file).expect("a valid file");
        let progress =
            ProgressReport { what: "copy".to_owned(), percent: Some(42), ..ProgressReport::default() };
        let expected = json!({"what": "copy", "seconds": 0, "percent": 42});
        for (progress, expected) in [(Some(progress), expected), (None, Value::Null)] {
            let snapshot =
                StatusSnapshot { activity: Some("creating replica"), progress, ..StatusSnapshot::default() };
            assert_eq!(status(&snapshot, &settings, 0, Time(0))["progress"], expected);
            let mut contents = Contents::default();
            let key = serde_json::to_vec(&member(&snapshot, &settings, Time(0))).expect("a member");
            contents.update_member("b", &key);
            let shown = cluster("x", &contents, &View::default(), None, None);
            assert_eq!(
                (&shown["members"][0]["progress"], &shown["members"][0]["state"]),
                (&expected, &json!("creating replica"))
            );
        }
    }
}
