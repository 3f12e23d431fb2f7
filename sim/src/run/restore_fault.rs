//! Applies the replacements of data directories that [`Restores`](super::restores::Restores) chooses.

use super::restores::{Due, Replacement};
use super::state::Run;
use crate::invariants::Violation;
use crate::plan::name;
use crate::world::event::{Event, Fault, HostId};

impl Run {
    /// Takes a backup or restores one, if that is due.
    pub(super) fn apply_restore(&mut self) {
        match self.restores.as_mut().and_then(|restores| restores.advance(&self.world)) {
            Some(Due::Backup { host, number }) => self.conformance.take_backup(&self.world, host, number),
            Some(Due::Restore(replacement)) => self.restore(replacement),
            None => {}
        }
    }

    fn restore(&mut self, Replacement { host, data, saved, loses_data }: Replacement) {
        self.step(&Event::Fault(Fault::HostDies(host)));
        self.excuse_reclones(host);
        self.lose_writes(host, |world| {
            world.record.forgetful |= loses_data;
            if let Some(before) = world.hosts[usize::from(host)].postgres.data.as_ref().filter(|_| loses_data)
            {
                world.record.excuse_lost_writes(before, &data);
            }
            world.replace_data(host, data, saved);
            true
        });
        self.is_steady = false;
        self.conformance.replace_directory(host);
        self.restores.iter_mut().for_each(|restores| restores.note_replaced(host));
        *self.counts.events.entry("data directory restored").or_default() += 1;
        self.add_trace_line(None, format_args!("  ! a backup replaces the data directory of {}", name(host)));
        self.step(&Event::Fault(Fault::HostStarts(host)));
    }

    /// A backup has not recycled any WAL. Standbys that lacked recycled WAL of `source` may still re-clone after it is replaced.
    fn excuse_reclones(&mut self, source: HostId) {
        let kept_from = self.world.host(source).postgres.data.as_ref().map(|data| data.kept_from);
        for machine in &mut self.world.hosts {
            let lacks_wal = machine.postgres.data.as_ref().is_some_and(|data| Some(data.end) < kept_from);
            if lacks_wal && machine.order.is_some() {
                machine.given_up = Some(machine.saved.copy);
            }
        }
    }

    pub(super) fn check_restores(&mut self) {
        if let Some(Err(description)) = self.restores.as_mut().map(|restores| restores.check(&self.world)) {
            self.record_violation(Violation { id: "I34", what: format!("restored data: {description}") });
        }
    }
}
