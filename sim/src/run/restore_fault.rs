//! Applies the replacements of data directories that [`Restores`](super::restores::Restores) chooses.

use super::restores::Replacement;
use super::state::Run;
use crate::invariants::Violation;
use crate::plan::name;
use crate::world::event::{Event, Fault};

impl Run {
    /// Takes a backup or restores one, if that is due.
    pub(super) fn apply_restore(&mut self) {
        let due = self.restores.as_mut().and_then(|restores| restores.advance(&self.world));
        let Some(Replacement { host, data, saved, loses_data }) = due else { return };
        self.step(&Event::Fault(Fault::HostDies(host)));
        self.world.record.forgetful |= loses_data;
        self.world.replace_data(host, data, saved);
        self.is_steady = false;
        self.restores.iter_mut().for_each(|restores| restores.note_replaced(host));
        *self.counts.told.entry("data directory restored").or_default() += 1;
        self.add_trace_line(None, format_args!("  ! a backup replaces the data directory of {}", name(host)));
        self.step(&Event::Fault(Fault::HostStarts(host)));
    }

    pub(super) fn check_restores(&mut self) {
        if let Some(Err(description)) = self.restores.as_mut().map(|restores| restores.check(&self.world)) {
            self.record_violation(Violation { id: "I34", what: format!("restored data: {description}") });
        }
    }
}
