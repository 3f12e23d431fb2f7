//! Documents about the whole cluster: `GET /cluster` and `GET /history`.

use super::fields::Fields;
use super::sync_role;
use primacy_core::policy::standby_cluster::is_standby_cluster;
use primacy_core::store::View;
use primacy_core::{Lsn, Status, lineage};
use primacy_store::records::directory::{Contents, Member};
use primacy_store::records::member_key::field;
use primacy_store::records::patroni_keys::PROMOTED;
use primacy_store::records::switchover::ScheduledSwitchover;
use serde_json::{Value, json};

/// The timeline switches that lead to the newest verified timeline, oldest first. The epoch records have no timestamps, so
/// these come from Patroni's `history` key where it has them.
pub fn history(view: &View, contents: &Contents) -> Vec<Value> {
    let newest_first = view.epochs.keys().rev();
    let Some(path) = newest_first.filter_map(|epoch| lineage::path(view, *epoch)).next() else {
        return contents.history.clone();
    };
    let changes = path.iter().filter_map(|(epoch, _)| {
        let record = view.epochs.get(epoch)?;
        let fork = record.fork.filter(|fork| fork.epoch.0 > 0)?;
        let timeline = json!(fork.epoch);
        let lsn = json!(fork.lsn);
        let stored = contents.history.iter().find(|line| line[0] == timeline && line[1] == lsn);
        let when = stored.and_then(|line| line[3].as_str()).unwrap_or_default();
        Some(json!([timeline, lsn, PROMOTED, when, record.holder]))
    });
    contents.truncate_history(changes.collect())
}

/// The member to show as the leader. The `leader` key alone may be stale, so `me` counts only with a valid lease, and
/// another member only while its heartbeat is current.
pub fn leader<'a>(me: &'a str, status: &Status, contents: &'a Contents) -> Option<&'a str> {
    if status.is_primary || status.is_standby_leader {
        return Some(me);
    }
    let (name, _) = contents.leader.as_ref()?;
    (name != me && status.leader_wal_end.is_some() && status.is_leader_current).then_some(name)
}

/// The body of `GET /cluster`, which `primacy list` also shows. `end` is the end of the leader's WAL, if known.
pub fn cluster(
    scope: &str,
    contents: &Contents,
    view: &View,
    leader: Option<&str>,
    end: Option<Lsn>,
) -> Value {
    let quorum_mode = contents.section().is_some_and(sync_role::sets_quorum_mode);
    let members = contents.members.iter().map(|(name, member)| {
        let role = if leader == Some(name) {
            Some(if is_standby_cluster(view) { "standby_leader" } else { "leader" })
        } else {
            view.sync_role(&name.as_str().into()).map(|role| sync_role::shown(role, quorum_mode).as_str())
        };
        cluster_member(name, member, role.unwrap_or("replica"), end)
    });
    let mut cluster = json!({"members": members.collect::<Vec<_>>(), "scope": scope});
    if contents.is_paused() {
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
    let mut document = Fields::default();
    document.put("name", name);
    document.put("role", role);
    document
        .put("state", member.get(field::REPLICATION_STATE).known().unwrap_or_else(|| member.state.clone()));
    document.put("api_url", &member.api_url);
    if let Some(primacy_member::settings::Address { host, port }) = member.address() {
        document.put("host", host);
        document.put("port", port);
    }
    document.optional("timeline", member.get(field::TIMELINE).known());
    // These are shown as they were published, also by Patroni or by a later release.
    let copied = [
        field::SITE.name(),
        field::TAGS.name(),
        field::GUARD.name(),
        field::PROGRESS.name(),
        field::WAITS.name(),
        field::COMMITS_ALONE.name(),
        field::FITNESS.name(),
        field::STALE.name(),
        field::PENDING_RESTART.name(),
        field::PENDING_RESTART_REASON.name(),
        field::SCHEDULED_RESTART.name(),
        field::NEEDS_OPERATOR.name(),
        field::UPSTREAM.name(),
        field::DELAYED_REPLAY.name(),
        field::TOPOLOGY_ERROR.name(),
    ];
    for name in copied {
        document.optional(name, member.more.get(name));
    }
    if let Some(archive) = member.get(field::ARCHIVE).known() {
        document.put("archive", archive.summary());
    }
    if !["leader", "standby_leader"].contains(&role) {
        let positions =
            [("receive_", field::RECEIVE_LSN), ("replay_", field::REPLAY_LSN), ("", field::XLOG_LOCATION)];
        for (kind, field) in positions {
            let unknown = || json!("unknown");
            let lsn = member.get(field).known();
            let lag = lsn.zip(end).map(|(lsn, end)| json!(end.0.saturating_sub(lsn.0)));
            document.put(&format!("{kind}lsn"), lsn.map_or_else(unknown, |lsn| json!(lsn.to_string())));
            document.put(&format!("{kind}lag"), lag.unwrap_or_else(unknown));
        }
    }
    Value::Object(document.0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use primacy_core::instance::PersistentState;
    use primacy_core::quorum::Quorum;
    use primacy_core::status::SyncRole;
    use primacy_core::store::{self, Heartbeat, LeaseRecord, QuorumRecord, Record, WatchEvent};
    use primacy_core::{
        Config, DataDirId, Epoch, Incarnation, Input, MachineId, Node, Nonce, Position, Revision, Span, Time,
    };
    use std::sync::Arc;

    const TTL: Span = Span::secs(5);

    /// The node `me` after it has received a heartbeat of `leader` at time `received`.
    fn node(me: &str, leader: &str, received: Time) -> Node {
        let mut node = Node::new(
            Arc::new(Config::new(me.into(), TTL)),
            Incarnation(1),
            PersistentState::default(),
            None,
        );
        let lease = LeaseRecord {
            epoch: Epoch(3),
            holder: leader.into(),
            boot: Incarnation(7),
            machine: MachineId(0),
            nonce: Nonce(9),
            ttl: TTL,
            suspect_after: Span::secs(1),
            released: None,
        };
        let records =
            vec![Record::Lease(lease), Record::Heartbeat(Heartbeat::new(Epoch(3), Lsn(1_000), Nonce(0)))];
        drop(node.step(received, Input::Watch(WatchEvent::Changed(Revision(5), records))));
        node
    }

    fn leader<'a>(node: &'a Node, contents: &'a Contents, now: Time) -> Option<&'a str> {
        super::leader(node.config().me.as_str(), &node.status(now), contents)
    }

    fn contents(leader: &str) -> Contents {
        let mut contents = Contents { leader: Some((leader.to_owned(), None)), ..Contents::default() };
        for name in ["a", "b"] {
            contents.update_member(name, br#"{"state": "running", "xlog_location": 400}"#);
        }
        contents
    }

    #[test]
    fn leader_is_shown_only_with_a_current_heartbeat() {
        let received = Time(1_000_000);
        let contents = contents("a");
        let other = node("b", "a", received);
        let last = Time(received.0 + TTL.0 - 1);
        assert_eq!(leader(&other, &contents, last), Some("a"));
        assert_eq!(leader(&other, &contents, received + TTL), None);
        // The `leader` key alone does not make this member the leader.
        assert_eq!(leader(&node("a", "a", received), &contents, last), None);
    }

    #[test]
    fn lag_is_unknown_without_a_leader() {
        let received = Time(1_000_000);
        let contents = contents("a");
        let node = node("b", "a", received);
        assert_eq!(node.status(received).lag_bytes, Some(1_000));
        assert_eq!(node.status(received + TTL).lag_bytes, None);
        let document = |now: Time| {
            let cluster = cluster(
                "x",
                &contents,
                node.view(),
                leader(&node, &contents, now),
                node.status(now).leader_wal_end,
            );
            let members = cluster["members"].as_array().cloned().unwrap_or_default();
            members
                .into_iter()
                .map(|member| (member["role"].clone(), member["lag"].clone()))
                .collect::<Vec<_>>()
        };
        let replica = |lag: Value| (json!("replica"), lag);
        assert_eq!(document(received), [(json!("leader"), Value::Null), replica(json!(600))]);
        assert_eq!(document(received + TTL), [replica(json!("unknown")), replica(json!("unknown"))]);
    }

    #[test]
    fn sync_role_needs_the_recorded_data_dir_and_a_current_leader() {
        let received = Time(1_000_000);
        let contents = contents("a");
        let mut node = node("b", "a", received);
        let member = |name: &str, copy| {
            Record::Member(store::Member {
                name: name.into(),
                copy: DataDirId(copy),
                priority: 1,
                sync_priority: 1,
                fitness: Default::default(),
            })
        };
        let rule = |acks| {
            let members = [("b".into(), DataDirId(2)), ("c".into(), DataDirId(3))].into();
            Record::Quorum(QuorumRecord {
                epoch: Epoch(3),
                leader: "a".into(),
                leader_copy: DataDirId(1),
                quorum: Quorum { members, acks },
            })
        };
        let mut kinds = Vec::new();
        for (at, acks) in [(6, 1), (7, 2), (8, 0)] {
            let records = vec![member("b", 2), member("c", 4), rule(acks)];
            drop(node.step(received, Input::Watch(WatchEvent::Changed(Revision(at), records))));
            let kind = |name: &str| node.view().sync_role(&name.into());
            let early = received + Span::secs(1);
            let now = [Time(early.0 - 1), early].map(|now| node.status(now).sync_role);
            kinds.push((kind("b"), kind("c"), now));
            let led = leader(&node, &contents, early);
            assert_eq!(led.is_some(), acks == 0, "in synchronous mode the leader may have been replaced");
        }
        let expected = [Some(SyncRole::Quorum), Some(SyncRole::Sync), None];
        assert_eq!(kinds, expected.map(|kind| (kind, None, [kind, None])));
    }

    #[test]
    fn history_follows_epoch_records_with_stored_times() {
        use primacy_core::store::EpochRecord;
        let mut view = View::default();
        let at = |epoch, lsn| Position { epoch: Epoch(epoch), lsn: Lsn(lsn) };
        // The winner of epoch 3 was never promoted, and the timeline of epoch 5 is not verified yet.
        let forks = [(1, Some(at(0, 0))), (2, Some(at(1, 100))), (3, None), (4, Some(at(2, 200))), (5, None)];
        let mut contents = Contents {
            history: vec![json!([1, 100, "another reason", "then", "x"]), json!([2, 199, "", "never", "x"])],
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
        for (limit, document) in [(0, &expected[..]), (1, &expected[1..])] {
            let section = serde_json::Map::from_iter([("max_timelines_history".to_owned(), json!(limit))]);
            contents.dynamic = Some(primacy_store::records::dynamic_config::Stored { section, revision: 1 });
            assert_eq!(history(&view, &contents), document);
        }
    }
}
