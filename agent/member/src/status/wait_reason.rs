//! Explains to operators why a member is blocked, and how to unblock it.

use crate::settings::STORE;
use primacy_core::status::Blocked;
use primacy_core::{Name, Node, Position, Strict, Time, lineage};

/// A part of the reason of a member that would be rewound if the last leader returned.
pub const HAS_MORE_WAL: &str = "this member has WAL that";

/// A part of the reason of a primary that lacks the standbys for strict mode.
pub const LACKS_STANDBYS: &str = "are blocked by synchronous_mode_strict";

/// The remedy where nobody has asked for strict mode.
const AUTOMATIC_STRICT: &str = ". It applies by default, because the cluster has a spare standby. Start a standby, run `primacy \
    forget` for those that are gone for good, or allow commits on one host with `primacy edit-config --set \
    synchronous_mode_strict=false`";

/// Describes a wait that may never end without an operator, if there is one. `prefix` is the cluster's key prefix in etcd.
pub fn wait_reason(node: &Node, now: Time, prefix: &str) -> Option<String> {
    if let Some(source) = primacy_core::policy::restore::awaited_source(node.view())
        .filter(|it| node.is_replaced() && **it != node.config().me)
    {
        let own = node.instance().data().map(|data| data.system);
        let cluster = node.view().initialize.as_ref()?.system;
        let has_copy = node.view().quorum_record.as_ref()?.quorum.members.contains_key(&node.config().me);
        if own != cluster {
            return (!has_copy).then(|| format!("the cluster has been upgraded; waiting to clone {source}, or another member that has the new version"));
        }
        return Some(format!(
            "a restore has replaced this member's data; waiting for {source}, which has the restored copy. If {source} is lost, \
             restore and accept a copy on another member"
        ));
    }
    Some(match node.status(now).blocked? {
        Blocked::SyncStandbysMissing { required, streaming } => format!(
            "{} {LACKS_STANDBYS}: {streaming} of {required} required synchronous standbys are \
             streaming{}",
            if node.is_primary(now) { "commits" } else { "clients" },
            if node.config().strict == Strict::Automatic { AUTOMATIC_STRICT } else { "" }
        ),
        _ if node.has_handed_over() => format!(
            "this member has handed over, because it cannot reach {STORE}; restore the connection, so that it follows the new \
             primary"
        ),
        // The cached records are outdated, and no command can change them.
        _ if node.is_store_stale() => format!("this member cannot read from {STORE}, and no leader can be elected without it. Start \
             the {STORE} members that are down, or restore the connection; `primacy doctor` shows their state"),
        Blocked::QuorumRecordMissing => format!(
            "needs an operator: there is no leader, and no election is possible because {prefix}primacy/rule is missing \
             from {STORE}. Stop all agents, run `primacy rebuild-store` on the member with the most WAL, and start them again"
        ),
        Blocked::NoLeader { last_leader, .. } if last_leader == node.config().me && has_other_data_dir(node) =>
            "there is no leader; this member has led last, but with another data directory. Stop the agent and put that directory \
             back, which loses nothing; if it is lost, `primacy failover` promotes a member, after showing what that loses"
            .to_owned(),
        Blocked::NoLeader { last_leader, .. } if last_leader != node.config().me && has_more_wal(node) == Some(true) => format!(
            "there is no leader; waiting for the last leader {last_leader}, but {HAS_MORE_WAL} {last_leader} lacks, and discards \
             it if {last_leader} leads again. If {last_leader} has served no clients since a forced failover, leave it stopped and \
             run `primacy failover --candidate {}` to keep that WAL; otherwise start it",
            node.config().me
        ),
        Blocked::NoLeader { last_leader, best: None, absent, .. } if last_leader == node.config().me && absent.is_empty() =>
            "there is no leader; only this member can be elected, and its log shows why it has not become the primary. Correct \
             that, or stop its agent and promote another member with `primacy failover --candidate NAME`"
            .to_owned(),
        Blocked::NoLeader { last_leader, best, more_needed, absent } => {
            let alternative = match best {
                Some(best) => format!(", or for {best}, which has the most WAL of the other members"),
                None if absent.is_empty() => String::new(),
                None => {
                    format!(", or for {more_needed} of these members to join the election: {}", list(&absent))
                }
            };
            format!(
                "there is no leader; waiting for the last leader {last_leader}{alternative}. Starting them loses \
                 nothing; if they are lost, `primacy failover` promotes another member, after showing what that loses"
            )
        }
        Blocked::WalMissing { replicated, absent } if absent.is_empty() => format!(
            "there is no leader; storage has lost WAL that was replicated up to {replicated}, and the member with the most WAL \
             has not become the primary. Its log shows why; `primacy failover` promotes another one, after showing what that loses"
        ),
        Blocked::WalMissing { replicated, absent } => format!(
            "there is no leader; storage has lost WAL that was replicated up to {replicated}, and only these members can still \
             have it: {}. Starting them loses nothing; if they are lost, `primacy failover --accept-loss` promotes another member",
            list(&absent)
        ),
        Blocked::NoCloneSource { electable, .. } if !electable.is_empty() => format!(
            "this member has no data directory and no primary to clone from; waiting for one of these members to become \
             leader: {}{}",
            list(&electable),
            kept_objects(prefix)
        ),
        Blocked::NoCloneSource { with_data, .. } if !with_data.is_empty() => format!(
            "needs an operator: this member has no data directory, and no member with data ({}) can be elected \
             automatically. Put this member's data directory back if it still exists; otherwise `primacy failover` \
             promotes one of them, after showing what that loses",
            list(&with_data)
        ),
        Blocked::NoCloneSource { .. } => format!(
            "needs an operator: no member has a data directory of this cluster. Check that the volume is mounted, and put \
             the data directory back or restore a backup. To start with an empty cluster instead, stop all agents, run \
             `primacy remove` and start them again{}",
            kept_objects(prefix)
        ),
    })
}

/// The remedy for a cluster on Kubernetes whose volumes were deleted, but whose store was kept.
fn kept_objects(prefix: &str) -> String {
    let scope = prefix.trim_end_matches('/').rsplit('/').next().filter(|_| STORE.get() == "Kubernetes");
    let remedy = |scope| {
        format!(
            ". If all volumes were deleted in order to start afresh, uninstall, run `kubectl delete configmap/{scope}-primacy \
         endpointslice/{scope}-primary`, and install again"
        )
    };
    scope.map(remedy).unwrap_or_default()
}

/// Whether the local WAL continues beyond the last leader's history.
fn has_more_wal(node: &Node) -> Option<bool> {
    let view = node.view();
    let data = node.instance().data()?;
    let record = view.quorum_record.as_ref()?;
    let is_leaders = view.epochs.get(&data.position.epoch).is_some_and(|it| it.holder == record.leader);
    // A forced claim publishes the end of its WAL, and has no timeline until its promotion.
    let is_forced = record.quorum.members.is_empty() && record.epoch < view.epoch();
    let is_ahead =
        || Some(data.position > Position { epoch: record.epoch, lsn: view.heartbeat.as_ref()?.end });
    let has_diverged = data.position.epoch < record.epoch
        && !lineage::contains(view, record.epoch, node.persistent_state(), data)?;
    Some(has_diverged || is_forced && !is_leaders && is_ahead()?)
}

/// Whether the local data directory is not the one of the last leader.
fn has_other_data_dir(node: &Node) -> bool {
    node.view()
        .quorum_record
        .as_ref()
        .is_some_and(|record| record.leader_copy != node.persistent_state().copy)
}

fn list(names: &[Name]) -> String {
    names.iter().map(Name::as_str).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use primacy_core::instance::Instance;
    use primacy_core::instance::{Data, Observation};
    use primacy_core::quorum::Quorum;
    use primacy_core::store::{LeaseRecord, QuorumRecord};
    use primacy_core::store::{Member, Record, Response, View, WalSeal, WatchEvent};
    use primacy_core::*;
    use std::sync::Arc;

    const TTL: Span = Span::secs(5);

    /// The time that an election may take before the wait is reported.
    const ELECTION: Span = Span::secs(10);

    /// The wait reason of `b`, which has no data directory, `after` the last heartbeat of `leader`. `data` says whether
    /// the member `c` has a data directory.
    fn without_data(leader: &str, electable: &[&str], after: Span, data: bool) -> Option<String> {
        let (node, at) = node(Instance::Absent, leader, electable, 0, data);
        wait_reason(&node, at + after, "/service/x/")
    }

    /// The node `b` in such a cluster, and the time of its last input.
    fn node(instance: Instance, leader: &str, electable: &[&str], acks: usize, data: bool) -> (Node, Time) {
        let mut node =
            Node::new(Arc::new(Config::new("b".into(), TTL)), Incarnation(1), Default::default(), None);
        let lease = LeaseRecord {
            epoch: Epoch(1),
            holder: leader.into(),
            boot: Incarnation(2),
            machine: MachineId(0),
            nonce: Nonce(3),
            ttl: TTL,
            suspect_after: Span::ZERO,
            released: None,
        };
        let members = electable.iter().map(|name| ((*name).into(), DataDirId(4))).collect();
        let rule = QuorumRecord {
            epoch: Epoch(1),
            leader: leader.into(),
            leader_copy: DataDirId(5),
            quorum: Quorum { members, acks },
        };
        let c = Member {
            name: "c".into(),
            copy: DataDirId(u64::from(data)),
            priority: 0,
            sync_priority: 1,
            fitness: Default::default(),
        };
        let records = vec![Record::Lease(lease), Record::Quorum(rule), Record::Member(c)];
        let event = WatchEvent::Changed(Revision(9), records);
        let at = Time(1_000_000_000);
        drop(node.step(at, Input::Instance(Observation { instance, ..Observation::NOTHING })));
        drop(node.step(at, Input::Watch(event)));
        let view = View { as_of: Revision(9), ..node.view().clone() };
        for id in 1..9 {
            drop(node.step(at, Input::Response(OpId(id), Response::Read(Some(view.clone())))));
        }
        (node, at)
    }

    #[test]
    fn recommends_no_failover_without_etcd() {
        let data = Data { system: SystemId(1), position: Position::default(), forks: Arc::default() };
        let standby = Instance::Standby { data, source: None, streaming: false, ready: true, starved: false };
        let (mut node, at) = node(standby, "a", &["b"], 0, true);
        drop(node.step(at, Input::Watch(WatchEvent::Interrupted)));
        let text = wait_reason(&node, at + TTL + ELECTION, "/service/x/").expect("no leader");
        assert!(text.contains("cannot read from etcd") && !text.contains("primacy failover"), "{text}");
    }

    #[test]
    fn names_the_members_that_an_election_needs() {
        let position = |lsn| Position { epoch: Epoch(1), lsn: Lsn(lsn) };
        let data = Data { system: SystemId(1), position: position(9), forks: Arc::default() };
        let standby = Instance::Standby { data, source: None, streaming: false, ready: true, starved: false };
        let reason = |electable: &[&str], acks, seals: &[(&str, u64)], after| {
            let (mut node, at) = node(standby.clone(), "a", electable, acks, true);
            let seals = seals.iter().map(|(name, lsn)| {
                let member = (*name).into();
                let epoch = Epoch(1);
                let copy = DataDirId(4);
                Record::WalSeal(WalSeal { member, epoch, held: true, position: position(*lsn), copy })
            });
            drop(node.step(at, Input::Watch(WatchEvent::Changed(Revision(10), seals.collect()))));
            wait_reason(&node, at + after, "/service/x/")
        };
        let late = TTL + ELECTION;
        assert_eq!(reason(&["b", "c"], 1, &[], late - Span(1)), None);
        let text = reason(&["b", "c"], 1, &[("b", 5)], late).expect("no leader");
        assert!(
            text.contains("for the last leader a, or for 1 of these") && text.contains("election: c."),
            "{text}"
        );
        let text = reason(&["b", "c"], 1, &[("b", 5), ("c", 7)], late).expect("no leader");
        assert!(text.contains("or for c, which has the most"), "{text}");
        let text = reason(&[], 0, &[], late).expect("no leader");
        assert!(text.contains("for the last leader a. Starting them"), "{text}");
    }

    #[test]
    fn warns_that_an_interrupted_forced_failover_would_discard_wal() {
        let position = Position { epoch: Epoch(1), lsn: Lsn(9) };
        let data = Data { system: SystemId(1), position, forks: Arc::default() };
        let standby = Instance::Standby { data, source: None, streaming: false, ready: true, starved: false };
        for (end, advice) in [(Lsn(8), "failover --candidate b"), (Lsn(9), "loses nothing")] {
            let (mut node, at) = node(standby.clone(), "a", &[], 0, true);
            let lease =
                LeaseRecord { epoch: Epoch(2), ..LeaseRecord::clone(node.view().lease.as_ref().unwrap()) };
            let heartbeat = primacy_core::store::Heartbeat::new(Epoch(2), end, Nonce(0));
            let claim = vec![Record::Lease(lease), Record::Heartbeat(heartbeat)];
            drop(node.step(at, Input::Watch(WatchEvent::Changed(Revision(10), claim))));
            let text = wait_reason(&node, at + TTL + ELECTION, "/service/x/").expect("no leader");
            assert!(text.contains(advice), "{text}");
        }
    }

    #[test]
    fn reports_a_deleted_quorum_record() {
        let data = Data { system: SystemId(1), position: Position::default(), forks: Arc::default() };
        let standby = Instance::Standby { data, source: None, streaming: false, ready: true, starved: false };
        let (mut node, at) = node(standby, "a", &["b"], 0, true);
        drop(node.step(at, Input::Watch(WatchEvent::Interrupted)));
        let read = (1..9).map(OpId).find(|id| {
            let view = View { as_of: Revision(11), quorum_record: None, ..node.view().clone() };
            let before = node.view().as_of;
            drop(node.step(at, Input::Response(*id, Response::Read(Some(view)))));
            node.view().as_of > before
        });
        assert!(read.is_some(), "the node has read the store again");
        assert_eq!(wait_reason(&node, at + TTL, "/service/x/"), None);
        let text = wait_reason(&node, at + TTL + ELECTION, "/service/x/").expect("no leader");
        assert!(text.contains("/service/x/primacy/rule") && text.contains("rebuild-store"), "{text}");
    }

    #[test]
    fn names_clone_sources_once_the_lease_has_expired() {
        assert_eq!(without_data("a", &["b"], TTL - Span(1), true), None);
        assert!(
            without_data("a", &["b"], TTL, true)
                .is_some_and(|text| text.ends_with("one of these members to become leader: a"))
        );
    }

    #[test]
    fn gives_a_remedy_when_the_only_data_directory_is_gone() {
        let text = without_data("b", &[], Span::ZERO, false).expect("no leader");
        assert!(text.contains("`primacy remove`"), "{text}");
    }

    /// Without the keys, that member's data directory would belong to no cluster.
    #[test]
    fn never_advises_deleting_keys_while_another_member_has_data() {
        let text = without_data("b", &[], Span::ZERO, true).expect("no leader");
        assert!(
            text.contains("(c)") && text.contains("primacy failover") && !text.contains("primacy remove"),
            "{text}"
        );
    }
}
