//! A world in which the third host streams through the second.

use super::spec::{Goal, NAMES};
use primacy_core::Config;
use primacy_sim::world::World;
use primacy_sim::world::enumerate::{ANY, Bounds};
use primacy_sim::world::layout::Layout;
use primacy_sim::world::postgres::Process;

/// The third member has the tag `replicatefrom: b`.
pub(super) const LAYOUT: Layout = Layout::FLAT.with_upstream(2, 1);

/// The third member's priority lets it win an election against its upstream.
pub(super) fn configure(config: &mut Config) {
    if config.me.as_str() == NAMES[2] {
        config.priority = 2;
    }
}

pub(super) fn bounds() -> Bounds {
    Bounds {
        epoch_max: 2,
        commits: 1,
        prompt: true,
        faults: Some(1),
        agent_dies: ANY,
        host_dies: ANY,
        replicate: true,
        slow_stops: true,
        ..Bounds::default()
    }
}

fn is_writable(world: &World) -> bool {
    world.hosts[2].postgres.process == Process::Primary
}

pub(super) const GOALS: &[Goal] = &[
    Goal {
        name: "a cascaded standby falls back to the leader",
        is_reached: |step| step.before.streams(2) == Some(1) && step.after.streams(2) == Some(0),
    },
    Goal {
        name: "a standby returns to its upstream",
        is_reached: |step| step.before.streams(2) == Some(0) && step.after.streams(2) == Some(1),
    },
    Goal {
        name: "a cascaded standby is promoted",
        is_reached: |step| is_writable(step.after) && !is_writable(step.before),
    },
];
