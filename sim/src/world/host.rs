//! One host: its clock, its agent, its guard, its PostgreSQL. Each fails by itself.

use super::event::MessageId;
use super::postgres::Postgres;
use primacy_core::instance::{Operation, OperationResult, PersistentState};
use primacy_core::store::{Request, Response, WatchEvent};
use primacy_core::{
    Command, DataDirId, Epoch, FailsafeGrant, Guard, Incarnation, Node, OpId, RequestId, Role, Time,
};
deprecated_aliases!(host);
/// A host as a value.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Host {
    /// It has power.
    pub up: bool,
    /// It is suspended.
    pub suspended: bool,
    /// Its clock.
    pub clock: Clock,
    /// The agent's process.
    pub agent: Agent,
    /// The agent is going to be stopped just after its next request to the store.
    pub freezes_asking: bool,
    /// The agent is going to be killed in the middle of its next rewind.
    pub dies_rewinding: bool,
    /// An operator is going to ask for a new copy, at no loss, once a rewind fails.
    pub impatient: bool,
    /// The operator who asked something of it last accepts a loss.
    pub consents: bool,
    /// The copy that an operator wants replaced.
    pub given_up: Option<DataDirId>,
    /// When the store last told it of a reign or a beat, in true time: these may have been of long ago.
    pub heard_of_lease: u64,
    /// So many looks in a row found its agent with a reign that the store has forgotten, and no word of it there.
    pub quiet: u8,
    /// Its file has twice the T of the others.
    pub patient: bool,
    /// Its file lets commits wait for nobody, where those of the others don't.
    pub trusting: bool,
    /// Its agent has last heard, and written down, that people want a pause.
    pub paused: bool,
    /// Its agent starts PostgreSQL such that nothing is acknowledged until somebody says for whom to wait.
    pub closed: bool,
    /// The reign whose holder it has stood against for its silence.
    pub doubts: Epoch,
    /// The reign that it asks for by what others have pledged.
    pub elected: Epoch,
    /// How often it has started.
    pub starts: u32,
    /// The random mark of the agent's next life.
    pub boot: Incarnation,
    /// The guard's process.
    pub guard: SimGuard,
    /// The instance.
    pub postgres: Postgres,
    /// What is durable beside the data.
    pub saved: PersistentState,
    /// The order under way.
    pub order: Option<(OpId, Operation)>,
    /// It is a rewind that could begin: its source was the primary that is meant.
    pub rewinds: bool,
    /// Requests to the store that were not answered yet, and until when the agent waits for each.
    pub waiting: Vec<(OpId, Time)>,
    /// Promises that others have asked for, and who.
    pub asked: Vec<(RequestId, u8, FailsafeGrant)>,
}

/// A clock that counts suspended time, at a rate of its own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Clock {
    /// What it shows at the world's time 0, or is ahead or behind by in a model.
    pub offset: i64,
    /// How much faster than true time it runs, in parts per million.
    pub ppm: i64,
    /// Ticks until it may lose another one (models only).
    pub rests: u8,
}

impl Clock {
    /// What the clock shows at true time `now`.
    pub fn at(&self, now: u64) -> Time {
        let now = now.cast_signed();
        let shown = now + now * self.ppm / 1_000_000 + self.offset;
        Time(u64::try_from(shown).unwrap_or(0))
    }

    /// The first true time at which it shows at least `time`.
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
    /// Stopped by a signal, or starved.
    Frozen(Box<Node>),
}

/// The guard's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SimGuard {
    /// Not running.
    Dead,
    /// Lets PostgreSQL run in recovery only.
    Idle,
    /// Kills it at `until`.
    Armed {
        /// The reign.
        epoch: Epoch,
        /// The fence, on the host's clock.
        until: Time,
    },
}

impl SimGuard {
    /// As the agent hears of it.
    pub fn status(self) -> Guard {
        match self {
            SimGuard::Dead => Guard::Lost,
            SimGuard::Idle => Guard::Idle,
            SimGuard::Armed { epoch, until } => Guard::Armed { epoch, until },
        }
    }
}

/// Something on its way.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Envelope {
    /// Its number.
    pub id: MessageId,
    /// The host it comes from or goes to.
    pub host: u8,
    /// What it is.
    pub cargo: Message,
    /// A request, or its answer, that takes its time or gets lost, where the others don't (models only).
    pub stalled: bool,
}

/// What can be on its way.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Message {
    /// A request to the store.
    Ask(OpId, Request),
    /// Its answer.
    Answer(OpId, Response),
    /// News from the watch.
    News(WatchEvent),
    /// The outcome of an order.
    Done(OpId, OperationResult),
    /// A fence for the guard.
    Arm(Epoch, Time),
    /// News from the guard.
    Guard(Guard),
    /// Whether people want a pause, as the settings in the store say.
    Pause(bool),
    /// A holder asks for a promise.
    Plea {
        /// Who.
        by: u8,
        /// When, on its clock.
        asked: Time,
        /// Just what.
        command: Command,
    },
    /// It was given.
    Promise(FailsafeGrant),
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

    /// Whether its clock times a lease of its own: one that its agent holds or asks for, or that its guard watches.
    pub fn clock_affects_lease(&self) -> bool {
        let held = |node: &Node| node.lease().is_some() || matches!(node.role(), Role::Claiming(_));
        self.up && (matches!(self.guard, SimGuard::Armed { .. }) || self.node().is_some_and(held))
    }

    /// Whether anything can happen on this host.
    pub fn awake(&self) -> bool {
        self.up && !self.suspended
    }

    /// Whether the agent can take an input.
    pub fn listens(&self) -> bool {
        self.awake() && matches!(self.agent, Agent::Up(_))
    }
}
