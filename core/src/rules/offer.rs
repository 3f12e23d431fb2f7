//! A member's answer to a proxy.

use crate::types::{Epoch, Lsn, NEVER, Span, Time};

/// How long an agent delays its answer while its offer does not change.
pub const LONGEST_WAIT: Span = Span::secs(1);

/// The longest time for which an answer counts, except in maintenance mode. A lease may be much longer, but its holder can
/// release it or shorten it at any time.
pub const LONGEST_CONFIRMATION: Span = Span::secs(2);

/// Two clocks differ in rate by at most one part in this many.
const CLOCK_RATE_PARTS: u64 = 500;

/// The service that a member offers, from [`Node::offer`](crate::Node::offer).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(tag = "role", rename_all = "snake_case"))]
pub enum Offer {
    /// The member holds the lease.
    Leader {
        /// The epoch of the lease.
        epoch: Epoch,
        /// The time on the member's clock until which its server may be given clients; `None` if it admits none now.
        admits_until: Option<Time>,
        /// The end of its WAL.
        wal_end: Lsn,
    },
    /// The server accepts read-only sessions.
    Standby {
        /// The epoch whose leader it follows, if any.
        follows: Option<Epoch>,
        /// The end of the replayed WAL.
        replayed: Lsn,
        /// The end of the leader's WAL, as far as this member knows.
        wal_end: Lsn,
        /// It gets no new sessions, because it has the tag of that name, is unfit or is stale.
        noloadbalance: bool,
    },
    /// The server must not be given clients.
    Down,
    /// The agent is starting, claims the lease or has exited, so its earlier answers stand.
    #[cfg_attr(feature = "serde", serde(other))]
    Unknown,
}

/// An offer with the times, on the member's clock, that let a proxy convert its deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Answer {
    /// The offer at `answered`.
    pub offer: Offer,
    /// When the request arrived.
    pub received: Time,
    /// When the member answered.
    pub answered: Time,
}

impl Answer {
    /// Creates the answer to a request that arrived at `received`.
    pub fn new(offer: Offer, received: Time, answered: Time) -> Answer {
        Answer { offer, received, answered }
    }

    /// The end of the offer on the clock of a proxy that sent its request at `asked`. The request arrived after it was sent, so
    /// a delay in either direction only shortens the result.
    pub(crate) fn valid_until(&self, asked: Time) -> Time {
        let limit = self.answered + LONGEST_CONFIRMATION;
        let end = match self.offer {
            Offer::Leader { admits_until: Some(NEVER), .. } => return NEVER,
            Offer::Leader { admits_until: Some(until), .. } => until.min(limit),
            Offer::Standby { .. } => limit,
            Offer::Leader { admits_until: None, .. } | Offer::Down | Offer::Unknown => return Time(0),
        };
        let span = end.since(self.received);
        asked + (span - Span(span.0.div_ceil(CLOCK_RATE_PARTS)))
    }
}

impl Offer {
    /// This offer without its WAL positions. A waiting request is answered when this value changes.
    #[must_use]
    pub fn without_positions(mut self) -> Offer {
        match &mut self {
            Offer::Leader { wal_end, .. } => *wal_end = Lsn(0),
            Offer::Standby { replayed, wal_end, .. } => (*replayed, *wal_end) = (Lsn(0), Lsn(0)),
            Offer::Down | Offer::Unknown => {}
        }
        self
    }
}
