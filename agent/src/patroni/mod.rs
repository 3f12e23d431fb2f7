//! Patroni's words: what its tools expect in keys of the store and in answers of the REST interface.

mod arguments;
mod metrics;

use crate::config::Settings;
use crate::config::pause;
use crate::status::archive::ArchiveStatus;
use crate::status::wait_reason::wait_reason;
use crate::status::{SOURCE_ADDRESSES_FIELD, StatusSnapshot};
use crate::store::directory::{Contents, Member};
use crate::store::patroni_keys::PROMOTED;
use crate::store::switchover::ScheduledSwitchover;
pub use arguments::{arguments, ctl_file};
pub use metrics::metrics;
use primacy_core::instance::Instance;
use primacy_core::lineage;
use primacy_core::store::{Heartbeat, View};
use primacy_core::{Lsn, Name, Node, Role, Time};
use serde::Deserialize as _;
use serde_json::{Map, Value, json};

/// The version of Patroni whose interface this is. Its nodes treat older ones differently.
pub const VERSION: &str = "4.1.0";

/// `GET /history`: each change of timeline on the verified way to the newest, oldest first. The records don't say when
/// it was; that is taken from the key that other tools read, if it is there.
pub fn history(view: &View, contents: &Contents) -> Vec<Value> {
    let newest_first = view.epochs.keys().rev();
    let Some(path) = newest_first.filter_map(|epoch| lineage::path(view, *epoch)).next() else {
        return contents.history.clone();
    };
    let changes = path.iter().filter_map(|(epoch, _)| {
        let record = view.epochs.get(epoch)?;
        let fork = record.fork.filter(|fork| fork.epoch.0 > 0)?;
        let (timeline, lsn) = (json!(fork.epoch), json!(fork.lsn));
        let mirrored = contents.history.iter().find(|line| line[0] == timeline && line[1] == lsn);
        let when = mirrored.and_then(|line| line[3].as_str()).unwrap_or_default();
        Some(json!([timeline, lsn, PROMOTED, when, record.holder]))
    });
    contents.truncate_history(changes.collect())
}

/// `state` in all documents.
pub fn state(seen: &StatusSnapshot) -> &'static str {
    if let Some(activity) = seen.activity {
        return if seen.node.as_ref().is_some_and(Node::is_restarting) { "restarting" } else { activity };
    }
    match seen.node.as_ref().map(Node::instance) {
        // It takes no connections yet, whether or not an order waits for that.
        Some(Instance::Standby { ready: false, .. }) => "starting",
        Some(_) if seen.details.rejects_connections => "starting",
        Some(Instance::Standby { .. } | Instance::Primary { .. }) => "running",
        Some(Instance::Stopped { .. } | Instance::Absent | Instance::Incomplete | Instance::Foreign(_)) => {
            "stopped"
        }
        Some(Instance::Unknown) | None => "unknown",
    }
}

/// `role` in all documents. Somebody is called the primary only at a moment at which it may be (invariant I12).
pub fn role(seen: &StatusSnapshot, now: Time) -> &'static str {
    let Some(node) = &seen.node else { return "uninitialized" };
    if node.is_primary(now) {
        return "primary";
    }
    match (node.instance(), node.role()) {
        (Instance::Primary { .. }, Role::Promoting) => "promoted",
        (Instance::Primary { .. }, _) if node.is_leader(now) => "promoted",
        (Instance::Primary { .. }, _) => "demoted",
        (Instance::Standby { .. } | Instance::Stopped { .. } | Instance::Unknown, _) => "replica",
        (Instance::Absent | Instance::Incomplete | Instance::Foreign(_), _) => "uninitialized",
    }
}

/// Where a standby gets its WAL: from its source, or else from the archive if there is one.
fn replication_state(seen: &StatusSnapshot, settings: &Settings) -> Option<&'static str> {
    match seen.node.as_ref().map(Node::instance) {
        Some(Instance::Standby { streaming: true, .. }) => Some("streaming"),
        Some(Instance::Standby { ready: true, .. }) => {
            settings.postgres.restore_command.as_ref().map(|_| "in archive recovery")
        }
        Some(_) | None => None,
    }
}

/// The value of `members/NAME`.
pub fn member(seen: &StatusSnapshot, settings: &Settings, now: Time) -> Member {
    let postgres = &settings.postgres;
    let mut more = Map::new();
    more.insert("version".to_owned(), json!(VERSION));
    if let Some(proxy) = &postgres.proxy {
        more.insert("proxy_url".to_owned(), json!(format!("postgres://{proxy}/{}", postgres.database)));
    }
    if !seen.source_addresses.is_empty() {
        more.insert(SOURCE_ADDRESSES_FIELD.to_owned(), json!(seen.source_addresses));
    }
    let tags = published_tags(&settings.tags);
    if !tags.is_empty() {
        more.insert("tags".to_owned(), Value::Object(tags));
    }
    if let Some(settings) = seen.waits_for_restart() {
        more.insert("pending_restart".to_owned(), json!(true));
        more.insert("pending_restart_reason".to_owned(), settings.clone());
    }
    if let Some(scheduled) = &seen.scheduled_restart {
        more.insert("scheduled_restart".to_owned(), json!(scheduled));
    }
    if seen.node.as_ref().is_some_and(Node::is_paused) {
        more.insert("pause".to_owned(), json!(true));
    }
    if seen.details.guard_weak.is_some() {
        more.insert("guard".to_owned(), json!("weak"));
    }
    if let Some(progress) = &seen.progress {
        more.insert("progress".to_owned(), json!(progress));
    }
    if let Some(archive) = &seen.archive {
        more.insert("archive".to_owned(), json!(archive));
    }
    let data =
        seen.node.as_ref().and_then(|node| node.instance().data().filter(|_| node.instance().is_running()));
    if let Some(data) = data {
        let end = data.position.lsn.max(seen.details.received.unwrap_or_default());
        more.insert("xlog_location".to_owned(), json!(end));
        more.insert("timeline".to_owned(), json!(data.position.epoch));
        if let Some(received) = seen.details.received {
            more.insert("receive_lsn".to_owned(), json!(received));
        }
        if let Some(replayed) = seen.details.replayed {
            more.insert("replay_lsn".to_owned(), json!(replayed));
        }
        if let Some(state) = replication_state(seen, settings) {
            more.insert("replication_state".to_owned(), json!(state));
        }
    }
    Member {
        conn_url: format!("postgres://{}/{}", postgres.connect, postgres.database),
        api_url: settings.rest.url("/patroni"),
        state: state(seen).to_owned(),
        role: role(seen, now).to_owned(),
        more,
    }
}

/// All tags but those that say nothing.
fn published_tags(tags: &Map<String, Value>) -> Map<String, Value> {
    const SILENT: [&str; 5] = ["clonefrom", "nofailover", "noloadbalance", "nosync", "nostream"];
    let counterpart = |name: &str| match name {
        "nofailover" => tags.contains_key("failover_priority"),
        "nosync" => tags.contains_key("sync_priority"),
        _ => false,
    };
    let silent =
        |name: &str, value: &Value| SILENT.contains(&name) && *value == json!(false) && !counterpart(name);
    let kept = tags.iter().filter(|(name, value)| !silent(name, value));
    kept.map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// `GET /patroni`, and the body of every health check. `answered` is when the store last did, in seconds since 1970.
pub fn status(seen: &StatusSnapshot, settings: &Settings, answered: u64, now: Time) -> Value {
    let role = role(seen, now);
    let mut status = Map::new();
    let mut put = |field: &str, value: Value| drop(status.insert(field.to_owned(), value));
    put("state", json!(state(seen)));
    if let Some(start) = &seen.details.postmaster_start_time {
        put("postmaster_start_time", json!(start.text));
    }
    put("role", json!(role));
    if let Some(version) = seen.details.server_version {
        put("server_version", json!(version));
    }
    if let Some(progress) = &seen.progress {
        put("progress", json!(progress));
    }
    if let Some(archive) = &seen.archive {
        put("archive", archive.summary());
    }
    let instance = seen.node.as_ref().map(Node::instance);
    if let Some(data) = instance.and_then(Instance::data) {
        put("xlog", xlog(seen, data.position.lsn, instance));
        put("timeline", json!(data.position.epoch));
        put("database_system_identifier", json!(data.system.to_string()));
    }
    if let Some(state) = replication_state(seen, settings) {
        put("replication_state", json!(state));
    }
    if !seen.details.replication.is_empty() {
        put("replication", json!(seen.details.replication));
    }
    if let Some(kind) = seen.node.as_ref().and_then(|node| acknowledges_now(node, now)) {
        put(kind, json!(true));
    }
    if let Some(why) = seen.node.as_ref().and_then(|node| wait_reason(node, now, &settings.prefix)) {
        put("waits", json!(why));
    }
    if !seen.opted_out.is_empty() {
        put("synchronous_commit", json!(seen.opted_out));
    }
    if seen.node.as_ref().is_some_and(Node::is_paused) {
        put("pause", json!(true));
    }
    if seen.watchdog_failed {
        put("watchdog_failed", json!(true));
    }
    if seen.node.as_ref().is_some_and(unlocked) {
        put("cluster_unlocked", json!(true));
    }
    if seen.node.as_ref().is_some_and(Node::is_in_failsafe) {
        put("failsafe_mode_is_active", json!(true));
        put(
            "promised_by",
            json!(seen.node.iter().flat_map(|node| node.failsafe_grantors(now)).collect::<Vec<_>>()),
        );
    }
    if let Some(settings) = seen.waits_for_restart() {
        put("pending_restart", json!(true));
        put("pending_restart_reason", settings.clone());
    }
    if let Some(scheduled) = &seen.scheduled_restart {
        put("scheduled_restart", json!(scheduled));
    }
    if let Some(why) = &seen.details.guard_weak {
        put("guard", json!(format!("weak: {why}")));
    }
    put("dcs_last_seen", json!(answered));
    let tags = published_tags(&settings.tags);
    if !tags.is_empty() {
        put("tags", Value::Object(tags));
    }
    put("patroni", json!({"version": VERSION, "scope": settings.scope, "name": settings.name}));
    put(
        "primacy",
        json!({"version": env!("CARGO_PKG_VERSION"), "candidacy": crate::peer::successor::candidacy(seen)}),
    );
    Value::Object(status)
}

fn unlocked(node: &Node) -> bool {
    node.view().reign.as_ref().is_none_or(|reign| reign.released.is_some())
}

fn xlog(seen: &StatusSnapshot, end: Lsn, instance: Option<&Instance>) -> Value {
    match instance {
        Some(Instance::Standby { .. }) => json!({
            "received_location": seen.details.received.unwrap_or(end),
            "replayed_location": seen.details.replayed.unwrap_or(end),
            "replayed_timestamp": seen.details.replayed_timestamp.as_ref().map(|moment| &moment.text),
            "paused": seen.details.paused,
        }),
        Some(_) | None => json!({"location": end}),
    }
}

/// What the holder last said; none if its lease has lapsed since.
fn heard(node: &Node, now: Time) -> Option<&Heartbeat> {
    let reign = node.view().reign.as_ref().filter(|reign| now < node.lease_expiry(reign))?;
    node.view().beat.as_deref().filter(|beat| beat.epoch == reign.epoch)
}

/// What a member is to who asks whether commits wait for it. Each acknowledged commit is on a `sync_standby`, and on at least one
/// `quorum_standby`.
pub fn acknowledges(view: &View, name: &str) -> Option<&'static str> {
    let rule = view.rule.as_ref().filter(|rule| rule.quorum.acks > 0)?;
    let member = view.members.get(&Name::from(name))?;
    let counts = rule.quorum.members.get(&member.name) == Some(&member.copy);
    let all = rule.quorum.acks >= rule.quorum.members.len();
    counts.then_some(if all { "sync_standby" } else { "quorum_standby" })
}

/// The same of this member, while the leader is heard of: after that nobody can say.
pub fn acknowledges_now(node: &Node, now: Time) -> Option<&'static str> {
    heard(node, now).filter(|_| node.is_leader_current(now))?;
    acknowledges(node.view(), node.config().me.as_str())
}

/// The end of the holder's WAL as it last said; none if that is long ago.
pub fn end(node: &Node, now: Time) -> Option<Lsn> {
    heard(node, now).map(|beat| beat.end)
}

/// Bytes between that and what this member has.
pub fn lag(node: &Node, now: Time) -> Option<u64> {
    let own = node.instance().data().map_or(0, |data| data.position.lsn.0);
    Some(end(node, now)?.0.saturating_sub(own))
}

/// Who may be shown as the leader at `now`: this member by its own authority only, another one only for as long as it
/// is heard of. What the store said once doesn't count (invariant I12).
pub fn leader<'a>(node: &'a Node, contents: &'a Contents, now: Time) -> Option<&'a str> {
    let me = node.config().me.as_str();
    if node.is_primary(now) {
        return Some(me);
    }
    let (name, _) = contents.leader.as_ref()?;
    heard(node, now).filter(|_| name != me && node.is_leader_current(now)).map(|_| name.as_str())
}

/// `GET /cluster`, and what the command line lists. `end` is that of the leader's WAL, if known.
pub fn cluster(
    scope: &str,
    contents: &Contents,
    view: &View,
    leader: Option<&str>,
    end: Option<Lsn>,
) -> Value {
    let members = contents.members.iter().map(|(name, member)| {
        let role = if leader == Some(name) { Some("leader") } else { acknowledges(view, name) };
        cluster_member(name, member, role.unwrap_or("replica"), end)
    });
    let mut cluster = json!({"members": members.collect::<Vec<_>>(), "scope": scope});
    let dynamic = contents.dynamic.borrow();
    if dynamic.as_ref().is_some_and(|stored| pause::details(&stored.section).is_some()) {
        cluster["pause"] = json!(true);
    }
    if let Some(ScheduledSwitchover { leader, candidate, at: Some(at), .. }) = &contents.switchover {
        cluster["scheduled_switchover"] = json!({"at": at.to_string()});
        for (field, name) in [("from", leader), ("to", candidate)] {
            if let Some(name) = name {
                cluster["scheduled_switchover"][field] = json!(name);
            }
        }
    }
    cluster
}

fn cluster_member(name: &str, member: &Member, role: &str, end: Option<Lsn>) -> Value {
    let mut shown = Map::new();
    let mut put = |field: &str, value: Value| drop(shown.insert(field.to_owned(), value));
    put("name", json!(name));
    put("role", json!(role));
    put("state", json!(member.text("replication_state").unwrap_or(&member.state)));
    put("api_url", json!(member.api_url));
    if let Some((host, port)) = member.address() {
        put("host", json!(host));
        put("port", json!(port));
    }
    if let Some(timeline) = member.number("timeline") {
        put("timeline", json!(timeline));
    }
    let fields =
        ["tags", "guard", "progress", "pending_restart", "pending_restart_reason", "scheduled_restart"];
    for field in fields {
        if let Some(value) = member.more.get(field) {
            put(field, value.clone());
        }
    }
    if let Some(Ok(archive)) = member.more.get("archive").map(ArchiveStatus::deserialize) {
        put("archive", archive.summary());
    }
    if role != "leader" {
        for (kind, field) in [("receive_", "receive_lsn"), ("replay_", "replay_lsn"), ("", "xlog_location")] {
            let unknown = || json!("unknown");
            let lsn = member.number(field);
            let lag = lsn.zip(end).map(|(lsn, end)| json!(end.0.saturating_sub(lsn)));
            put(&format!("{kind}lsn"), lsn.map_or_else(unknown, |lsn| json!(Lsn(lsn).to_string())));
            put(&format!("{kind}lag"), lag.unwrap_or_else(unknown));
        }
    }
    Value::Object(shown)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::progress::ProgressReport;
    use primacy_core::instance::{Data, Observation, PersistentState};
    use primacy_core::quorum::Quorum;
    use primacy_core::store::{self, LeaseRecord, Record, WatchEvent};
    use primacy_core::{
        Config, DataDirId, Epoch, Incarnation, Input, MachineId, Nonce, Position, Revision, Span, SystemId,
    };
    use std::sync::Arc;

    const TTL: Span = Span::secs(5);

    /// The view of `me` that has just heard a beat of `holder` at `heard`.
    fn node(me: &str, holder: &str, heard: Time) -> Node {
        let mut node =
            Node::new(Arc::new(Config::new(me.into(), TTL)), Incarnation(1), PersistentState::default());
        let reign = LeaseRecord {
            epoch: Epoch(3),
            holder: holder.into(),
            boot: Incarnation(7),
            machine: MachineId(0),
            nonce: Nonce(9),
            ttl: TTL,
            suspect_after: Span::secs(1),
            released: None,
        };
        let records = vec![
            Record::Reign(reign),
            Record::Beat(Heartbeat { epoch: Epoch(3), end: Lsn(1_000), mark: Nonce(0) }),
        ];
        drop(node.handle(heard, Input::News(WatchEvent::Changed(Revision(5), records))));
        node
    }

    fn contents(leader: &str) -> Contents {
        let mut contents = Contents { leader: Some((leader.to_owned(), None)), ..Contents::default() };
        for name in ["a", "b"] {
            contents.update_member(name, br#"{"state": "running", "xlog_location": 400}"#);
        }
        contents
    }

    #[test]
    fn a_leader_is_named_only_while_it_is_heard_of() {
        let (heard, contents) = (Time(1_000_000), contents("a"));
        let other = node("b", "a", heard);
        let last = Time(heard.0 + TTL.0 - 1);
        assert_eq!(leader(&other, &contents, last), Some("a"));
        assert_eq!(leader(&other, &contents, heard + TTL), None);
        // Of itself it knows better than the store.
        assert_eq!(leader(&node("a", "a", heard), &contents, last), None);
    }

    #[test]
    fn a_lag_behind_nobody_is_unknown() {
        let (heard, contents) = (Time(1_000_000), contents("a"));
        let node = node("b", "a", heard);
        assert_eq!(lag(&node, heard), Some(1_000));
        assert_eq!(lag(&node, heard + TTL), None);
        let shown = |now: Time| {
            let cluster =
                cluster("x", &contents, node.view(), leader(&node, &contents, now), end(&node, now));
            let members = cluster["members"].as_array().cloned().unwrap_or_default();
            members
                .into_iter()
                .map(|member| (member["role"].clone(), member["lag"].clone()))
                .collect::<Vec<_>>()
        };
        let replica = |lag: Value| (json!("replica"), lag);
        assert_eq!(shown(heard), [(json!("leader"), Value::Null), replica(json!(600))]);
        assert_eq!(shown(heard + TTL), [replica(json!("unknown")), replica(json!("unknown"))]);
    }

    #[test]
    fn a_standby_counts_with_the_copy_that_the_rule_names_and_while_the_leader_is_heard_of() {
        let (heard, contents) = (Time(1_000_000), contents("a"));
        let mut node = node("b", "a", heard);
        let member = |name: &str, copy| {
            Record::Member(store::Member {
                name: name.into(),
                copy: DataDirId(copy),
                priority: 1,
                sync_priority: 1,
            })
        };
        let rule = |acks| {
            let members = [("b".into(), DataDirId(2)), ("c".into(), DataDirId(3))].into();
            Record::Rule(primacy_core::store::QuorumRecord {
                epoch: Epoch(3),
                leader: "a".into(),
                leader_copy: DataDirId(1),
                quorum: Quorum { members, acks },
            })
        };
        let mut kinds = Vec::new();
        for (at, acks) in [(6, 1), (7, 2), (8, 0)] {
            let records = vec![member("b", 2), member("c", 4), rule(acks)];
            drop(node.handle(heard, Input::News(WatchEvent::Changed(Revision(at), records))));
            let kind = |name| acknowledges(node.view(), name);
            let early = heard + Span::secs(1);
            let now = [Time(early.0 - 1), early].map(|now| acknowledges_now(&node, now));
            kinds.push((kind("b"), kind("c"), now));
            let led = leader(&node, &contents, early);
            assert_eq!(led.is_some(), acks == 0, "it may have been replaced");
        }
        let expected = [Some("quorum_standby"), Some("sync_standby"), None];
        assert_eq!(kinds, expected.map(|kind| (kind, None, [kind, None])));
    }

    #[test]
    fn a_standby_that_takes_no_connections_does_not_run_yet() {
        let state = |ready| {
            let position = Position { epoch: Epoch(1), lsn: Lsn(100) };
            let (data, source) = (Data { system: SystemId(1), position, forks: Arc::default() }, None);
            let instance = Instance::Standby { data, source, streaming: false, ready, starved: false };
            let mut node =
                Node::new(Arc::new(Config::new("b".into(), TTL)), Incarnation(1), PersistentState::default());
            drop(node.handle(Time(1), Input::Instance(Observation { instance, ..Observation::NOTHING })));
            super::state(&StatusSnapshot { node: Some(node), ..StatusSnapshot::default() })
        };
        assert_eq!((state(true), state(false)), ("running", "starting"));
    }

    #[test]
    fn who_is_on_the_way_back_says_how_far_it_has_come() {
        let file = "scope: x\nname: b\nrestapi: {listen: '127.0.0.1:8008'}\netcd3: {host: '127.0.0.1'}\npostgresql:\n  \
                    listen: 127.0.0.1:5432\n  data_dir: /data\n";
        let settings = Settings::parse(file).expect("a good file");
        let progress =
            ProgressReport { what: "copy".to_owned(), percent: Some(42), ..ProgressReport::default() };
        let expected = json!({"what": "copy", "seconds": 0, "percent": 42});
        for (progress, expected) in [(Some(progress), expected), (None, Value::Null)] {
            let seen =
                StatusSnapshot { activity: Some("creating replica"), progress, ..StatusSnapshot::default() };
            assert_eq!(status(&seen, &settings, 0, Time(0))["progress"], expected);
            let mut contents = Contents::default();
            let key = serde_json::to_vec(&member(&seen, &settings, Time(0))).expect("a member");
            contents.update_member("b", &key);
            let shown = cluster("x", &contents, &View::default(), None, None);
            assert_eq!(
                (&shown["members"][0]["progress"], &shown["members"][0]["state"]),
                (&expected, &json!("creating replica"))
            );
        }
    }

    #[test]
    fn the_history_follows_the_records_and_takes_times_from_the_mirror() {
        use primacy_core::store::EpochRecord;
        let mut view = View::default();
        let at = |epoch, lsn| Position { epoch: Epoch(epoch), lsn: Lsn(lsn) };
        // The reign of 3 was won and came to nothing; that of 5 is not verified yet.
        let forks = [(1, Some(at(0, 0))), (2, Some(at(1, 100))), (3, None), (4, Some(at(2, 200))), (5, None)];
        let contents = Contents {
            history: vec![json!([1, 100, "elsewise", "then", "x"]), json!([2, 199, "", "never", "x"])],
            ..Contents::default()
        };
        assert_eq!(history(&view, &contents), contents.history, "there are no records yet");
        for (epoch, fork) in forks {
            let record = EpochRecord {
                epoch: Epoch(epoch),
                holder: "b".into(),
                nonce: Nonce(9),
                fork,
                checkpointed: true,
            };
            view.put(Record::Epoch(record), Revision(1));
        }
        let expected = [json!([1, 100, PROMOTED, "then", "b"]), json!([2, 200, PROMOTED, "", "b"])];
        assert_eq!(history(&view, &contents), expected);
        for (most, shown) in [(0, &expected[..]), (1, &expected[1..])] {
            let section = Map::from_iter([("max_timelines_history".to_owned(), json!(most))]);
            contents
                .dynamic
                .send_replace(Some(crate::store::dynamic_config::Stored { section, revision: 1 }));
            assert_eq!(history(&view, &contents), shown);
        }
    }
}
