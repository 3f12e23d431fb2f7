//! The reasons for which a node asks to be woken.

use crate::types::Time;

/// The reason for the wake-up time returned by [`Node::deadline`](crate::Node::deadline).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Timer {
    /// The node has not taken its first step yet.
    Start,
    /// A heartbeat is due.
    Heartbeat,
    /// The kill deadline is near or has been reached.
    Fence,
    /// A retry delay or a grace period ends.
    Retry,
    /// The primary's health timeout expires.
    Health,
    /// The leader's lease expires, or a candidate's turn comes.
    Election,
    /// An operator's command times out.
    Answer,
}

/// Collects wake-up times and keeps the earliest one in the future.
pub(crate) struct Timers {
    now: Time,
    next: Option<(Time, Timer)>,
}

impl Timers {
    pub(crate) fn after(now: Time) -> Timers {
        Timers { now, next: None }
    }

    pub(crate) fn add(&mut self, time: Time, timer: Timer) {
        if time > self.now && self.next.is_none_or(|next| (time, timer) < next) {
            self.next = Some((time, timer));
        }
    }

    pub(crate) fn earliest(self) -> Option<(Time, Timer)> {
        self.next
    }
}
