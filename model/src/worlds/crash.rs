//! The world in which a failover may replace crash recovery.

use super::goals::WRITABLE;
use super::initial::healthy;
use super::restrict::{commits_before_failover, no_repairs, until_new_primary};
use super::spec::{DEFAULT, Goal, WorldSpec};
use primacy_sim::world::enumerate::{ANY, Bounds};
use primacy_sim::world::event::Fault;

pub(super) const WORLD: WorldSpec = WorldSpec {
    name: "crash-failover",
    question: "does a failover that replaces crash recovery keep the commits that did not wait for a standby?",
    limits: "three hosts, one commit, a crash of the primary's server, then one power loss, stalled request or failed inquiry; \
         answers arrive in order or never; no repair, exact clocks; stops when a new primary accepts writes",
    hosts: 3,
    configure: |config| {
        config.acks = 1;
        config.crash_failover = config.me.as_str() == "a";
    },
    prepare: |world| {
        healthy(world);
        world.host(0).postgres.hasty = true;
    },
    bounds: || Bounds {
        epoch_max: 2,
        commits: 1,
        prompt: true,
        faults: Some(2),
        host_dies: ANY,
        replicate: true,
        ..Bounds::default()
    },
    outage: &[Fault::PostgresDies(0)],
    restrict: |world, events| {
        for restrict in [no_repairs, commits_before_failover, until_new_primary] {
            restrict(world, events);
        }
    },
    goals: &[FAILS_OVER, RECOVERS, WRITABLE],
    ..DEFAULT
};

const FAILS_OVER: Goal = Goal {
    name: "the leader chooses a failover after a commit",
    is_reached: |step| step.before.spent.commits > 0 && step.output.effects.contains(&"crash_failover"),
};

const RECOVERS: Goal = Goal {
    name: "the leader chooses a long recovery",
    is_reached: |step| step.output.effects.contains(&"crash_recovery"),
};
