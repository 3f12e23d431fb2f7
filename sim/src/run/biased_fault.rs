//! Schedules the faults that a [`Bias`] chooses.

use super::bias::{AddedFaults, Bias};
use super::state::Run;
use crate::world::StepOutput;

impl Run {
    /// Biases a run that has not started yet. Also returns the list that will receive the added faults.
    pub(crate) fn with_bias(mut self, seed: u64) -> (Run, AddedFaults) {
        let added = self.bias.insert(Bias::new(seed)).added.clone();
        (self, added)
    }

    pub(super) fn add_biased_faults(&mut self, output: &StepOutput) {
        let Some(mut bias) = self.bias.take().filter(|_| self.in_fault_phase()) else { return };
        for (host, event) in &output.events {
            let Some(fault) = bias.fault_after(&self.world, &self.plan.settings, *host, event) else {
                continue;
            };
            let (start, duration) = (fault.at_ms * 1_000, fault.for_ms * 1_000);
            // In a replay, a planned fault precedes the other events of the same microsecond.
            let is_ambiguous =
                self.schedule.has_event_at(start) || self.schedule.has_event_at(start + duration);
            if (5_000..self.plan.length_ms).contains(&fault.at_ms) && !is_ambiguous {
                self.schedule_fault(start, duration, fault.what);
                bias.added.lock().expect("no holder of the lock panics").push(fault);
            }
        }
        self.bias = Some(bias);
    }
}
