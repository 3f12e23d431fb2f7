//! The attempts of a switchover that must not abort a pooler's transactions.

use crate::types::{Span, Time};

/// The limits of the drains. Each one stalls all clients, so the first is short. The last one lasts for `drain_timeout`.
const DRAIN_LIMITS: [Span; 3] = [Span::secs(1), Span::secs(2), Span::secs(3_600)];

/// How long a switchover waits in all for the transactions that have outlasted a drain. The poolers run meanwhile.
const LONGEST_WAIT: Span = Span::secs(30);

/// The progress of one such switchover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Patience {
    attempts: usize,
    until: Option<Time>,
}

impl Patience {
    /// The state before the first attempt.
    pub const NEW: Patience = Patience { attempts: 0, until: None };

    /// The state before the last attempt, or before the only one.
    pub const LAST: Patience = Patience { attempts: DRAIN_LIMITS.len() - 1, until: None };

    /// The limit of the present attempt's drain.
    pub fn drain_limit(&self) -> Span {
        DRAIN_LIMITS[self.attempts.min(DRAIN_LIMITS.len() - 1)]
    }

    /// Records that transactions have outlasted the drain. Returns the time by which they must end for another attempt,
    /// or `None` if the switchover is refused.
    pub fn postpone(&mut self, now: Time) -> Option<Time> {
        self.attempts += 1;
        let until = *self.until.get_or_insert(now + LONGEST_WAIT);
        if self.attempts < DRAIN_LIMITS.len() && now < until { Some(until) } else { None }
    }
}
