//! I51: a server that an operator has started on a reverted data directory neither leads nor takes part in an election once its agent
//! has probed it, and WAL that it has rewritten never passes for the original.
//!
//! Rewritten WAL has the timeline and the positions of the original, so the run records which data directory has it.

use super::losses::Reverted;
use super::state::Run;
use crate::invariants::Violation;
use crate::world::event::HostId;
use crate::world::postgres::Process;
use primacy_core::{Input, Position};

impl Run {
    /// Notes whether a primary that an operator has just started continues its timeline before the end that another host has, or
    /// that it has published. The original WAL may then survive only in the archive or in a quarantined directory.
    pub(super) fn note_rewritten_wal(&mut self, host: HostId) {
        let machine = &self.world.hosts[usize::from(host)];
        let Some(timeline) = machine.postgres.data.as_ref().and_then(|data| data.timeline()) else { return };
        let from = Position { epoch: timeline.epoch, lsn: machine.postgres.began };
        let others = (0..).zip(&self.world.hosts).filter(|(other, _)| host != *other);
        let held = others.filter_map(|(_, it)| it.postgres.data.as_ref()?.reaches(from.epoch, timeline.by));
        let heartbeat = self.world.store.view.heartbeat.as_ref();
        let published = heartbeat.filter(|it| it.epoch == from.epoch).map(|it| it.end);
        if held.chain(published).any(|end| end > from.lsn) {
            self.reverted = Some(Reverted {
                host,
                data_dir: machine.saved.copy,
                rewritten: Some(from),
                is_reported: false,
            });
            // The directory has diverged although its timelines do not show it, so I8 permits its re-clone.
            self.world.host(host).given_up = Some(machine.saved.copy);
            *self.counts.events.entry("timeline rewritten").or_default() += 1;
        }
    }

    /// Before it passes on the result of a probe, the agent compares the generation of a running server's data directory with the store.
    pub(super) fn report_reverted(&mut self, host: HostId) {
        let machine = &self.world.hosts[usize::from(host)];
        let Some(reverted) = self.reverted.as_mut().filter(|it| it.host == host) else { return };
        if machine.listens() && machine.postgres.process != Process::Down && !self.world.setup.outside {
            reverted.is_reported = true;
            let message = Input::Reverted(reverted.data_dir);
            self.apply_external(self.world.now, |world, output| _ = world.step_node(host, message, output));
        }
    }

    pub(super) fn check_reverted(&mut self) {
        let Some(Reverted { host, data_dir, rewritten, is_reported }) = self.reverted else { return };
        let machine = &self.world.hosts[usize::from(host)];
        if machine.saved.copy != data_dir {
            self.reverted = None;
            return;
        }
        let Some(node) = machine.running().filter(|node| is_reported && node.instance().is_running()) else {
            return;
        };
        let problem = match (rewritten, machine.postgres.process) {
            (Some(from), Process::Primary) if node.is_leader(self.world.local(host)) => {
                format!("leads although it has rewritten the WAL after {from}")
            }
            (Some(from), Process::Recovery(Some(_))) => {
                format!("follows a leader although it has rewritten the WAL after {from}")
            }
            _ if node.eligibility().is_some() => "is electable".to_owned(),
            _ => return,
        };
        let what = format!("reverted data directory: {} {problem}", self.world.setup.name(host));
        self.record_violation(Violation { id: "I51", what });
    }
}
