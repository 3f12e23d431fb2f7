//! The public interface of one member's state machine.

use crate::machine;
use crate::protocol::event::{Eligibility, NeedsOperator};
use crate::protocol::input::Input;
use crate::protocol::inquiry::Inquiry;
use crate::protocol::instance::{Instance, PersistentState};
use crate::protocol::obstacle::Obstacle;
use crate::protocol::operation::{Op, Operation};
use crate::protocol::output::Output;
use crate::protocol::peer::{Candidacy, ProbeTarget, StoreAccess, WalEnd};
use crate::protocol::records::LeaseRecord;
use crate::protocol::status::Status;
use crate::protocol::timer::Timer;
use crate::protocol::view::View;
use crate::protocol::visitor::StateVisitor;
use crate::query::{
    cut_off, early_failover, early_suspension, election, failsafe, fitness, lease, maintenance, operator,
    procedure, rejoin, rollback, routing, sites, status, successor,
};
use crate::rules::address::Verdict;
use crate::rules::offer::Offer;
use crate::state::State;
use crate::state::inquiries::Purpose;
use crate::state::lease::Lease;
use crate::state::role::Role;
use crate::types::{ClusterFacts, Config, Epoch, Fitness, Incarnation, LastSeen, Lsn, Name, OpId, Time};
use alloc::sync::Arc;
use alloc::vec::Vec;

/// The state machine of one cluster member. See the [crate documentation](crate) for an example.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(transparent))]
pub struct Node {
    state: State,
}

/// Driving the state machine.
impl Node {
    /// Creates the node of an agent that has just started. `incarnation` must be random for each start, and `persistent` is the
    /// state found in the data directory. `last_seen` is the [value](Node::last_seen) that an earlier agent has kept.
    pub fn new(
        config: Arc<Config>,
        incarnation: Incarnation,
        persistent: PersistentState,
        last_seen: Option<LastSeen>,
    ) -> Node {
        let mut state = State::new(config, incarnation, persistent);
        if let Some(seen) = last_seen {
            state.rollback.see(seen);
        }
        Node { state }
    }

    /// Sets what a node knows about the cluster before its first input.
    #[must_use]
    pub fn with_cluster(mut self, facts: ClusterFacts) -> Node {
        self.state.settings.set_cluster(facts);
        self
    }

    /// Processes an input and returns the outputs to perform. `now` must never decrease.
    #[must_use]
    pub fn step(&mut self, now: Time, input: Input) -> Vec<Output> {
        machine::step(&mut self.state, now, input)
    }

    /// The next time after `now` at which the node needs [`Input::Wake`](crate::Input::Wake), and the reason.
    #[must_use]
    pub fn deadline(&self, now: Time) -> Option<(Time, Timer)> {
        machine::deadline(&self.state, now)
    }

    /// The inquiries whose answers the node is waiting for, oldest first.
    pub fn inquiries(&self) -> impl Iterator<Item = &Inquiry> {
        self.state.inquiries.iter()
    }

    /// Passes every relative value of the state to a visitor, which may rewrite it.
    pub fn visit(&mut self, visitor: &mut dyn StateVisitor) {
        machine::visit(&mut self.state, visitor);
    }
}

/// Reading the state.
impl Node {
    /// The member's state at `now`, for health checks, callbacks and metrics.
    pub fn status(&self, now: Time) -> Status {
        status::status(&self.state, now)
    }

    /// Whether clients may be routed to this member for writes at `now`: it is the [leader](Node::is_leader), and its PostgreSQL
    /// is writable and accepts commits.
    pub fn is_primary(&self, now: Time) -> bool {
        status::is_primary(&self.state, now)
    }

    /// Whether this member holds an activated lease and cannot have been replaced at `now`. This stays true while its PostgreSQL
    /// restarts.
    pub fn is_leader(&self, now: Time) -> bool {
        status::is_leader(&self.state, now)
    }

    /// Whether this member is the [leader](Node::is_leader) of a [standby cluster](crate::policy::standby_cluster) at `now`.
    pub fn is_standby_leader(&self, now: Time) -> bool {
        status::is_standby_leader(&self.state, now)
    }

    /// The service that this member offers to [proxies](crate::policy::routing) at `now`.
    pub fn offer(&self, now: Time) -> Offer {
        routing::offer(&self.state, now)
    }

    /// The last [`Finding::Fitness`](crate::Finding::Fitness).
    pub fn fitness(&self) -> Fitness {
        fitness::own(&self.state)
    }

    /// Whether the fitness of this standby and of its leader permits reads.
    pub fn serves_reads(&self) -> bool {
        fitness::serves_reads(&self.state)
    }

    /// Whether this unfit primary expects a fitter standby to take over. It should admit no clients and rebuild no index meanwhile.
    pub fn awaits_fitter_standby(&self, now: Time) -> bool {
        fitness::awaits_fitter_standby(&self.state, now)
    }

    /// The current role.
    pub fn role(&self) -> &Role {
        self.state.role.get()
    }

    /// The settings in effect.
    pub fn config(&self) -> &Config {
        self.state.config()
    }

    /// The last [`Input::Cluster`].
    pub fn cluster(&self) -> &ClusterFacts {
        self.state.cluster()
    }

    /// The highest timeline that the node knows to be in the archive. An election that it wins begins a higher one.
    pub fn archived_timeline(&self) -> Epoch {
        self.state.archived_timeline()
    }

    /// The cached records of the store.
    pub fn view(&self) -> &View {
        self.state.store.view()
    }

    /// The state of the local instance at the last probe.
    pub fn instance(&self) -> &Instance {
        self.state.instance()
    }

    /// The state that belongs in the data directory.
    pub fn persistent_state(&self) -> &PersistentState {
        self.state.local.persistent()
    }

    /// The value by which a later agent detects a restore of the store. It must be durable before an
    /// [`Op::Require`], after which other standbys may acknowledge commits. Otherwise the caller can save it in the background.
    pub fn last_seen(&self) -> Option<LastSeen> {
        self.state.rollback.last_seen()
    }

    /// Whether the last [`Input::Reverted`] still applies.
    pub fn is_reverted(&self) -> bool {
        rollback::is_reverted(&self.state)
    }

    /// The condition that keeps this node from continuing without an operator, if any.
    pub fn needs_operator(&self) -> Option<NeedsOperator> {
        operator::needs_operator(&self.state)
    }

    /// Whether [`view`](Self::view) may be outdated, because the store has not been read since an interruption.
    pub fn is_store_stale(&self) -> bool {
        self.state.store.is_stale()
    }

    /// Whether a store request other than a heartbeat is in flight or needed.
    pub fn awaits_store(&self) -> bool {
        self.state.store.is_busy() || self.state.store.is_stale()
    }

    /// Whether the node has stopped waiting for this heartbeat or read, but would still accept its response.
    pub fn is_overdue(&self, request: OpId) -> bool {
        self.state.lease.is_overdue(request) || self.state.store.is_overdue(request)
    }

    /// Whether the agent is shutting down.
    pub fn is_exiting(&self) -> bool {
        self.state.requests.is_exiting()
    }

    /// Whether PostgreSQL is shutting down cleanly, or the checkpoint or the drain before a planned shutdown is in progress.
    pub fn is_stopping_postgres(&self) -> bool {
        matches!(self.state.operations.running(), Some(Op::Checkpoint | Op::Stop))
            || self.state.inquiries.awaits(Purpose::Drain)
    }

    /// Whether a restart requested by an operator is in progress.
    pub fn is_restarting(&self) -> bool {
        self.state.requests.is_restarting()
    }

    /// Whether a re-clone from the present leader has been requested, and the data directory is still in place.
    pub fn awaits_reclone(&self) -> bool {
        self.state.local.reclone_epoch() == Some(self.view().epoch())
    }

    /// Whether [maintenance mode](crate::pause) is in effect. On the leader it begins when fencing is disabled and ends when
    /// fencing is restored.
    pub fn is_paused(&self) -> bool {
        maintenance::is_paused(&self.state)
    }

    /// The last [`Input::Hold`].
    pub fn is_held(&self) -> bool {
        self.state.requests.is_held()
    }

    /// Whether the node is held, does not lead, and has seen the last lease and its own failsafe grants end by `now`.
    pub fn has_stood_down(&self, now: Time) -> bool {
        procedure::has_stood_down(&self.state, now)
    }

    /// The time since this node has seen the lease begin, renewed or released.
    pub(crate) fn lease_age(&self, now: Time) -> crate::types::Span {
        now.since(self.state.store.changed_at())
    }

    /// Whether a [restore](crate::policy::restore) has replaced the local data, which is still in place.
    pub fn is_replaced(&self) -> bool {
        procedure::is_replaced(&self.state)
    }

    /// Whether the agent may exit and leave PostgreSQL running.
    pub fn may_detach(&self) -> bool {
        maintenance::may_detach(&self.state)
    }

    /// Whether `operation` may still quarantine the data directory. The caller checks this just before the rename, which can be
    /// long after the operation began. A complete data directory is kept if the leader has failed or changed meanwhile, or if more
    /// WAL would be lost than the operation states.
    pub fn may_quarantine(&self, operation: &Operation, now: Time) -> bool {
        rejoin::may_quarantine(&self.state, operation, now)
    }
}

/// The lease and elections.
impl Node {
    /// The lease, if this member holds it.
    pub fn lease(&self) -> Option<&Lease> {
        self.state.lease.get()
    }

    /// The time at which this member's lease ends unless it is renewed.
    pub fn lease_deadline(&self) -> Option<Time> {
        self.state.lease.deadline()
    }

    /// The time at which the suspended PostgreSQL is killed unless the lease is renewed; `None` if it is not suspended. The node keeps
    /// its expired [`lease`](Self::lease) until then.
    pub fn suspended_until(&self) -> Option<Time> {
        self.state.lease.suspended_until()
    }

    /// Whether PostgreSQL is suspended, at the kill deadline or [before it](crate::Output::SuspendEarly).
    pub fn is_suspended(&self) -> bool {
        early_suspension::is_suspended(&self.state)
    }

    /// Whether a heartbeat is in flight.
    pub fn awaits_heartbeat(&self) -> bool {
        self.state.lease.in_flight().is_some()
    }

    /// When this node last saw the lease record or the heartbeat change.
    pub fn unchanged_since(&self) -> Time {
        self.state.store.changed_at()
    }

    /// The time at which another member's unreleased lease expires, as seen from this node.
    pub fn lease_expiry(&self, record: &LeaseRecord) -> Time {
        lease::expiry(&self.state, record)
    }

    /// The end of the last leader's WAL, from its heartbeats or its failsafe requests.
    pub fn published_wal_end(&self) -> Lsn {
        lease::published_wal_end(&self.state)
    }

    /// Whether this standby can be sure at `now` that the leader has not been replaced.
    pub fn is_leader_current(&self, now: Time) -> bool {
        early_failover::is_leader_current(&self.state, now)
    }

    /// The grounds on which this member may be [elected](crate::election) and the earliest time; `None` if it may not.
    pub fn eligibility(&self) -> Option<(Eligibility, Time)> {
        election::eligibility(&self.state)
    }

    /// The reason why a manual failover to this member would be refused, if any.
    pub fn failover_obstacle(&self) -> Option<Obstacle> {
        operator::failover_obstacle(&self.state)
    }
}

/// Requests to other members.
impl Node {
    /// The leader that this member probes directly, because its heartbeats are missing.
    pub fn probe_target(&self, now: Time) -> Option<ProbeTarget> {
        early_failover::probe_target(&self.state, now)
    }

    /// The result of the last [`Input::Address`].
    pub fn address_verdict(&self) -> Verdict {
        self.state.host.address_verdict()
    }

    /// Whether each commit reaches another site; `None` unless this member is the primary and `synchronous_cross_site` asks for that.
    pub fn commits_reach_other_site(&self) -> Option<bool> {
        sites::commits_reach_other_site(&self.state)
    }

    /// Whether this leader stays primary on failsafe grants rather than on heartbeats.
    pub fn is_in_failsafe(&self) -> bool {
        failsafe::is_active(&self.state)
    }

    /// The members whose unexpired grants keep this leader in failsafe mode.
    pub fn failsafe_grantors(&self, now: Time) -> impl Iterator<Item = &Name> {
        failsafe::grantors(&self.state, now)
    }

    /// The end of the failsafe grant that this member has given to the current leader.
    pub fn granted_until(&self) -> Time {
        lease::granted_until(&self.state)
    }

    /// This member's answer to a successor query, given its replay backlog in bytes; `None` if it cannot take part in an election
    /// now.
    pub fn candidacy(&self, backlog: u64) -> Option<Candidacy> {
        successor::candidacy(&self.state, backlog)
    }

    /// This member's answer to one that has stopped uncleanly; `None` until it knows. `replayed` is the replay position of a running
    /// standby.
    pub fn wal_end(&self, replayed: Option<Lsn>) -> Option<WalEnd> {
        successor::wal_end(&self.state, replayed)
    }

    /// This member's answer to a leader in failsafe mode; `None` unless it has just written to the store.
    pub fn store_access(&self, now: Time) -> Option<StoreAccess> {
        cut_off::store_access(&self.state, now)
    }

    /// Whether this member has handed over without the store, and cannot follow its successor until it reaches the store again.
    pub fn has_handed_over(&self) -> bool {
        cut_off::has_handed_over(&self.state)
    }

    /// The leader whose failsafe request this standby has granted, until that grant expires.
    pub fn failsafe_leader(&self, now: Time) -> Option<&Name> {
        let record =
            if cut_off::is_granting(&self.state, now) { self.state.store.lease_record() } else { None };
        record.map(|record| &record.holder)
    }
}
