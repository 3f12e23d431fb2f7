//! The phase of a synchronous run in which standbys stop streaming while their agents run.
//!
//! I58: commits do not stay in the leader's site if its remote standbys are only a few seconds late, also after a switchover.
//!
//! I59: without any standby, a primary blocks commits in strict mode, which applies by default if the cluster has a spare standby.
//! Otherwise it reports that it commits alone.

use super::inquiries::Stalled;
use super::state::Run;
use crate::invariants::{Violation, progress, sites};
use crate::world::event::{Event, Fault, HostId};
use primacy_core::{Command, Strict};

/// One second in microseconds.
const SECOND: u64 = 1_000_000;

impl Run {
    /// Stalls standbys of a healthy cluster, and returns which and for how many microseconds.
    pub(super) fn stall_standbys(&mut self) -> Option<(Stalled, u64)> {
        let world = &self.world;
        let leader = progress::healthy(world).ok().filter(|_| world.setup.remote_site().is_none())?;
        let quorum = &world.store.view.quorum_record.as_ref().filter(|record| record.quorum.acks > 0)?.quorum;
        let mut standbys: Vec<HostId> = (0..self.hosts()).filter(|host| *host != leader).collect();
        let wants_remote = world.setup.cross_site().is_some_and(|mode| mode.wants_remote());
        // A member that is configured for asynchronous mode would lead without any synchronous standby.
        let is_synchronous = |host: HostId| world.config_file(host).acks > 0;
        let successor = standbys
            .iter()
            .copied()
            .find(|host| world.setup.shares_site(leader, *host) && is_synchronous(*host));
        let rng = &mut self.inquiries.as_mut()?.rng;
        let mut stalled = (Stalled::All, 20 * SECOND);
        let mut switchover = None;
        if wants_remote && sites::survives(world, leader, quorum) && rng.permille(700) {
            stalled = (Stalled::Remote, rng.between(2 * SECOND, 8 * SECOND));
            standbys.retain(|host| world.setup.is_in_other_site(leader, *host));
            switchover = successor.filter(|_| rng.permille(500)).map(|host| world.setup.name(host).clone());
        }
        self.quiet = false;
        self.is_steady = false;
        for host in standbys {
            self.step(&Event::Fault(Fault::ReplayPaused(host)));
        }
        if switchover.is_some() {
            self.step(&Event::Operate(leader, Command::switchover(switchover)));
        }
        Some(stalled)
    }

    /// Checks the state at the end of the fault, and repairs it.
    pub(super) fn resume_standbys(&mut self, stalled: Stalled) {
        let violation = match stalled {
            Stalled::Remote => self.late_remote_problem().map(|what| Violation { id: "I58", what }),
            Stalled::All => self.lone_primary_problem().map(|what| Violation { id: "I59", what }),
        };
        if let Some(violation) = violation {
            self.record_violation(violation);
        }
        (0..self.hosts()).for_each(|host| self.step(&Event::Fault(Fault::ReplayResumed(host))));
    }

    fn late_remote_problem(&self) -> Option<String> {
        let record = self.world.store.view.quorum_record.as_ref()?;
        let leader = self.world.setup.host(&record.leader)?;
        if sites::survives(&self.world, leader, &record.quorum) {
            return None;
        }
        Some(format!(
            "sites: the commits of {} stay in its site, although the remote standbys are alive",
            record.leader
        ))
    }

    fn lone_primary_problem(&self) -> Option<String> {
        let world = &self.world;
        let name = &world.store.view.lease.as_ref()?.holder;
        let leader = world.setup.host(name)?;
        let machine = &world.hosts[usize::from(leader)];
        let node = machine.running()?;
        let config = node.config();
        let databases =
            world.setup.configs.iter().filter(|it| it.priority > 0 && it.sync_priority > 0).count();
        let is_alone = machine.postgres.acks.needed == 0;
        let must_block = match config.strict {
            Strict::On => true,
            Strict::Off => false,
            // With sites, the rule's own tests cover the layouts.
            Strict::Automatic if world.setup.cross_site().is_some() => !is_alone,
            Strict::Automatic => databases >= config.acks + 2,
        };
        let problem = if must_block && machine.postgres.acks.needed < config.acks {
            "commits with too few standbys in strict mode"
        } else if !must_block && !is_alone {
            "blocks commits without strict mode"
        } else if node.status(world.local(leader)).commits_alone != is_alone {
            "misreports whether it commits alone"
        } else {
            return None;
        };
        Some(format!("primary without standbys: {name} {problem}"))
    }
}
