//! Two sites of two hosts each, with `synchronous_cross_site: prefer_remote`.

use super::goals::{SYNC_COMMIT, WRITABLE};
use super::restrict::{commits_before_failover, no_repairs, no_stalls, until_new_primary};
use super::spec::{DEFAULT, Goal, WorldSpec};
use primacy_sim::world::World;
use primacy_sim::world::enumerate::{ANY, Bounds};
use primacy_sim::world::layout::Layout;
use primacy_sim::world::postgres::Process;

pub(super) const TWO_SITES: WorldSpec = WorldSpec {
    name: "two-sites",
    question: "with two hosts in each of two sites, does a commit survive the loss of the primary's site, host by host?",
    limits: "four hosts, one commit, power loss of any two hosts, no repair, no stalled request, exact clocks; operations take \
         no time; stops when a new primary accepts writes",
    hosts: 4,
    layout: Layout::in_pairs(4),
    configure: |config| config.acks = 1,
    bounds: || Bounds {
        epoch_max: 2,
        commits: 1,
        prompt: true,
        faults: Some(2),
        host_dies: ANY,
        replicate: true,
        ..Bounds::default()
    },
    restrict: |world, events| {
        for restrict in [no_repairs, no_stalls, commits_before_failover, until_new_primary] {
            restrict(world, events);
        }
    },
    goals: &[SYNC_COMMIT, WRITABLE, LOCAL_FAILOVER, LOCAL_STANDBY_REMOVED, SITE_LOST],
    ..DEFAULT
};

fn is_primary(world: &World, host: usize) -> bool {
    world.hosts[host].postgres.process == Process::Primary
}

fn acks(world: &World) -> usize {
    world.store.view.quorum_record.as_ref().map_or(0, |record| record.quorum.acks)
}

const LOCAL_FAILOVER: Goal = Goal {
    name: "the standby in the primary's site is promoted",
    is_reached: |step| is_primary(step.after, 1) && !is_primary(step.before, 1),
};

const LOCAL_STANDBY_REMOVED: Goal = Goal {
    name: "the quorum shrinks after the local standby has failed",
    is_reached: |step| !step.before.hosts[1].up && acks(step.before) == 2 && acks(step.after) == 1,
};

const SITE_LOST: Goal = Goal {
    name: "a remote standby is promoted after a synchronous commit and the loss of the primary's site",
    is_reached: |step| {
        let is_promoted = (2..4).any(|host| is_primary(step.after, host) && !is_primary(step.before, host));
        let is_lost = step.before.hosts[..2].iter().all(|machine| !machine.up) && acks(step.before) == 2;
        is_lost && is_promoted && step.before.record.promised.values().any(|end| end.0 > 1)
    },
};
