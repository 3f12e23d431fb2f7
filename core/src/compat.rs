//! Deprecated names from earlier releases.
//!
//! Enums, tuple structs and traits are re-exported, because a type alias does not support every use of them.

use crate::node::Node;
use crate::protocol::event::Eligibility;
use crate::protocol::instance::{Instance, PersistentState};
use crate::protocol::operation::{Op, Operation};
use crate::protocol::peer::{FailsafeRequest, ProbeTarget};
use crate::protocol::quorum::{Quorum, SyncStandbys};
use crate::protocol::records::LeaseRecord;
use crate::protocol::visitor::StateVisitor;
use crate::state::role::Role;
use crate::types::{Config, Lsn, Name, Span, Time};

pub(crate) mod root {
    #[deprecated(note = "use `ConfigError`")]
    #[doc(hidden)]
    pub type BadConfig = crate::types::ConfigError;
    #[deprecated(note = "use `FailsafeRequest`")]
    #[doc(hidden)]
    pub type Plea = crate::protocol::peer::FailsafeRequest;
    #[deprecated(note = "use `FailsafeGrant`")]
    #[doc(hidden)]
    pub type Promise = crate::protocol::peer::FailsafeGrant;
    #[deprecated(note = "use `ProbeResult`")]
    #[doc(hidden)]
    pub type Contact = crate::protocol::peer::ProbeResult;
    #[deprecated(note = "use `ProbeTarget`")]
    #[doc(hidden)]
    pub type Doubt = crate::protocol::peer::ProbeTarget;

    #[doc(hidden)]
    pub mod touch {
        use crate::protocol::instance::PersistentState;
        use crate::protocol::records::Record;
        use crate::protocol::transaction::{Request, Response, WatchEvent};
        use crate::protocol::view::View;
        use crate::protocol::visitor;
        pub use crate::protocol::visitor::StateVisitor as Touch;
        use alloc::sync::Arc;

        #[deprecated(note = "use `visit_persistent_state`")]
        #[doc(hidden)]
        pub fn touch_saved(value: &mut PersistentState, touch: &mut dyn Touch) {
            visitor::visit_persistent_state(value, touch);
        }
        #[deprecated(note = "use `visit_shared`")]
        #[doc(hidden)]
        pub fn touch_shared(value: &mut Arc<View>, touch: &mut dyn Touch) {
            visitor::visit_shared(value, touch);
        }
        #[deprecated(note = "use `visit_view`")]
        #[doc(hidden)]
        pub fn touch_view(value: &mut View, touch: &mut dyn Touch) {
            visitor::visit_view(value, touch);
        }
        #[deprecated(note = "use `visit_record`")]
        #[doc(hidden)]
        pub fn touch_record(value: &mut Record, touch: &mut dyn Touch) {
            visitor::visit_record(value, touch);
        }
        #[deprecated(note = "use `visit_request`")]
        #[doc(hidden)]
        pub fn touch_request(value: &mut Request, touch: &mut dyn Touch) {
            visitor::visit_request(value, touch);
        }
        #[deprecated(note = "use `visit_response`")]
        #[doc(hidden)]
        pub fn touch_response(value: &mut Response, touch: &mut dyn Touch) {
            visitor::visit_response(value, touch);
        }
        #[deprecated(note = "use `visit_watch_event`")]
        #[doc(hidden)]
        pub fn touch_news(value: &mut WatchEvent, touch: &mut dyn Touch) {
            visitor::visit_watch_event(value, touch);
        }
    }

    #[doc(hidden)]
    pub use crate::types::{DataDirId as CopyId, Incarnation as Boot};
}

pub(crate) mod event {
    #[doc(hidden)]
    pub use crate::protocol::event::Eligibility as Right;
    #[doc(hidden)]
    pub use crate::protocol::event::NeedsOperator as Frozen;
}

pub(crate) mod input {
    #[deprecated(note = "use `ProbeResult`")]
    #[doc(hidden)]
    pub type Contact = crate::protocol::peer::ProbeResult;
}

pub(crate) mod instance {
    #[deprecated(note = "use `PersistentState`")]
    #[doc(hidden)]
    pub type Saved = crate::protocol::instance::PersistentState;
    #[deprecated(note = "use `Observation`")]
    #[doc(hidden)]
    pub type Found = crate::protocol::instance::Observation;
    #[deprecated(note = "use `Operation`")]
    #[doc(hidden)]
    pub type Order = crate::protocol::operation::Operation;
    #[deprecated(note = "use `OperationResult`")]
    #[doc(hidden)]
    pub type Performed = crate::protocol::operation::OperationResult;
}

pub(crate) mod lineage {
    use crate::policy::lineage;
    use crate::protocol::instance::{Data, PersistentState};
    use crate::protocol::view::View;
    use crate::types::{Epoch, Position};

    #[deprecated(note = "use `divergence_point`")]
    #[doc(hidden)]
    pub fn left(view: &View, epoch: Epoch, saved: &PersistentState, data: &Data) -> Option<Position> {
        lineage::divergence_point(view, epoch, saved, data)
    }
    #[deprecated(note = "use `rewind_finds_divergence`")]
    #[doc(hidden)]
    pub fn is_found(view: &View, epoch: Epoch, saved: &PersistentState, data: &Data) -> bool {
        lineage::rewind_finds_divergence(view, epoch, saved, data)
    }
    #[deprecated(note = "use `rewind_distinguishes`")]
    #[doc(hidden)]
    pub fn tells_apart(view: &View, saved: &PersistentState) -> bool {
        lineage::rewind_distinguishes(view, saved)
    }
}

pub(crate) mod quorum {
    #[deprecated(note = "use `SyncStandbys`")]
    #[doc(hidden)]
    pub type Acks = crate::protocol::quorum::SyncStandbys;
}

pub(crate) mod role {
    #[deprecated(note = "use `Demoting`")]
    #[doc(hidden)]
    pub type Leaving = crate::state::role::Demoting;
    #[deprecated(note = "use `PrimaryState`")]
    #[doc(hidden)]
    pub type Reigning = crate::state::role::PrimaryState;

    #[doc(hidden)]
    pub mod candidate {
        #[deprecated(note = "use `Candidate`")]
        #[doc(hidden)]
        pub type Candidate = crate::state::role::Candidate;
    }

    #[doc(hidden)]
    pub mod claiming {
        #[deprecated(note = "use `Claim`")]
        #[doc(hidden)]
        pub type Claim = crate::state::role::Claim;
        #[doc(hidden)]
        pub use crate::state::role::ClaimKind as Kind;
    }

    #[doc(hidden)]
    pub mod leaving {
        #[deprecated(note = "use `Demoting`")]
        #[doc(hidden)]
        pub type Leaving = crate::state::role::Demoting;
        #[doc(hidden)]
        pub use crate::state::role::DemotionReason as Why;
    }

    #[doc(hidden)]
    pub mod primary {
        #[deprecated(note = "use `PrimaryState`")]
        #[doc(hidden)]
        pub type Reigning = crate::state::role::PrimaryState;
    }
}

pub(crate) mod store {
    #[deprecated(note = "use `LeaseRecord`")]
    #[doc(hidden)]
    pub type Reign = crate::protocol::records::LeaseRecord;
    #[deprecated(note = "use `Heartbeat`")]
    #[doc(hidden)]
    pub type Beat = crate::protocol::records::Heartbeat;
    #[deprecated(note = "use `QuorumRecord`")]
    #[doc(hidden)]
    pub type Rule = crate::protocol::records::QuorumRecord;
    #[deprecated(note = "use `WalSeal`")]
    #[doc(hidden)]
    pub type Pledge = crate::protocol::records::WalSeal;
    #[deprecated(note = "use `Versioned`")]
    #[doc(hidden)]
    pub type At<T> = crate::protocol::view::Versioned<T>;
    #[doc(hidden)]
    pub use crate::protocol::transaction::TxnResult as Answer;
    #[doc(hidden)]
    pub use crate::protocol::transaction::WatchEvent as News;
}

impl Node {
    #[deprecated(note = "use `eligibility`")]
    #[doc(hidden)]
    pub fn standing(&self) -> Option<(Eligibility, Time)> {
        self.eligibility()
    }

    #[deprecated(note = "use `failsafe_request`")]
    #[doc(hidden)]
    pub fn pleads(&self, now: Time) -> Option<FailsafeRequest> {
        self.failsafe_request(now)
    }

    #[deprecated(note = "use `is_in_failsafe`")]
    #[doc(hidden)]
    pub fn lives_on_promises(&self) -> bool {
        self.is_in_failsafe()
    }

    #[deprecated(note = "use `failsafe_grantors`")]
    #[doc(hidden)]
    pub fn promises(&self, now: Time) -> impl Iterator<Item = &Name> {
        self.failsafe_grantors(now)
    }

    #[deprecated(note = "use `granted_until`")]
    #[doc(hidden)]
    pub fn bound_until(&self) -> Time {
        self.granted_until()
    }

    #[deprecated(note = "use `lease_expiry`")]
    #[doc(hidden)]
    pub fn lapses(&self, record: &LeaseRecord) -> Time {
        self.lease_expiry(record)
    }

    #[deprecated(note = "use `published_wal_end`")]
    #[doc(hidden)]
    pub fn published(&self) -> Lsn {
        self.published_wal_end()
    }

    #[deprecated(note = "use `lease_deadline`")]
    #[doc(hidden)]
    pub fn authority(&self) -> Option<Time> {
        self.lease_deadline()
    }

    #[deprecated(note = "use `awaits_heartbeat`")]
    #[doc(hidden)]
    pub fn awaits_beat(&self) -> bool {
        self.awaits_heartbeat()
    }

    #[deprecated(note = "use `awaits_store`")]
    #[doc(hidden)]
    pub fn asks_the_store(&self) -> bool {
        self.awaits_store()
    }

    #[deprecated(note = "use `persistent_state`")]
    #[doc(hidden)]
    pub fn saved(&self) -> &PersistentState {
        self.persistent_state()
    }

    #[deprecated(note = "use `is_leader`")]
    #[doc(hidden)]
    pub fn leads(&self, now: Time) -> bool {
        self.is_leader(now)
    }

    #[deprecated(note = "use `may_detach`")]
    #[doc(hidden)]
    pub fn is_free_to_go(&self) -> bool {
        self.may_detach()
    }

    #[deprecated(note = "use `may_quarantine`")]
    #[doc(hidden)]
    pub fn may_set_aside(&self, operation: &Operation, now: Time) -> bool {
        self.may_quarantine(operation, now)
    }

    #[deprecated(note = "use `probe_target`")]
    #[doc(hidden)]
    pub fn doubts(&self, now: Time) -> Option<ProbeTarget> {
        self.probe_target(now)
    }

    #[deprecated(note = "use `is_leader_current`")]
    #[doc(hidden)]
    pub fn hears_of_holder(&self, now: Time) -> bool {
        self.is_leader_current(now)
    }

    #[deprecated(note = "use `visit`")]
    #[doc(hidden)]
    pub fn touch(&mut self, visitor: &mut dyn StateVisitor) {
        self.visit(visitor);
    }
}

impl Config {
    #[deprecated(note = "use `lease_duration`")]
    #[doc(hidden)]
    pub fn authority(&self) -> Span {
        self.lease_duration()
    }
}

impl Instance {
    #[deprecated(note = "use `is_running`")]
    #[doc(hidden)]
    pub fn runs(&self) -> bool {
        self.is_running()
    }
}

impl PersistentState {
    #[deprecated(note = "use `detect_manual_promotion`")]
    #[doc(hidden)]
    pub fn notice_unordered_promotion(&mut self, instance: &Instance) {
        self.detect_manual_promotion(instance);
    }
}

impl Op {
    #[deprecated(note = "use `replaces_data`")]
    #[doc(hidden)]
    pub fn replaces(&self) -> bool {
        self.replaces_data()
    }

    #[deprecated(note = "use `is_deferrable`")]
    #[doc(hidden)]
    pub fn may_wait(&self) -> bool {
        self.is_deferrable()
    }

    #[deprecated(note = "use `needs_running_server`")]
    #[doc(hidden)]
    pub fn asks_the_server(&self) -> bool {
        self.needs_running_server()
    }

    #[deprecated(note = "use `enables_writes`")]
    #[doc(hidden)]
    pub fn opens(&self) -> bool {
        self.enables_writes()
    }
}

impl SyncStandbys {
    #[deprecated(note = "use `block_commits`")]
    #[doc(hidden)]
    pub fn nothing() -> SyncStandbys {
        Self::block_commits()
    }
}

impl Quorum {
    #[deprecated(note = "use `sync_standbys`")]
    #[doc(hidden)]
    pub fn asks(&self) -> SyncStandbys {
        self.sync_standbys()
    }

    #[deprecated(note = "use `seals_needed`")]
    #[doc(hidden)]
    pub fn pledges(&self) -> usize {
        self.seals_needed()
    }
}

impl Role {
    #[deprecated(note = "use `label`")]
    #[doc(hidden)]
    pub fn word(&self) -> &'static str {
        self.label()
    }
}
