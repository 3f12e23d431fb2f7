//! Worlds with the default settings in which storage loses or damages flushed WAL. No commit is exempt from I4.

use super::defaults::{BASE, bounds};
use super::goals::{SYNC_COMMIT, WRITABLE};
use super::restrict::{commits_before_failover, fixed_order, new_primary, no_stalls, until_new_primary};
use super::spec::{Goal, WorldSpec};
use primacy_sim::world::World;
use primacy_sim::world::enumerate::Bounds;
use primacy_sim::world::event::{Event, Fault};

fn restrict(world: &World, events: &mut Vec<Event>) {
    for restrict in [no_stalls, fixed_order, commits_before_failover, until_new_primary] {
        restrict(world, events);
    }
}

pub(super) const CRASH: WorldSpec = WorldSpec {
    name: "default-crash-loses-wal",
    question: "does a primary that has lost WAL in a crash leave the lead to a standby that has it?",
    limits: "one commit; a crash of the primary's server that loses it; one order of timers; stops when a new primary accepts writes",
    bounds: || bounds(1),
    outage: &[Fault::WalLost(0, 1)],
    restrict,
    goals: &[SYNC_COMMIT, NOTICED, WRITABLE],
    ..BASE
};

pub(super) const DAMAGE: WorldSpec = WorldSpec {
    name: "default-crash-damages-wal",
    question: "is a primary stopped whose crash recovery ends at a damaged record?",
    limits: "two commits; a crash of the primary's server that damages the first; one order of timers; stops when a new primary \
         accepts writes",
    bounds: || Bounds { commits: 2, ..bounds(1) },
    outage: &[Fault::WalDamaged(0, 2)],
    ..CRASH
};

const fn power_failure(victim: u8) -> [Fault; 7] {
    use Fault::{HostDies, HostStarts, WalLost};
    [HostDies(0), HostDies(1), HostDies(2), WalLost(victim, 1), HostStarts(0), HostStarts(1), HostStarts(2)]
}

pub(super) const PRIMARY: WorldSpec = WorldSpec {
    name: "default-primary-loses-wal",
    question: "after a power failure of all hosts, is a commit kept that the primary's disk has lost?",
    limits: "one commit; all hosts restart together; one order of timers; stops when a new primary accepts writes",
    outage: &power_failure(0),
    ..CRASH
};

pub(super) const STANDBY: WorldSpec = WorldSpec {
    name: "default-standby-loses-wal",
    question: "after a power failure of all hosts, is a commit kept that a standby's disk has lost?",
    outage: &power_failure(1),
    goals: &[SYNC_COMMIT, LEADS_AGAIN],
    ..PRIMARY
};

const NOTICED: Goal = Goal {
    name: "a member reports that it lacks WAL",
    is_reached: |step| step.output.effects.contains(&"lacks_wal"),
};

const LEADS_AGAIN: Goal =
    Goal { name: "the last leader is writable again", is_reached: |step| new_primary(step.after) == Some(0) };
