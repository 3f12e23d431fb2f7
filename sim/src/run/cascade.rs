//! Runs in which members have `replicatefrom` tags. The plan's ordinary faults then also strike the intermediate member.

use super::state::Run;
use crate::world::World;
use std::sync::Arc;

impl Run {
    /// The same run, which has not started yet, with a cascade: for one seed in eight, unless a driver runs the nodes or there are fewer than three. The
    /// tags form a cycle in a quarter of these runs, and a chain of all hosts in another quarter.
    pub(crate) fn with_cascade(&self, seed: u64) -> Option<Run> {
        if self.world.setup.outside || self.hosts() < 3 {
            return None;
        }
        let layout = self.world.setup.layout.with_upstream(2, 1);
        let layout = match seed % 32 {
            5 => layout.with_upstream(1, 2),
            13 | 21 => layout,
            29 => layout.with_upstream(0, 2),
            _ => return None,
        };
        let mut setup = Arc::clone(&self.world.setup);
        Arc::make_mut(&mut setup).layout = layout;
        let run = Run::in_world(World::new(setup), seed, &self.plan, self.trace.is_some());
        Some(Run { recording: self.recording.clone(), ..run })
    }
}
