//! Runs in which members have `replicatefrom` tags. The plan's ordinary faults then also strike the intermediate member.

use super::state::Run;
use crate::world::World;
use primacy_core::Command;
use std::sync::Arc;

impl Run {
    /// The same run, which has not started yet, with a cascade: for one seed in eight, unless a driver runs the nodes or there are fewer than three. The
    /// tags form a cycle in a quarter of these runs, and a chain of all hosts in another quarter.
    pub(crate) fn with_cascade(&self, seed: u64) -> Option<Run> {
        let tags = match seed % 32 {
            _ if self.world.setup.outside || self.hosts() < 3 => return None,
            5 => ["", "<c", "<b"],
            13 | 21 => ["", "", "<b"],
            29 => ["<c", "", "<b"],
            _ => return None,
        };
        let mut setup = Arc::clone(&self.world.setup);
        for (config, tag) in Arc::make_mut(&mut setup).configs.iter_mut().zip(tags) {
            Arc::make_mut(config).me = format!("{}{tag}", config.me).as_str().into();
        }
        let run = Run::in_world(World::new(setup), seed, &self.plan, self.trace.is_some());
        Some(Run { recording: self.recording.clone(), ..run })
    }

    /// Completes the member name in a planned command, which has only the host's letter.
    pub(super) fn with_full_name(&self, command: Command) -> Command {
        let Command::Switchover { to: Some(letter) } = command else { return command };
        let mut names = self.world.setup.configs.iter().map(|config| &config.me);
        let name = names.find(|name| name.as_str().starts_with(letter.as_str()));
        Command::Switchover { to: Some(name.cloned().unwrap_or(letter)) }
    }
}
