//! Why nothing goes on by itself, and what a person can do about it: a member without data gets none, or nobody leads.

use super::InstanceManager;
use crate::host::clock::now;
use primacy_core::instance::Instance;
use primacy_core::quorum::SyncStandbys;
use primacy_core::store::{LeaseRecord, QuorumRecord};
use primacy_core::{DataDirId, Name, Node, Span, Time};

/// So long an election may take before anybody wonders.
const ELECTION: Span = Span::secs(10);

impl InstanceManager {
    /// Says so, if it is so. Whether there was something to say.
    pub(super) fn say_what_is_missing(&self) -> bool {
        let seen = self.board.lock();
        let why = seen.node.as_ref().and_then(|node| waits(node, now(), &self.settings.prefix));
        drop(seen);
        if let Some(unsaid) = why.as_ref().and_then(|why| self.complaint.is_due(now(), why)) {
            tracing::warn!(unsaid, "{}", why.as_deref().unwrap_or_default());
        }
        why.is_some()
    }
}

/// What a member waits for that may never come.
pub fn waits(node: &Node, now: Time, prefix: &str) -> Option<String> {
    let (reign, rule) = (node.view().reign.as_ref()?, node.view().rule.as_deref());
    if node.needs_operator().is_some() {
        return None;
    }
    match node.instance() {
        Instance::Primary { followers, acks, .. } if *acks == SyncStandbys::block_commits() => {
            let wanted = node.config().acks;
            let members = followers.keys().filter_map(|name| node.view().members.get(name));
            let able = members.filter(|member| member.may_acknowledge()).count();
            (node.config().strict && able < wanted).then(|| {
                format!(
                    "nobody is let in before {wanted} standbys stream that may acknowledge commits (synchronous_mode_strict), and \
                     {able} do"
                )
            })
        }
        Instance::Absent => missing(node, reign, rule?, now, prefix),
        Instance::Standby { .. } => leaderless(node, reign, rule, now, prefix),
        _ => None,
    }
}

/// Who would have to come for somebody to lead, once there was time for an election.
fn leaderless(
    node: &Node,
    reign: &LeaseRecord,
    rule: Option<&QuorumRecord>,
    now: Time,
    prefix: &str,
) -> Option<String> {
    let over = if reign.released.is_some() { node.unchanged_since() } else { node.lease_expiry(reign) };
    if now < over + ELECTION {
        return None;
    }
    let Some(rule) = rule else {
        return Some(format!(
            "needs an operator: nobody leads, and {prefix}primacy/rule, which says who may, is gone from the store; stop all \
             agents, run `primacy rebuild-store` where the data goes furthest, and start them"
        ));
    };
    let pledges = &node.view().pledges;
    let takes_part = |name: &Name, copy: DataDirId| {
        pledges
            .get(name)
            .is_some_and(|pledge| pledge.held && pledge.epoch == reign.epoch && pledge.copy == copy)
    };
    let (there, away): (Vec<_>, Vec<_>) =
        rule.quorum.members.iter().partition(|(name, copy)| takes_part(name, **copy));
    let names = |members: &[(&Name, &DataDirId)]| {
        members.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(", ")
    };
    let needed = rule.quorum.seals_needed();
    let best = there.iter().max_by_key(|(name, _)| pledges.get(*name).map(|pledge| pledge.position));
    let others = match best {
        Some((best, _)) if there.len() >= needed => {
            format!(", or for {best}, which has the most of the others")
        }
        _ if away.is_empty() => String::new(),
        _ => format!(
            ", or for {} of these to take part in an election: {}",
            needed - there.len(),
            names(&away)
        ),
    };
    Some(format!(
        "nobody leads: waits for {}, which led last{others}; `primacy failover` lets another member lead, and says first what \
         may be lost",
        rule.leader
    ))
}

/// Who has data to copy.
fn missing(node: &Node, reign: &LeaseRecord, rule: &QuorumRecord, now: Time, prefix: &str) -> Option<String> {
    let (view, me) = (node.view(), &node.config().me);
    if reign.holder != *me && reign.released.is_none() && now < node.lease_expiry(reign) {
        return None;
    }
    let others = |names: &mut dyn Iterator<Item = &Name>| {
        names.filter(|name| *name != me).map(Name::as_str).collect::<Vec<_>>().join(", ")
    };
    let elected = others(&mut rule.quorum.members.keys().chain([&rule.leader]));
    let have_data = view.members.values().filter(|member| member.copy != DataDirId(0));
    let unlisted = others(&mut have_data.map(|member| &member.name));
    Some(if !elected.is_empty() {
        format!("there is no data here, and no primary to copy from: waits until one of {elected} leads")
    } else if !unlisted.is_empty() {
        format!(
            "needs an operator: there is no data here, and none of the members that have some ({unlisted}) leads by itself: \
             let one of them lead with `primacy failover`"
        )
    } else {
        format!(
            "needs an operator: there is no data here, and no other member has any of this cluster: put the data directory \
             back; or, to begin with an empty cluster, stop the agents, delete the keys below {prefix} (etcdctl del --prefix \
             {prefix}) and start them"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use primacy_core::instance::{Data, Observation};
    use primacy_core::quorum::Quorum;
    use primacy_core::store::{Member, Record, Response, View, WalSeal, WatchEvent};
    use primacy_core::*;
    use std::sync::Arc;

    const TTL: Span = Span::secs(5);

    /// What `b` misses, `after` so long without a sign of life of `holder`, where these could be elected and `c` has data,
    /// or hasn't.
    fn missed(holder: &str, electable: &[&str], after: Span, data: bool) -> Option<String> {
        let (node, at) = node(Instance::Absent, holder, electable, 0, data);
        waits(&node, at + after, "/service/x/")
    }

    /// `b` as it is told so, and when.
    fn node(instance: Instance, holder: &str, electable: &[&str], acks: usize, data: bool) -> (Node, Time) {
        let mut node = Node::new(Arc::new(Config::new("b".into(), TTL)), Incarnation(1), Default::default());
        let reign = LeaseRecord {
            epoch: Epoch(1),
            holder: holder.into(),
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
            leader: holder.into(),
            leader_copy: DataDirId(5),
            quorum: Quorum { members, acks },
        };
        let c = Member { name: "c".into(), copy: DataDirId(u64::from(data)), priority: 0, sync_priority: 1 };
        let records = vec![Record::Reign(reign), Record::Rule(rule), Record::Member(c)];
        let news = WatchEvent::Changed(Revision(9), records);
        let at = Time(1_000_000_000);
        drop(node.handle(at, Input::Instance(Observation { instance, ..Observation::NOTHING })));
        drop(node.handle(at, Input::News(news)));
        (node, at)
    }

    #[test]
    fn who_would_have_to_come_for_somebody_to_lead_is_said() {
        let position = |lsn| Position { epoch: Epoch(1), lsn: Lsn(lsn) };
        let data = Data { system: SystemId(1), position: position(9), forks: Arc::default() };
        let standby = Instance::Standby { data, source: None, streaming: false, ready: true, starved: false };
        let said = |electable: &[&str], acks, pledges: &[(&str, u64)], after| {
            let (mut node, at) = node(standby.clone(), "a", electable, acks, true);
            let pledges = pledges.iter().map(|(name, lsn)| {
                let (member, epoch, copy) = ((*name).into(), Epoch(1), DataDirId(4));
                Record::Pledge(WalSeal { member, epoch, held: true, position: position(*lsn), copy })
            });
            drop(node.handle(at, Input::News(WatchEvent::Changed(Revision(10), pledges.collect()))));
            waits(&node, at + after, "/service/x/")
        };
        let late = TTL + ELECTION;
        assert_eq!(said(&["b", "c"], 1, &[], late - Span(1)), None);
        let why = said(&["b", "c"], 1, &[("b", 5)], late).expect("nobody leads");
        assert!(
            why.contains("for a, which led last, or for 1 of these") && why.contains("election: c;"),
            "{why}"
        );
        let why = said(&["b", "c"], 1, &[("b", 5), ("c", 7)], late).expect("nobody leads");
        assert!(why.contains("or for c, which has the most"), "{why}");
        let why = said(&[], 0, &[], late).expect("nobody leads");
        assert!(why.contains("for a, which led last; `primacy failover`"), "{why}");
    }

    #[test]
    fn that_somebody_has_deleted_the_rule_is_said() {
        let data = Data { system: SystemId(1), position: Position::default(), forks: Arc::default() };
        let standby = Instance::Standby { data, source: None, streaming: false, ready: true, starved: false };
        let (mut node, at) = node(standby, "a", &["b"], 0, true);
        drop(node.handle(at, Input::News(WatchEvent::Interrupted)));
        let read = (1..9).map(OpId).find(|id| {
            let view = View { as_of: Revision(11), rule: None, ..node.view().clone() };
            let before = node.view().as_of;
            drop(node.handle(at, Input::Answered(*id, Response::Read(Some(view)))));
            node.view().as_of > before
        });
        assert!(read.is_some(), "it has read again");
        assert_eq!(waits(&node, at + TTL, "/service/x/"), None);
        let why = waits(&node, at + TTL + ELECTION, "/service/x/").expect("nobody leads");
        assert!(why.contains("/service/x/primacy/rule") && why.contains("rebuild-store"), "{why}");
    }

    #[test]
    fn whom_it_waits_for_is_said_once_the_lease_has_lapsed() {
        assert_eq!(missed("a", &["b"], TTL - Span(1), true), None);
        assert!(missed("a", &["b"], TTL, true).is_some_and(|why| why.ends_with("until one of a leads")));
    }

    #[test]
    fn who_had_the_only_copy_is_told_what_can_be_done() {
        let why = missed("b", &[], Span::ZERO, false).expect("nobody leads");
        assert!(why.contains("etcdctl del --prefix /service/x/"), "{why}");
    }

    /// The keys say what its copy belongs to.
    #[test]
    fn nobody_is_told_to_delete_the_keys_while_another_member_has_data() {
        let why = missed("b", &[], Span::ZERO, true).expect("nobody leads");
        assert!(why.contains("(c)") && why.contains("primacy failover") && !why.contains("etcdctl"), "{why}");
    }
}
