//! Runs the core's pure policies in seeded simulations, each with its own faults and invariant.
//!
//! The checks only observe the world, so they add no states to the model checker.

mod clone_source;
mod document;
mod former_primary;
mod pooler;
mod replaced_reads;
mod retry;
mod routing;
mod schedule;
mod slots;
mod supervision;

use crate::invariants::Violation;
use crate::rng::Rng;
use crate::world::World;

/// Virtual time between two rounds of checks, in microseconds.
const INTERVAL_US: u64 = 2_000_000;

/// The state of the policy checks that follow the simulated cluster.
#[derive(Clone, Debug)]
pub(crate) struct Policies {
    clone_source: clone_source::Check,
    document: document::Check,
    former_primary: former_primary::Check,
    pooler: pooler::Check,
    replaced_reads: replaced_reads::Check,
    retry: retry::Check,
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
            clone_source: clone_source::Check::default(),
            document: document::Check::new(seed),
            former_primary: former_primary::Check::new(seed),
            pooler: pooler::Check::new(seed),
            replaced_reads: replaced_reads::Check::default(),
            retry: retry::Check::default(),
            routing: routing::Check::new(seed),
            schedule: schedule::Check::default(),
            slots: slots::Check::default(),
            supervision: supervision::Check::default(),
            rng: Rng::new(seed.rotate_left(16)),
            next_round: 0,
        }
    }

    /// Checks routing, and runs a round of the other checks if one is due. `roles_may_differ` is false if the last step
    /// changed no agent or server.
    #[inline]
    pub(crate) fn advance(&mut self, world: &World, roles_may_differ: bool) -> Result<(), Violation> {
        if roles_may_differ || self.routing.is_due(world.now) {
            self.routing.advance(world)?;
        }
        if roles_may_differ || self.replaced_reads.is_due() {
            self.replaced_reads.advance(world).map_err(violated("I62", "replaced primary"))?;
        }
        if world.now < self.next_round { Ok(()) } else { self.round(world) }
    }

    fn round(&mut self, world: &World) -> Result<(), Violation> {
        self.next_round = world.now + INTERVAL_US;
        let rng = &mut self.rng;
        self.clone_source.advance(world, rng).map_err(violated("I22", "clone source"))?;
        self.slots.advance(world, rng).map_err(violated("I23", "replication slots"))?;
        self.supervision.advance(world, rng).map_err(violated("I24", "supervision"))?;
        self.schedule.advance(world, rng).map_err(violated("I25", "schedule"))?;
        self.document.advance().map_err(violated("I47", "document"))?;
        self.former_primary.advance(world).map_err(violated("I49", "former primary"))?;
        self.pooler.advance(world).map_err(violated("I40", "pooler"))?;
        self.retry.advance(world, rng).map_err(violated("I26", "peer requests"))
    }
}

fn violated(id: &'static str, name: &'static str) -> impl Fn(String) -> Violation {
    move |description| Violation { id, what: format!("{name}: {description}") }
}
