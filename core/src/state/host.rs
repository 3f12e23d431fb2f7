//! The last measurements of the host.

use crate::protocol::conditions::{Conditions, Level};
use crate::rules::disk_space::FullDisk;
use crate::types::Time;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct Host {
    conditions: Conditions,
    full: FullDisk,
}

impl Host {
    pub fn conditions(&self) -> &Conditions {
        &self.conditions
    }

    pub fn set_conditions(&mut self, conditions: Conditions) {
        self.conditions = conditions;
    }

    /// See [`FullDisk::observe`].
    pub fn is_full(
        &mut self,
        now: Time,
        leads: bool,
        leader: Option<Level>,
        others: &[Level],
        acks: usize,
    ) -> bool {
        self.full.observe(now, self.conditions.space, leads, leader, others, acks)
    }
}
