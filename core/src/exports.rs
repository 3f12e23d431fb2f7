//! The crate's public paths, which are independent of its internal layers.

pub use crate::node::Node;
pub use crate::policy::{archive, rebuild, rejoin, signals};
pub use crate::protocol::conditions::{Conditions, Finding};
pub use crate::protocol::event::Event;
pub use crate::protocol::input::{Command, Guard, Input};
pub use crate::protocol::obstacle::Obstacle;
pub use crate::protocol::output::Output;
pub use crate::protocol::peer::{FailsafeGrant, ProbeTarget};
pub use crate::protocol::status::Status;
pub use crate::protocol::timer::Timer;
pub use crate::state::role::Role;
pub use crate::types::{
    ClusterFacts, Config, ConfigError, DataDirId, Epoch, Fitness, Incarnation, Lsn, MachineId, Name, Nonce,
    OpId, Position, RequestId, Revision, Span, Strict, SystemId, Time,
};

/// The outputs of a node, and its replies to commands.
pub mod output {
    pub use crate::protocol::output::{Output, Reply};
}

/// The rules for which members may be elected, and when.
///
/// | [`Eligibility`](crate::event::Eligibility) | Condition | Earliest time |
/// |---|---|---|
/// | `HandedOver` | Listed in the quorum record, and has all WAL of a leader that shut down cleanly | At once if it is the switchover's target or there is none; otherwise one turn later |
/// | `Leader` | Was the last active leader, with the same data directory, and is not known to have lost WAL | At once if the lease still names it on this machine; otherwise at lease expiry |
/// | `Consented` | Chosen by an operator who accepted the data loss | At lease expiry or release |
/// | `Complete` | Synchronous mode: has followed a leader that was elected after the last activation | At lease expiry or release |
/// | `Sealed` | Synchronous mode: listed or the last leader, and the best of enough members that have sealed their WAL | At lease expiry or release, or once the leader is unresponsive |
/// | `Listed` | Asynchronous mode: listed, the last leader or a follower of a later epoch; in the elected history; within the lag limit | At lease expiry or release |
///
/// Until a new leader activates its epoch by writing a quorum record, the previous record decides elections. No commit of that
/// leader can have been acknowledged before then.
pub mod election {}

/// The events that a node reports, and the conditions that need an operator.
pub mod event {
    pub use crate::protocol::event::RecoveryReason;
    pub use crate::protocol::event::{Eligibility, Event, FieldValue, NeedsOperator};
}

/// The inputs of a node.
pub mod input {
    pub use crate::protocol::input::{Command, Guard, Input};
}

/// The questions that a node asks before a decision, and their answers.
pub mod inquiry {
    pub use crate::protocol::inquiry::{Answer, Inquiry, Inventory, Question};
    pub use crate::protocol::peer::{Release, StoreAccess, WalEnd};
}

/// The state of the local PostgreSQL instance, and the operations on it.
pub mod instance {
    pub use crate::protocol::instance::{Data, Foreign, Instance, Observation, PersistentState};
    pub use crate::protocol::operation::{Failure, Op, Operation, OperationResult};
}

/// The leader's lease.
pub mod lease {
    pub use crate::state::lease::Lease;
}

/// Decides whether a data directory belongs to the elected history. See [`policy::lineage`](crate::policy::lineage).
pub mod lineage {
    pub use crate::policy::lineage::*;
}

/// Maintenance mode, in which operators work on hosts, PostgreSQL or the store without interference.
///
/// There is no automatic failover, and a stopped server stays down unless the node itself stopped it. The primary outlives its
/// agent and the store, so its guard cannot have a kill deadline. That is only safe while no member waits for the lease to expire.
/// The leader therefore first writes a lease with the TTL [`FOREVER`](pause::FOREVER), and then sets the guard's deadline to
/// [`NEVER`](pause::NEVER). Leaving maintenance mode reverses the order.
///
/// | Lease | Guard | State |
/// |---|---|---|
/// | expires | has a deadline | normal operation |
/// | never expires | has a deadline | entering or leaving maintenance mode |
/// | never expires | has no deadline | maintenance mode |
/// | expires | has no deadline | unsafe; never occurs |
///
/// A leader that does not return afterwards is only replaced when an operator confirms that its PostgreSQL is stopped.
pub mod pause {
    pub use crate::types::{FOREVER, NEVER};
}

/// The synchronous standbys and the election quorum. See [`policy::quorum`](crate::policy::quorum) for how they change.
pub mod quorum {
    pub use crate::policy::quorum::{Step, is_safe, next};
    pub use crate::protocol::quorum::{Quorum, SyncStandbys};
}

/// The roles of a node, and their data.
pub mod role {
    pub use crate::state::role::{Candidate, Claim, ClaimKind, Demoting, DemotionReason, PrimaryState, Role};
}

/// A member's state as shown to health checks, callbacks and metrics.
pub mod status {
    pub use crate::protocol::status::{Blocked, MemberRole, PostgresState, ServiceRole, Status, SyncRole};
}

/// The records in the store, and the requests that read and write them.
pub mod store {
    pub use crate::protocol::records::{
        EpochRecord, Heartbeat, Initialize, Key, Leader, LeaseRecord, Member, QuorumRecord, Record, Refusal,
        Released, Switchover, Target, WalSeal,
    };
    pub use crate::protocol::transaction::{Answered, Request, Response, Txn, TxnResult, WatchEvent};
    pub use crate::protocol::view::{Versioned, View};
}

/// Queries that find out whether another member should lead in place of this one.
///
/// The store lists the members that may be elected, but not whether they are running. A node therefore asks them for their
/// [`Candidacy`](successor::Candidacy), with an [inquiry]:
///
/// - A leader gives up an unresponsive primary only after a successor was found.
/// - A standby with a large replay backlog lets an otherwise equal candidate go first.
///
/// Safety does not depend on the answers, because the election that follows applies all its rules.
pub mod successor {
    pub use crate::protocol::peer::{ANSWER_LIFETIME, BACKLOG_MARGIN, Candidacy};
}

/// Visits the values in a state that are only meaningful relative to each other, so that a model checker can canonicalize them.
pub mod visit {
    pub use crate::protocol::visitor::{
        StateVisitor, visit_persistent_state, visit_record, visit_request, visit_response, visit_shared,
        visit_view, visit_watch_event,
    };
}
