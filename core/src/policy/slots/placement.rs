//! Which members have which slots.
//!
//! A member that can be promoted has the slots that it would need as the leader. Placement follows the members' tags and
//! not their current connections, because a slot must exist before it is needed.

use crate::policy::topology::{Topology, Upstream};
use crate::types::Name;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

/// The cluster's layout, as far as it determines the slots.
#[derive(Clone, Debug)]
pub struct Placement {
    /// The current or most recent leader.
    pub leader: Name,
    /// The replication tree, including absent members.
    pub topology: Topology,
    /// The members whose tags exclude them from failover.
    pub no_failover: BTreeSet<Name>,
    /// The members that delay their replay.
    pub delayed: BTreeSet<Name>,
    /// The leader is itself in recovery.
    pub standby_cluster: bool,
}

impl Placement {
    /// Whether `server` keeps a physical slot for `member`.
    pub fn has_member_slot(&self, server: &Name, member: &Name) -> bool {
        match self.topology.configured(member) {
            _ if server == member => false,
            Upstream::Archive => false,
            Upstream::Member(upstream) if upstream == *server => true,
            Upstream::Member(_) | Upstream::Leader => self.has_permanent_slots(server),
        }
    }

    /// Whether `server` creates the permanent physical slots.
    pub fn has_permanent_slots(&self, server: &Name) -> bool {
        *server == self.leader || !self.no_failover.contains(server)
    }

    /// Whether `server` has the permanent logical slots. Without a stream to the primary, no hot standby feedback protects
    /// the catalog rows that a copy needs. The feedback of a delayed standby would hold back `VACUUM` for the whole delay.
    pub fn has_logical_slots(&self, server: &Name) -> bool {
        let can_copy = !self.delayed.contains(server) && !self.topology.depends_on_archive(server);
        !self.standby_cluster && self.has_permanent_slots(server) && (can_copy || *server == self.leader)
    }

    /// Whether `server` must send hot standby feedback: for its own logical slots, or for those of one of `members` that
    /// streams through it.
    pub fn needs_feedback<'a>(&self, server: &Name, mut members: impl Iterator<Item = &'a Name>) -> bool {
        self.has_logical_slots(server)
            || members.any(|member| self.has_logical_slots(member) && self.path(member).contains(server))
    }

    /// `member` and the standbys through which it streams, nearest first. The last one streams from the leader.
    pub fn path(&self, member: &Name) -> Vec<Name> {
        // The members of a cycle count as streaming from the leader, so the path ends.
        let upstream = |name: &Name| match self.topology.configured(name) {
            Upstream::Member(upstream) => Some(upstream),
            Upstream::Leader | Upstream::Archive => None,
        };
        core::iter::successors(Some(member.clone()), upstream).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::policy::topology::Report;
    use crate::types::Epoch;

    /// `a` leads; `b` has no tags; `d` streams from the `nofailover` member `c`; `f` streams from the `nostream` member `e`;
    /// `g` has `nofailover`; `x` and `y` name each other.
    fn cluster() -> (Placement, Vec<Name>) {
        let from = |name: &str| Report { replicate_from: Some(name.into()), ..Report::default() };
        let tagged = [
            ("d", from("c")),
            ("e", Report { no_stream: true, ..Report::default() }),
            ("f", from("e")),
            ("x", from("y")),
            ("y", from("x")),
        ];
        let plain = ["a", "b", "c", "g"].map(|name| (name, Report::default()));
        let reports = tagged.into_iter().chain(plain).map(|(name, report)| (Name::from(name), report));
        let topology = Topology::new("a".into(), Epoch(1), reports.collect());
        let no_failover = ["a", "c", "g"].map(Name::from).into();
        let names = "a b c d e f g x y".split(' ').map(Name::from).collect();
        (
            Placement {
                leader: "a".into(),
                topology,
                no_failover,
                delayed: BTreeSet::new(),
                standby_cluster: false,
            },
            names,
        )
    }

    fn those(names: &[Name], test: impl Fn(&Name) -> bool) -> alloc::string::String {
        names.iter().filter(|name| test(name)).map(Name::as_str).collect()
    }

    #[test]
    fn nofailover_member_has_slots_only_for_members_behind_it() {
        let (placement, names) = cluster();
        let slots = |server: &str| those(&names, |member| placement.has_member_slot(&server.into(), member));
        assert_eq!(["a", "b", "c", "g"].map(slots), ["bcdfgxy", "acdfgxy", "d", ""]);
        assert_eq!(those(&names, |server| placement.has_permanent_slots(server)), "abdefxy");
    }

    #[test]
    fn logical_slots_need_a_stream_with_feedback() {
        let (mut placement, names) = cluster();
        assert_eq!(those(&names, |server| placement.has_logical_slots(server)), "abdxy");
        assert_eq!(those(&names, |server| placement.needs_feedback(server, names.iter())), "abcdxy");
        placement.delayed = ["a", "b"].map(Name::from).into();
        assert_eq!(those(&names, |server| placement.has_logical_slots(server)), "adxy");
        placement.standby_cluster = true;
        assert_eq!(those(&names, |server| placement.needs_feedback(server, names.iter())), "");
    }
}
