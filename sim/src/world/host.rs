//! A simulated host: its clock, agent, guard and PostgreSQL, each of which can fail independently.

use super::event::MessageId;
use super::postgres::Postgres;
use primacy_core::guard::Fence;
use primacy_core::instance::{Operation, OperationResult, PersistentState};
use primacy_core::store::{Request, Response, WatchEvent};
use primacy_core::{
    Command, DataDirId, Epoch, FailsafeGrant, Guard, Incarnation, Node, OpId, RequestId, Role, Time,
};

/// The ID of a request whose sender no longer waits for the response. Nodes number their requests from 1.
pub(crate) const UNAWAITED: OpId = OpId(0);

/// The state of one host.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Host {
    /// Whether the host has power.
    pub up: bool,
    /// Whether the host is suspended.
    pub suspended: bool,
    /// The host's monotonic clock.
    pub clock: Clock,
    /// The agent's process.
    pub agent: Agent,
    /// A pending fault: the agent will freeze right after its next store request.
    pub freezes_asking: bool,
    /// A transaction through a pooler stays open. Without one, a drain is answered at once.
    pub has_long_transaction: bool,
    /// A pending fault: the agent will be killed during its next rewind.
    pub dies_rewinding: bool,
    /// A pending fault: an operator will request a reinit, without accepting data loss, when a rewind fails.
    pub impatient: bool,
    /// Whether the last failover or reinit request to this host accepted data loss.
    pub consents: bool,
    /// The data directory that an operator has asked to replace.
    pub given_up: Option<DataDirId>,
    /// The true time at which the agent last received a lease record or heartbeat, which may have been
    /// delayed.
    pub heard_of_lease: u64,
    /// The number of consecutive probes during which the agent knew of an epoch lost in a store rollback and
    /// had not written it to the store.
    pub quiet: u8,
    /// Whether the host's configuration file has twice the usual TTL.
    pub patient: bool,
    /// Whether the host's configuration file turns synchronous mode off.
    pub trusting: bool,
    /// Whether maintenance mode is on, as the agent last received and persisted it.
    pub paused: bool,
    /// Whether the agent starts PostgreSQL with commits blocked until the synchronous standbys are set.
    pub closed: bool,
    /// The epoch whose leader this node found unresponsive and tries to replace early.
    pub doubts: Epoch,
    /// The epoch that this node claims on the strength of WAL seals.
    pub elected: Epoch,
    /// The number of reboots.
    pub starts: u32,
    /// The incarnation of the latest agent process. Each start increments it.
    pub boot: Incarnation,
    /// The guard's process.
    pub guard: SimGuard,
    /// The PostgreSQL instance.
    pub postgres: Postgres,
    /// The agent's persistent state, stored with the data directory.
    pub saved: PersistentState,
    /// The state of the store that the agent has saved. Models never restore the store, and so save none.
    pub last_seen: Option<primacy_core::rebuild::LastSeen>,
    /// The running PostgreSQL operation.
    pub order: Option<(OpId, Operation)>,
    /// Whether the running operation is a rewind that has begun to write, because its source was the intended
    /// primary.
    pub rewinds: bool,
    /// The unanswered store requests, each with its timeout.
    pub waiting: Vec<(OpId, Time)>,
    /// The failsafe requests that the node has yet to answer, each with the requesting host and the grant to
    /// send.
    pub asked: Vec<(RequestId, u8, FailsafeGrant)>,
}

/// A monotonic clock with its own rate. It keeps counting while the host is suspended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Clock {
    /// The time that this clock shows when the simulation's true time is 0: microseconds in the simulator,
    /// ticks in the model checker. Each tick that the clock loses is subtracted from this value.
    pub offset: i64,
    /// How much faster this clock runs than the simulation's true time, in parts per million. Negative if it
    /// is slower.
    pub ppm: i64,
    /// The number of ticks until the clock may lose another tick (models only).
    pub rests: u8,
}

impl Clock {
    /// The time that this clock shows when the simulation's true time is `now`.
    pub fn at(&self, now: u64) -> Time {
        let now = now.cast_signed();
        let observed = now + now * self.ppm / 1_000_000 + self.offset;
        Time(u64::try_from(observed).unwrap_or(0))
    }

    /// The earliest true time of the simulation at which this clock shows `time` or later.
    pub fn when(&self, time: Time) -> u64 {
        let wanted = i64::try_from(time.0).unwrap_or(i64::MAX).saturating_sub(self.offset);
        if self.ppm == 0 {
            return u64::try_from(wanted).unwrap_or(0);
        }
        let exact = wanted.saturating_mul(1_000_000) / (1_000_000 + self.ppm);
        u64::try_from(exact).unwrap_or(0) + 1
    }
}

/// The agent's process.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Agent {
    /// Not running.
    Down,
    /// Running.
    Up(Box<Node>),
    /// Stopped by a signal, or starved of CPU.
    Frozen(Box<Node>),
}

/// The guard's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SimGuard {
    /// Not running.
    Dead,
    /// Running, with the state that the real guard has.
    Running(Fence),
}

impl SimGuard {
    /// A running guard without a deadline.
    pub const IDLE: SimGuard = SimGuard::Running(Fence::IDLE);

    /// A guard with this kill deadline.
    pub fn armed(epoch: Epoch, until: Time) -> SimGuard {
        SimGuard::Running(Fence::resumed(Some((epoch, until)), Time(0)))
    }

    /// The state as the guard reports it to the agent.
    pub fn status(self) -> Guard {
        match self {
            SimGuard::Dead => Guard::Lost,
            SimGuard::Running(fence) => fence.status(),
        }
    }
}

/// A message in flight.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Envelope {
    /// The message's ID.
    pub id: MessageId,
    /// The sender of a store request, or the recipient of any other message.
    pub host: u8,
    /// The message.
    pub message: Message,
    /// Whether this request or response may be delayed or lost, in a model that otherwise delivers at once.
    pub stalled: bool,
}

/// A message between an agent and the store, its guard, its PostgreSQL adapter or a peer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Message {
    /// A request to the store.
    Ask(OpId, Request),
    /// The store's response.
    Answer(OpId, Response),
    /// An event from the store watch.
    News(WatchEvent),
    /// The result of a PostgreSQL operation.
    Done(OpId, OperationResult),
    /// A kill deadline for the guard.
    Arm(Epoch, Time),
    /// A status message from the guard.
    Guard(Guard),
    /// Whether maintenance mode is on, according to the settings in the store.
    Pause(bool),
    /// A failsafe request from the leader.
    FailsafeRequest {
        /// The requesting host.
        by: u8,
        /// The time of the request on the requester's clock.
        asked: Time,
        /// The request as the receiving node sees it.
        command: Command,
    },
    /// A failsafe grant for the leader.
    Grant(FailsafeGrant),
}

impl Host {
    /// The node, if the agent runs and isn't frozen.
    pub fn running(&self) -> Option<&Node> {
        match &self.agent {
            Agent::Up(node) if self.awake() => Some(node),
            Agent::Up(_) | Agent::Down | Agent::Frozen(_) => None,
        }
    }

    /// The node, running or frozen.
    pub fn node(&self) -> Option<&Node> {
        match &self.agent {
            Agent::Up(node) | Agent::Frozen(node) => Some(node),
            Agent::Down => None,
        }
    }

    /// Whether this host's clock times a lease of its own: one that its node holds or claims, or that its
    /// guard enforces.
    pub fn clock_affects_lease(&self) -> bool {
        let held = |node: &Node| node.lease().is_some() || matches!(node.role(), Role::Claiming(_));
        self.up && (matches!(self.guard.status(), Guard::Armed { .. }) || self.node().is_some_and(held))
    }

    /// Whether the host has power and is not suspended.
    pub(crate) fn awake(&self) -> bool {
        self.up && !self.suspended
    }

    /// Whether the agent can take an input.
    pub fn listens(&self) -> bool {
        self.awake() && matches!(self.agent, Agent::Up(_))
    }
}
