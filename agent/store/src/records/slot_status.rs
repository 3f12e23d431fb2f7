//! The value of Patroni's `status` key. It is written for Patroni's tools; standbys read the leader's slots with SQL, which
//! also works while etcd is down.

use primacy_core::Lsn;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// The slots that the leader manages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SlotStatus {
    /// The position of each slot, and the leader's own position under the name of its slot.
    pub positions: BTreeMap<String, u64>,
    /// The members' slots that are not permanent, including the leader's own.
    pub retained: BTreeSet<String>,
}

impl SlotStatus {
    /// The value of the key for a leader whose WAL ends at `end`.
    pub fn to_value(&self, end: Lsn) -> Value {
        let mut value = json!({"optime": end});
        if !self.positions.is_empty() {
            value["slots"] = json!(self.positions);
        }
        if !self.retained.is_empty() {
            value["retain_slots"] = json!(self.retained);
        }
        value
    }

    /// Whether the two differ at most in the positions.
    pub(crate) fn has_same_names(&self, other: &SlotStatus) -> bool {
        self.retained == other.retained && self.positions.keys().eq(other.positions.keys())
    }
}
