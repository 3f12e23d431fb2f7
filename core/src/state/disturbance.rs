//! The stages of a leader whose lease is not renewed in time, and that suspends PostgreSQL instead of stopping it.

use crate::protocol::visitor::StateVisitor;
use crate::types::Time;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) enum Disturbance {
    /// The kill deadline is near, and the leader has decided against a shutdown.
    LeaseEnds,
    /// The kill deadline has passed. PostgreSQL is killed at `until`.
    Suspended { until: Time },
    /// The lease is renewed. Standbys that are missing before `reconnected_by` remain synchronous.
    Over { reconnected_by: Time },
}

impl Disturbance {
    pub(crate) fn visit(&mut self, visitor: &mut dyn StateVisitor) {
        match self {
            Disturbance::LeaseEnds => {}
            Disturbance::Suspended { until } => visitor.due(until),
            Disturbance::Over { reconnected_by } => visitor.due(reconnected_by),
        }
    }
}
