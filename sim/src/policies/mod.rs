//! Runs the core's pure policies in seeded simulations, each with its own faults and invariant.
//!
//! The checks only observe the world, so they add no states to the model checker.

mod adopt;
mod adopt_running;
mod clone_source;
mod crash;
mod etcd_maintenance;
mod etcd_membership;
mod logical_slots;
mod pooler;
mod reclone_space;
mod retry;
mod rolling_restart;
mod routing;
mod schedule;
mod slots;
mod supervision;

use crate::invariants::Violation;
use crate::rng::Rng;
use crate::world::World;

/// Virtual time between two rounds of checks, in microseconds.
const INTERVAL_US: u64 = 2_000_000;

/// The state of all policy checks in one run.
#[derive(Clone, Debug)]
pub(crate) struct Policies {
    adopt: adopt::Check,
    adopt_running: adopt_running::Check,
    clone_source: clone_source::Check,
    crash: crash::Check,
    etcd_maintenance: etcd_maintenance::Check,
    etcd_membership: etcd_membership::Check,
    logical_slots: logical_slots::Check,
    pooler: pooler::Check,
    reclone_space: reclone_space::Check,
    retry: retry::Check,
    rolling_restart: rolling_restart::Check,
    routing: routing::Check,
    schedule: schedule::Check,
    slots: slots::Check,
    supervision: supervision::Check,
    rng: Rng,
    next_round: u64,
}

impl Policies {
    /// Creates the checks. Their faults are drawn from `seed`, independently of the world's faults.
    pub(crate) fn new(seed: u64) -> Policies {
        Policies {
            adopt: adopt::Check::default(),
            adopt_running: adopt_running::Check::default(),
            clone_source: clone_source::Check::default(),
            crash: crash::Check::new(seed),
            etcd_maintenance: etcd_maintenance::Check::new(seed),
            etcd_membership: etcd_membership::Check::new(seed),
            logical_slots: logical_slots::Check::new(seed),
            pooler: pooler::Check::new(seed),
            reclone_space: reclone_space::Check::new(seed),
            retry: retry::Check::default(),
            rolling_restart: rolling_restart::Check::new(seed),
            routing: routing::Check::new(seed),
            schedule: schedule::Check::default(),
            slots: slots::Check::default(),
            supervision: supervision::Check::default(),
            rng: Rng::new(seed.rotate_left(16)),
            next_round: 0,
        }
    }

    /// Checks routing, and runs a round of the other checks if one is due.
    pub(crate) fn advance(&mut self, world: &World) -> Result<(), Violation> {
        self.routing.advance(world)?;
        if world.now < self.next_round {
            return Ok(());
        }
        self.next_round = world.now + INTERVAL_US;
        let violated = |id, name| move |description| Violation { id, what: format!("{name}: {description}") };
        self.crash.advance().map_err(violated("I41", "crash of the primary"))?;
        self.etcd_membership.advance().map_err(violated("I28", "etcd membership"))?;
        self.etcd_maintenance.advance().map_err(violated("I29", "etcd maintenance"))?;
        self.rolling_restart.advance().map_err(violated("I30", "rolling restart"))?;
        self.logical_slots.advance().map_err(violated("I36", "logical slots"))?;
        self.pooler.advance().map_err(violated("I40", "pooler"))?;
        let rng = &mut self.rng;
        self.adopt.advance(world, rng).map_err(violated("I21", "adoption"))?;
        self.adopt_running.advance(world, rng).map_err(violated("I31", "running adoption"))?;
        self.clone_source.advance(world, rng).map_err(violated("I22", "clone source"))?;
        self.slots.advance(world, rng).map_err(violated("I23", "replication slots"))?;
        self.supervision.advance(world, rng).map_err(violated("I24", "supervision"))?;
        self.schedule.advance(world, rng).map_err(violated("I25", "schedule"))?;
        self.reclone_space.advance().map_err(violated("I32", "space for a clone"))?;
        self.retry.advance(world, rng).map_err(violated("I26", "peer requests"))
    }
}
