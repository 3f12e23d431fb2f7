//! Invariant I62: a client that reaches a replaced primary gets no answer once the successor can commit.
//!
//! The client reads after every step. The promise needs the old primary's agent and guard, and a `suspend_timeout`.

use crate::plan::name;
use crate::world::World;
use crate::world::event::HostId;
use crate::world::host::{Host, SimGuard};
use primacy_core::Epoch;
use primacy_core::instance::Op;

/// The time that an agent gets to act after it or its host has been stopped, in microseconds.
const REACTION_US: u64 = 50_000;

#[derive(Clone, Debug, Default)]
pub(super) struct Check {
    /// The host that has answered a stale read, and the true time of the first one.
    stale: Option<(HostId, u64)>,
}

impl Check {
    pub(super) fn is_due(&self) -> bool {
        self.stale.is_some()
    }

    pub(super) fn advance(&mut self, world: &World) -> Result<(), String> {
        let active = world.store.view.quorum_record.as_ref().map_or(Epoch(0), |record| record.epoch);
        let is_stale = |machine: &Host| answering_epoch(machine).is_some_and(|epoch| epoch < active);
        let found = (0..).zip(&world.hosts).find(|(_, machine)| is_stale(machine));
        let before = self.stale.take();
        let Some((host, _)) = found.filter(|_| !world.record.is_assumption_broken()) else { return Ok(()) };
        let since = before.filter(|(known, _)| *known == host).map_or(world.now, |(_, since)| since);
        self.stale = Some((host, since));
        if world.now > since + REACTION_US {
            return Err(format!("{} answers a client although epoch {active} is active", name(host)));
        }
        Ok(())
    }
}

/// The epoch of a primary that answers clients, and whose agent could prevent that.
fn answering_epoch(machine: &Host) -> Option<Epoch> {
    let node = machine.running().filter(|node| node.config().suspend_timeout.is_some())?;
    let is_leader = node.role().label() == "primary" && machine.guard != SimGuard::Dead;
    // A server that stops or starts has no clients.
    let is_changing =
        machine.order.as_ref().is_some_and(|(_, it)| matches!(it.op, Op::Stop | Op::StartInPlace));
    let answers = machine.postgres.can_acknowledge() && !machine.postgres.orphans && !is_changing;
    if is_leader && answers { Some(node.lease()?.epoch) } else { None }
}
