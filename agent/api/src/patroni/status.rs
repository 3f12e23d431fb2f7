//! Documents about this member: the body of `GET /patroni` and the value of its member key.

use super::sync_role;
use primacy_core::instance::Instance;
use primacy_core::status::{MemberRole, PostgresState, SyncRole};
use primacy_core::{Lsn, Node, Status, Time};
use primacy_member::host::secret;
use primacy_member::settings::Settings;
use primacy_member::status::member::{Checksums, Extensions, Identity, Wal};
use primacy_member::status::wait_reason::wait_reason;
use primacy_member::status::{MemberStatus, Overview};
use primacy_store::records::directory::Member;
use primacy_store::records::member_key::{Tags, field};
use serde::Deserialize;
use serde_json::{Map, Value, json};

/// The Patroni version that the agent reports. Patroni members treat older versions differently.
pub(crate) const VERSION: &str = "4.1.0";

/// The `state` field of all documents: the operation in progress, or else the state of PostgreSQL.
pub fn state(snapshot: &Overview, node: Option<&Status>) -> &'static str {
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
pub fn member(snapshot: &Overview, settings: &Settings, now: Time) -> Member {
    let node = snapshot.status(now);
    let postgres = &settings.postgres;
    let mut key = Member {
        conn_url: format!("postgres://{}/{}", postgres.connect, postgres.database),
        api_url: settings.rest.url("/patroni"),
        state: state(snapshot, node.as_ref()).to_owned(),
        role: role(node.as_ref()).to_owned(),
        more: Map::new(),
    };
    let proxy_url = postgres.proxy.as_ref().map(|proxy| format!("postgres://{proxy}/{}", postgres.database));
    let digest = settings.rest.bearer().map(|bearer| secret::digest(bearer.as_bytes()));
    let addresses = Some(snapshot.addresses.own.clone()).filter(|own| !own.is_empty());
    let tags = Some(published_tags(&settings.tags)).filter(|tags| !tags.is_empty());
    key.set(field::VERSION, Some(VERSION.to_owned()));
    key.set(field::PROXY_URL, proxy_url);
    key.set(field::BEARER_DIGEST, digest);
    key.set(field::SOURCE_ADDRESSES, addresses);
    key.set(field::SITE, settings.site.as_deref().map(str::to_owned));
    key.set(field::TAGS, tags.map(Tags));

    let pending = snapshot.waits_for_restart();
    let has_diverged = snapshot.verdict().is_some_and(|verdict| verdict.needs_repair());
    let level = Some(snapshot.disk.level).filter(|level| *level != Default::default());
    let logical_slots = Some(snapshot.logical_slots.clone()).filter(|slots| !slots.is_empty());
    key.set_flag(field::PENDING_RESTART, pending.is_some());
    key.set(field::PENDING_RESTART_REASON, pending.and_then(Value::as_object).cloned());
    key.set(field::SCHEDULED_RESTART, snapshot.scheduled_restart.clone());
    key.set_flag(field::PAUSE, node.as_ref().is_some_and(|node| node.is_paused));
    key.set(field::NEEDS_OPERATOR, snapshot.needs_operator());
    key.set_flag(field::WAITS_WITH_DATA, snapshot.waits_with_data());
    key.set_flag(field::DIVERGED, has_diverged);
    key.set(field::DISK, level);
    key.set(field::GUARD, snapshot.details.guard_weak.as_ref().map(|_| "weak".to_owned()));
    key.set(field::PROGRESS, snapshot.progress.clone());
    key.set_flag(field::COMMITS_ALONE, node.as_ref().is_some_and(|node| node.commits_alone));
    let rebuild = primacy_postgres::rebuild_time(snapshot.software.unverified_bytes).as_secs();
    key.set(field::FITNESS, snapshot.node.as_ref().map(|node| node.fitness()).filter(|it| !it.is_fit()));
    key.set_flag(field::STALE, snapshot.is_stale);
    key.set(field::ACCEPTED_MISMATCHES, snapshot.software.accepted.clone());
    key.set(field::REBUILD_SECONDS, (rebuild > 0).then_some(rebuild));
    key.set(field::WAITS, snapshot.local_wait());
    key.set(field::LOGICAL_SLOTS, logical_slots);
    key.set(field::UNLISTED_SLOTS, Some(snapshot.unlisted_slots.names()).filter(|names| !names.is_empty()));
    let has_unlogged = snapshot.unreplicated.as_ref().is_some_and(|found| !found.unlogged_tables.is_empty());
    key.set_flag(field::HAS_UNLOGGED_TABLES, has_unlogged);
    key.set(field::ARCHIVE, snapshot.archive.clone());
    if let Some(node) = snapshot.node.as_ref().filter(|node| node.is_primary(now)) {
        key.set_flag(field::ARCHIVER_HELD, snapshot.archiver_opened != node.view().epoch());
        key.set(field::PROMOTED_SITE, snapshot.promoted_site);
    }

    let (following, is_delayed, error) =
        snapshot.upstream.published(&snapshot.delay, snapshot.node.as_deref());
    let major = snapshot.details.server_version.map(|number| (number / 10_000).to_string());
    key.set(field::UPSTREAM, following);
    key.set_flag(field::DELAYED_REPLAY, is_delayed);
    key.set(field::TOPOLOGY_ERROR, error);
    key.set(field::POSTGRES_MAJOR, major);
    let running = snapshot.node.as_deref().map(Node::instance).filter(|instance| instance.is_running());
    if let Some(data) = running.and_then(Instance::data) {
        let end = data.position.lsn.max(snapshot.details.received.unwrap_or_default());
        key.set(field::XLOG_LOCATION, Some(end));
        key.set(field::TIMELINE, Some(data.position.epoch));
        key.set(field::RECEIVE_LSN, snapshot.details.received);
        key.set(field::REPLAY_LSN, snapshot.details.replayed);
        key.set(field::REPLICATION_STATE, replication_state(node.as_ref(), settings).map(str::to_owned));
    }
    key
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
pub fn status(snapshot: &Overview, settings: &Settings, last_contact: u64, now: Time) -> Value {
    let mut document = json!(member_status(snapshot, settings, last_contact, now));
    if let Some(site) = settings.site.as_deref() {
        document["site"] = json!(site);
    }
    document
}

/// The same document as a struct, without `site`.
pub fn member_status(snapshot: &Overview, settings: &Settings, last_contact: u64, now: Time) -> MemberStatus {
    let node = snapshot.status(now);
    let details = &snapshot.details;
    let node = node.as_ref();
    let instance = snapshot.node.as_deref().map(Node::instance);
    let data = instance.and_then(Instance::data);
    let is_quorum_mode = sync_role::is_quorum_mode(&settings.core);
    let sync_role = node.and_then(|node| node.sync_role).map(|role| sync_role::shown(role, is_quorum_mode));
    let blocked = snapshot.node.as_deref().and_then(|node| wait_reason(node, now, &settings.prefix));
    let unreplicated = snapshot.unreplicated.clone().unwrap_or_default();
    let (upstream, delayed_replay, topology_error) =
        snapshot.upstream.published(&snapshot.delay, snapshot.node.as_deref());
    let pending = snapshot.waits_for_restart();
    let checksums = snapshot.checksums.clone();
    MemberStatus {
        state: state(snapshot, node).to_owned(),
        postmaster_start_time: details.postmaster_start_time.as_ref().map(|it| it.text.clone()),
        role: role(node).to_owned(),
        server_version: details.server_version,
        progress: snapshot.progress.clone(),
        archive: snapshot.archive.as_ref().map(|archive| archive.report()),
        start_error: snapshot.failed_start().cloned(),
        checksums: checksums.map(|it| Checksums {
            enabled: it.enabled,
            failures: it.failures,
            last_failure: it.last_failure,
        }),
        commit_library: snapshot.running_library().cloned(),
        waiting_commits: std::num::NonZeroU64::new(details.waiting_commits),
        xlog: data.map(|data| xlog(snapshot, data.position.lsn, instance)),
        timeline: data.map(|data| data.position.epoch),
        database_system_identifier: data.map(|data| data.system.to_string()),
        replication_state: replication_state(node, settings).map(str::to_owned),
        replication: details.replication.iter().map(convert).collect(),
        sync_standby: sync_role == Some(SyncRole::Sync),
        quorum_standby: sync_role == Some(SyncRole::Quorum),
        waits: blocked.or_else(|| snapshot.local_wait()),
        needs_operator: snapshot.needs_operator(),
        commits_alone: node.is_some_and(|node| node.commits_alone),
        synchronous_commit: unreplicated.opted_out,
        unreplicated_slots: unreplicated.slots,
        unlogged_tables: unreplicated.unlogged_tables,
        pause: node.is_some_and(|node| node.is_paused),
        watchdog_failed: snapshot.watchdog_failed,
        cluster_unlocked: node.is_some_and(|node| node.is_unlocked),
        failsafe_mode_is_active: node.is_some_and(|node| node.is_in_failsafe),
        promised_by: node.filter(|node| node.is_in_failsafe).map(|node| node.failsafe_grantors.clone()),
        pending_restart: pending.is_some(),
        pending_restart_reason: pending.map(convert).unwrap_or_default(),
        scheduled_restart: snapshot.scheduled_restart.as_ref().map(|restart| json!(restart)),
        guard: details.guard_weak.as_ref().map(|why| format!("weak: {why}")),
        upstream,
        delayed_replay,
        topology_error,
        logical_slots: convert(&json!(snapshot.logical_slots)),
        dcs_last_seen: Some(last_contact),
        tags: published_tags(&settings.tags),
        patroni: Identity {
            version: VERSION.to_owned(),
            scope: settings.scope.clone(),
            name: settings.name.to_string(),
        },
        primacy: extensions(snapshot, settings, node.is_some_and(|node| !node.is_restarting)),
    }
}

/// Converts JSON that the agent has produced itself.
fn convert<'a, T: Deserialize<'a> + Default>(value: &'a Value) -> T {
    T::deserialize(value).unwrap_or_default()
}

/// The fields that other agents read. `is_idle` says that no restart is in progress.
fn extensions(snapshot: &Overview, settings: &Settings, is_idle: bool) -> Extensions {
    let knows_slots = settings.slots.logical.keys().all(|name| snapshot.logical_slots.contains_key(name));
    let node = snapshot.node.as_deref();
    let may_be_primary =
        matches!(node.map(Node::instance), None | Some(Instance::Unknown | Instance::Primary { .. }));
    Extensions {
        version: Some(env!("CARGO_PKG_VERSION").to_owned()),
        candidacy: Some(node.and_then(|node| node.candidacy(snapshot.replay_backlog()))),
        store_access: node.and_then(|node| node.store_access(primacy_member::host::clock::now())),
        wal_end: Some(node.and_then(|node| node.wal_end(snapshot.details.replayed))),
        restartable: snapshot.pending_restart().is_some() && is_idle,
        config_revision: snapshot.pending.as_ref().map_or(0, |pending| pending.revision),
        losses_unknown: Some(may_be_primary && !(knows_slots && snapshot.unreplicated.is_some())),
        ..Extensions::default()
    }
}

fn xlog(snapshot: &Overview, end: Lsn, instance: Option<&Instance>) -> Wal {
    let details = &snapshot.details;
    match instance {
        Some(Instance::Standby { .. }) => Wal {
            location: None,
            received_location: details.received.or(Some(end)),
            replayed_location: details.replayed.or(Some(end)),
            replayed_timestamp: Some(details.replayed_timestamp.as_ref().map(|moment| moment.text.clone())),
            paused: Some(details.paused),
        },
        Some(_) | None => Wal { location: Some(end), ..Wal::default() },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::patroni::cluster::cluster;
    use primacy_core::instance::{Data, Observation, PersistentState};
    use primacy_core::policy::slots::logical::SlotHealth;
    use primacy_core::store::View;
    use primacy_core::{Config, Epoch, Incarnation, Input, Position, Span, SystemId};
    use primacy_member::status::progress::ProgressReport;
    use primacy_store::records::directory::Contents;
    use std::sync::Arc;

    #[test]
    fn inconsistent_standby_is_starting() {
        let state = |ready| {
            let position = Position { epoch: Epoch(1), lsn: Lsn(100) };
            let data = Data { system: SystemId(1), position, forks: Arc::default() };
            let source = None;
            let instance = Instance::Standby { data, source, streaming: false, ready, starved: false };
            let mut node = Node::new(
                Arc::new(Config::new("b".into(), Span::secs(5))),
                Incarnation(1),
                PersistentState::default(),
                None,
            );
            drop(node.step(Time(1), Input::Instance(Observation { instance, ..Observation::NOTHING })));
            super::state(&Overview::default(), Some(&node.status(Time(1))))
        };
        assert_eq!((state(true), state(false)), ("running", "starting"));
    }

    #[test]
    fn a_primary_tells_unknown_losses_from_none() {
        let file = "{scope: x, name: a, restapi: {listen: localhost}, etcd3: {host: localhost}, \
            postgresql: {listen: localhost, data_dir: /d}, \
            bootstrap: {dcs: {slots: {cdc: {type: logical, database: d, plugin: p}}}}}";
        let settings = Settings::parse(file).expect("a valid file");
        let data = Data { system: SystemId(1), position: Position::default(), forks: Arc::default() };
        let instance = Instance::Primary {
            data,
            followers: Default::default(),
            left_out: Vec::new(),
            checkpointed: true,
            acks: Default::default(),
        };
        let mut node =
            Node::new(Arc::new(settings.core.clone()), Incarnation(1), PersistentState::default(), None);
        drop(node.step(Time(1), Input::Instance(Observation { instance, ..Observation::NOTHING })));
        let is_unknown = |has_checked: bool, slots: &[&str]| {
            let logical_slots = slots.iter().map(|name| (name.to_string(), SlotHealth::Ready)).collect();
            let node = Some(Arc::new(node.clone()));
            let unreplicated = has_checked.then(Default::default);
            let overview = Overview { node, unreplicated, logical_slots, ..Overview::default() };
            member_status(&overview, &settings, 0, Time(1)).losses().is_none()
        };
        assert!(is_unknown(false, &["cdc"]) && is_unknown(true, &[]) && !is_unknown(true, &["cdc"]));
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
            let mut snapshot = Overview { progress, ..Overview::default() };
            snapshot.activity = Some("creating replica");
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
