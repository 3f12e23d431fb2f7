//! The bounds that all worlds of a cluster share. They narrow as the cluster grows, so that the search takes minutes.

use crate::worlds::restrict;
use primacy_sim::cluster::MEMBERS_MAX;
use primacy_sim::world::World;
use primacy_sim::world::enumerate::Bounds;
use primacy_sim::world::event::Event;
use std::ops::RangeInclusive;

/// A restriction, the numbers of members to which it applies, and its description.
struct Rule {
    members: RangeInclusive<usize>,
    restrict: fn(&World, &mut Vec<Event>),
    text: &'static str,
}

const RULES: [Rule; 10] = [
    Rule {
        members: 1..=MEMBERS_MAX,
        restrict: restrict::no_repairs,
        text: "one outage, which begins at any moment and lasts; only the liveness check repairs it",
    },
    Rule {
        members: 1..=MEMBERS_MAX,
        restrict: restrict::commits_before_failover,
        text: "one commit on the first primary, which each standby receives at any moment or never",
    },
    Rule {
        members: 1..=MEMBERS_MAX,
        restrict: restrict::until_new_primary,
        text: "one election; the search stops when a new primary accepts writes",
    },
    Rule {
        members: 1..=MEMBERS_MAX,
        restrict: restrict::prompt_failsafe_requests,
        text: "clocks are exact; requests take no time unless the outage stops them or the world delays one, which may then arrive after its timeout; \
             of PostgreSQL's operations only stops take time",
    },
    Rule {
        members: 1..=3,
        restrict: restrict::probes_after_fault,
        text: "after the outage, a standby's probe of the leader may fail even if the leader is reachable",
    },
    Rule {
        members: 4..=MEMBERS_MAX,
        restrict: restrict::accurate_probes,
        text: "a standby's probe fails only if the leader is unreachable; no response from etcd arrives after the request was repeated",
    },
    Rule {
        members: 4..=MEMBERS_MAX,
        restrict: restrict::probes_first,
        text: "standbys probe the leader as soon as that is due, in the order of their names",
    },
    Rule {
        members: 4..=5,
        restrict: restrict::fixed_order_if_frozen_or_without_store,
        text: "while an agent is frozen or etcd has no quorum, simultaneous timers and etcd requests of different members are explored in one order only",
    },
    Rule {
        members: 6..=MEMBERS_MAX,
        restrict: restrict::fixed_order,
        text: "simultaneous timers and etcd requests of different members are explored in one order only",
    },
    Rule {
        members: 6..=MEMBERS_MAX,
        restrict: restrict::replication_in_reverse_order,
        text: "standbys receive the commit in the reverse order of their names",
    },
];

fn rules(members: usize) -> impl Iterator<Item = Rule> {
    RULES.into_iter().filter(move |rule| rule.members.contains(&members))
}

/// The bounds of a world with this many outages.
pub(super) fn with_outages(outages: u8) -> Bounds {
    Bounds {
        epoch_max: 2,
        commits: 1,
        prompt: true,
        late_answers: true,
        faults: Some(outages),
        zombies: 1,
        doubts: true,
        replicate: true,
        slow_stops: true,
        ..Bounds::default()
    }
}

/// Removes the events that are outside the bounds.
pub(super) fn restrict(world: &World, events: &mut Vec<Event>) {
    rules(world.hosts.len()).for_each(|rule| (rule.restrict)(world, events));
}

/// Describes the bounds for a cluster of this many members.
pub(super) fn describe(members: usize) -> Vec<&'static str> {
    rules(members).map(|rule| rule.text).collect()
}
