//! A snapshot of the records whose change restarts the wait for an election.

use crate::protocol::records::{Heartbeat, Key, LeaseRecord};
use crate::protocol::view::{Versioned, View};
use crate::protocol::visitor::{StateVisitor, visit_heartbeat, visit_lease_record, visit_versioned};
use crate::types::Revision;

/// The lease record, the heartbeat and the bootstrap claim at one moment. It includes the values because a restored
/// store reuses revisions.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct LeaseVersion {
    #[cfg_attr(feature = "serde", serde(rename = "reign"))]
    record: Option<Versioned<LeaseRecord>>,
    #[cfg_attr(feature = "serde", serde(rename = "beat"))]
    heartbeat: Option<Versioned<Heartbeat>>,
    initialize: Revision,
}

impl LeaseVersion {
    pub(crate) fn of(view: &View) -> LeaseVersion {
        LeaseVersion {
            record: view.lease.clone(),
            heartbeat: view.heartbeat.clone(),
            initialize: view.revision(&Key::Initialize),
        }
    }

    pub(crate) fn record(&self) -> Option<&Versioned<LeaseRecord>> {
        self.record.as_ref()
    }

    pub(super) fn visit(&mut self, visitor: &mut dyn StateVisitor) {
        visitor.revision(&Key::Initialize, &mut self.initialize);
        visit_versioned(&Key::Lease, self.record.as_mut(), visitor, visit_lease_record);
        visit_versioned(&Key::Heartbeat, self.heartbeat.as_mut(), visitor, visit_heartbeat);
    }
}
