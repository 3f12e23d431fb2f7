//! I42: a standby that has used up its disk reserve is stopped while there is a leader. I10 checks that a full primary hands over.

use crate::world::World;
use crate::world::event::HostId;
use crate::world::postgres::Process;
use primacy_core::instance::{Instance, Op};
use primacy_core::policy::disk_space::Level;
use primacy_core::{Conditions, Incarnation, Input, Role};

/// The number of checks for which an idle node may leave its exhausted standby running.
const PATIENCE: u8 = 8;

/// What one agent has reported about its host.
#[derive(Clone, Default)]
pub(crate) struct Space {
    boot: Incarnation,
    reported: Conditions,
    running_for: u8,
}

impl Space {
    /// The agent's report, if the conditions have changed. Every other agent has a reserve.
    pub(crate) fn measure(&mut self, world: &World, host: HostId) -> Option<Input> {
        let boot = world.hosts[usize::from(host)].boot;
        if self.boot != boot {
            *self = Space { boot, ..Space::default() };
        }
        let level = |host: HostId| {
            if world.hosts[usize::from(host)].postgres.full { Level::Exhausted } else { Level::Ample }
        };
        let others = (0..world.hosts.len() as HostId).filter(|other| *other != host);
        let conditions = Conditions {
            space: level(host),
            has_reserve: boot.0.is_multiple_of(2),
            others: others.map(|other| (world.setup.name(other).clone(), level(other))).collect(),
        };
        (std::mem::replace(&mut self.reported, conditions.clone()) != conditions)
            .then_some(Input::Conditions(conditions))
    }

    /// Checks the effect of the last report.
    pub(crate) fn check(&mut self, world: &World, host: HostId) -> Result<(), String> {
        let machine = &world.hosts[usize::from(host)];
        let Some(node) = machine.running().filter(|_| machine.boot == self.boot) else { return Ok(()) };
        let must_stop = self.reported.has_reserve
            && self.reported.space == Level::Exhausted
            && *node.role() == Role::Standby
            && node.is_leader_current(world.local(host))
            && !node.is_paused();
        let op = machine.order.as_ref().map(|(_, operation)| &operation.op);
        // The server may have stopped although the result of that operation has not reached the node.
        let runs = matches!(node.instance(), Instance::Standby { .. })
            && matches!(machine.postgres.process, Process::Recovery(_))
            && op != Some(&Op::Stop);
        self.running_for = if must_stop && runs { self.running_for + u8::from(op.is_none()) } else { 0 };
        if self.running_for > PATIENCE {
            return Err(format!("{} keeps running without a reserve", node.config().me));
        }
        Ok(())
    }
}
