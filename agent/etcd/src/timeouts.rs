//! Timeouts that follow the latency of the cluster.
//!
//! A short timeout leaves a failed member quickly, but never succeeds if every member is slow. An adaptive client therefore uses
//! the short one until it has evidence that the whole cluster is slow, and a longer one for a while after that.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// How long evidence of slowness counts.
const MEMORY: Duration = Duration::from_secs(30);
/// The long timeout of a client that was given no limit.
const UNLIMITED: Duration = Duration::from_secs(7);
/// TCP, TLS, the cluster ID and a login.
const HANDSHAKE_ROUND_TRIPS: u32 = 6;

#[derive(Debug)]
pub(crate) struct Timeouts {
    short: Duration,
    pub(crate) limit: Option<Duration>,
    slow_until: Instant,
    /// When members were last left because of a timeout.
    expired: VecDeque<Instant>,
}

impl Timeouts {
    pub(crate) fn new(short: Duration, now: Instant) -> Timeouts {
        Timeouts { short, limit: None, slow_until: now, expired: VecDeque::new() }
    }

    /// For one request. Without a limit, one that cannot be repeated on another member always gets the long timeout.
    pub(crate) fn request(&self, now: Instant, repeatable: bool) -> Duration {
        let long = now < self.slow_until || (self.limit.is_none() && !repeatable);
        if long { self.limit.unwrap_or(UNLIMITED).max(self.short) } else { self.short }
    }

    pub(crate) fn handshake(&self, now: Instant) -> Duration {
        if now < self.slow_until { self.long_handshake() } else { self.short }
    }

    pub(crate) fn long_handshake(&self) -> Duration {
        let extra = self.limit.unwrap_or(UNLIMITED).saturating_sub(self.short);
        self.short + (extra * HANDSHAKE_ROUND_TRIPS).min(UNLIMITED)
    }

    pub(crate) fn note_answer(&mut self, now: Instant, took: Duration) {
        if took > self.short / 2 {
            self.slow_until = now + MEMORY;
        }
    }

    pub(crate) fn note_timeout(&mut self, now: Instant, endpoints: usize) {
        self.expired.retain(|at| now < *at + MEMORY);
        self.expired.push_back(now);
        if self.expired.len() >= endpoints {
            self.slow_until = now + MEMORY;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHORT: Duration = Duration::from_millis(350);

    #[test]
    fn timeouts_grow_only_while_all_members_are_slow() {
        let now = Instant::now();
        let mut timeouts = Timeouts { limit: Some(SHORT * 3), ..Timeouts::new(SHORT, now) };
        for expected in [SHORT, SHORT, SHORT * 3] {
            timeouts.note_timeout(now, 3);
            assert_eq!(timeouts.request(now, false), expected);
        }
        timeouts.note_answer(now + MEMORY / 2, SHORT);
        timeouts.note_answer(now + MEMORY, SHORT / 10);
        assert_eq!(timeouts.request(now + MEMORY, false), SHORT * 3);
        assert_eq!(timeouts.request(now + MEMORY * 3 / 2, false), SHORT);
    }

    #[test]
    fn a_limit_of_the_short_timeout_disables_growth() {
        let now = Instant::now();
        let mut timeouts = Timeouts { limit: Some(SHORT), ..Timeouts::new(SHORT, now) };
        timeouts.note_timeout(now, 1);
        assert_eq!((timeouts.request(now, false), timeouts.handshake(now)), (SHORT, SHORT));
    }
}
