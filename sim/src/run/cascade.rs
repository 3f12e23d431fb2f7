//! Runs in which members have `replicatefrom` tags. The plan's ordinary faults then also strike the intermediate member.

use super::setup::setup;
use super::state::Run;
use crate::plan::Plan;
use crate::world::World;
use primacy_core::Command;
use std::sync::Arc;

impl Run {
    /// The additional run with a cascade, for one seed in eight. In a quarter of these runs the tags form a cycle.
    pub(crate) fn with_cascade(seed: u64, plan: &Plan, with_trace: bool) -> Option<Run> {
        let names = match seed % 32 {
            5 => ["a", "b<c", "c<b"],
            13 | 21 => ["a", "b", "c<b"],
            29 => ["a<c", "b", "c<b"],
            _ => return None,
        };
        let mut setup = setup(plan, false);
        for (config, name) in Arc::make_mut(&mut setup).configs.iter_mut().zip(names) {
            Arc::make_mut(config).me = name.into();
        }
        Some(Run::in_world(World::new(setup), seed, plan, with_trace))
    }

    /// Completes the member name in a planned command, which has only the host's letter.
    pub(super) fn with_full_name(&self, command: Command) -> Command {
        let Command::Switchover { to: Some(letter) } = command else { return command };
        let mut names = self.world.setup.configs.iter().map(|config| &config.me);
        let name = names.find(|name| name.as_str().starts_with(letter.as_str()));
        Command::Switchover { to: Some(name.cloned().unwrap_or(letter)) }
    }
}
