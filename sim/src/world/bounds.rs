//! The limits of a model: which faults may happen, and how often.

/// The faults that a model allows, and how often. A disabled fault adds no states.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Bounds {
    /// The highest epoch. States beyond it are not explored further.
    pub epoch_max: u32,
    /// The minimum number of ticks between two ticks lost by a clock; 0 means exact clocks. Only a clock that
    /// times its own host's lease loses ticks: on other hosts a slow clock just delays the agent, which
    /// `late` already covers.
    pub drift_every: u8,
    /// The maximum delay of a running agent's timer, in ticks. A frozen agent can be later.
    pub late: u64,
    /// Store requests and responses may be lost.
    pub loss: bool,
    /// Store requests are answered at once, unless they stall (`Event::Stall`).
    pub prompt: bool,
    /// A response may arrive after the node has repeated its request. Otherwise the request times out when it is overdue, although it
    /// may still take effect.
    pub late_answers: bool,
    /// The maximum total number of faults of all enabled kinds, not counting lost ticks; `None` for no limit.
    pub faults: Option<u8>,
    /// The maximum total number of ticks that clocks lose; `None` for no limit.
    pub slips: Option<u8>,
    /// The maximum number of timed-out requests that may still reach the store.
    pub zombies: u8,
    /// Watches may break. Their missed events are lost, and the agent may notice arbitrarily late.
    pub watch_breaks: bool,
    /// PostgreSQL operations take time, so any event may happen before one completes.
    pub slow_orders: bool,
    /// Only operations that stop PostgreSQL take time, so that the guard may kill it first.
    pub slow_stops: bool,
    /// The Patroni-compatible leader key may be deleted.
    pub leader_key_goes: bool,
    /// The maximum number of agent crashes. For this and the following limits, [`ANY`] means unlimited.
    pub agent_dies: u8,
    /// The maximum number of agent freezes.
    pub agent_freezes: u8,
    /// The maximum number of guard crashes.
    pub guard_dies: u8,
    /// The maximum number of PostgreSQL crashes.
    pub postgres_dies: u8,
    /// The maximum number of power losses.
    pub host_dies: u8,
    /// The maximum number of store outages.
    pub store_down: u8,
    /// The maximum number of client commits.
    pub commits: u8,
    /// The maximum number of switchover requests.
    pub switchovers: u8,
    /// The maximum number of agent shutdown requests.
    pub shutdowns: u8,
    /// The maximum number of PostgreSQL restart requests.
    pub restarts: u8,
    /// The maximum number of manual promotions.
    pub promoted_by_hand: u8,
    /// The maximum number of times maintenance mode is turned on. It can always be turned off.
    pub pauses: u8,
    /// An agent may find the leader unresponsive once heartbeats are missing, even if the leader is alive.
    pub doubts: bool,
    /// The leader may also answer a probe, so that it alternates between responsive and unresponsive.
    pub wavers: bool,
    /// The maximum number of failed PostgreSQL operations.
    pub fails: u8,
    /// A promotion defers its checkpoint. Otherwise the checkpoint is part of the promotion.
    pub late_checkpoints: bool,
    /// WAL replication is a separate event. Otherwise standbys receive WAL immediately.
    pub replicate: bool,
}

/// How often each event that [`Bounds`] limits has happened. Events without a limit are not counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct EventCounts {
    /// Faults of all kinds.
    pub faults: u8,
    /// Ticks lost by clocks.
    pub slips: u8,
    /// Agent crashes.
    pub agent_dies: u8,
    /// Agent freezes.
    pub agent_freezes: u8,
    /// Guard crashes.
    pub guard_dies: u8,
    /// PostgreSQL crashes.
    pub postgres_dies: u8,
    /// Power losses.
    pub host_dies: u8,
    /// Store outages.
    pub store_down: u8,
    /// Client commits.
    pub commits: u8,
    /// Switchover requests.
    pub switchovers: u8,
    /// Agent shutdown requests.
    pub shutdowns: u8,
    /// PostgreSQL restart requests.
    pub restarts: u8,
    /// Manual promotions.
    pub promoted_by_hand: u8,
    /// Times maintenance mode was turned on.
    pub pauses: u8,
    /// Failed PostgreSQL operations.
    pub fails: u8,
}

/// A limit in [`Bounds`] that means unlimited.
pub const ANY: u8 = u8::MAX;
