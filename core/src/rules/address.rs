//! What a member does when its host loses the address at which it was reached.
//!
//! Its connections to the store come from the new address, so its lease would never expire. Silent standbys alone prove
//! nothing, because clients may still reach a primary that is cut off from them.

#[cfg(test)]
mod model;

pub use crate::protocol::conditions::{LocalAddress, Standbys};
use crate::types::{Span, Time};

/// An address may be missing for this long, as while the network service restarts.
const GRACE: Span = Span::secs(5);

/// A change that has not cut off the standbys within this time was harmless.
const HARMLESS_AFTER: Span = Span::secs(120);

/// The decision after one observation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(rename_all = "snake_case"))]
pub enum Verdict {
    /// Nothing is to be done.
    #[default]
    Continue,
    /// The host's present address is watched from now on.
    AcceptChange,
    /// The member cannot be reached. It keeps its role, but is not promoted.
    Unreachable,
    /// The leader cannot be reached, and gives up its lease once a successor has answered.
    HandOver,
}

/// Follows the observations of one member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Reachability {
    missing_since: Option<Time>,
    unreachable_since: Option<Time>,
}

impl Reachability {
    /// A lost address needs no confirmation from the standbys. They notice only after `wal_receiver_timeout`.
    pub fn observe(&mut self, now: Time, address: LocalAddress, standbys: Standbys) -> Verdict {
        let is_missing = address != LocalAddress::Present;
        let is_unreachable =
            address == LocalAddress::Lost || is_missing && standbys == Standbys::Disconnected;
        self.missing_since = is_missing.then(|| self.missing_since.unwrap_or(now));
        self.unreachable_since = is_unreachable.then(|| self.unreachable_since.unwrap_or(now));
        match self.unreachable_since {
            Some(since) if now.since(since) < GRACE => Verdict::Continue,
            Some(_) if standbys == Standbys::Absent => Verdict::Unreachable,
            Some(_) => Verdict::HandOver,
            None if self.missing_since.is_some_and(|since| now.since(since) >= HARMLESS_AFTER) => {
                Verdict::AcceptChange
            }
            None => Verdict::Continue,
        }
    }
}
