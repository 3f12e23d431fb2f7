//! Runs whose caller applies every event and chooses its time. The run only checks the invariants.

use super::state::Run;
use crate::conformance::Monitor;
use crate::plan::{Plan, PlanSettings};
use crate::world::World;
use crate::world::event::HostId;

impl Run {
    /// A run without a plan. The caller changes its world and then calls [`Run::apply_external`].
    pub(crate) fn checking(world: World, seed: u64) -> Run {
        let ttl_ms = world.setup.configs[0].ttl.0 / 1_000;
        let settings = PlanSettings { clock_ppm: vec![0; world.hosts.len()], ..PlanSettings::quiet(ttl_ms) };
        let plan = Plan { settings, faults: Vec::new(), length_ms: 0, loses_leader: false };
        // Invariant I48 needs to see each change separately.
        Run { conformance: Monitor::default(), inquiries: None, ..Run::in_world(world, seed, &plan, false) }
    }

    /// Records, for invariant I18, whether this host has a successor now that its agent asks for one.
    pub(crate) fn record_successor(&mut self, host: HostId) {
        self.failover_history.record_successor(&self.world, host);
    }
}
