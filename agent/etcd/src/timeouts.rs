//! Adaptive timeouts that follow the latency of the cluster.
//!
//! A short timeout abandons a failed member quickly, but never succeeds if every member is slow. An adaptive
//! client therefore uses the short timeout until it has evidence that the whole cluster is slow, and a longer
//! one for a while after that.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// How long the cluster is treated as slow after the last evidence of it.
const SLOW_PERIOD: Duration = Duration::from_secs(30);
/// The long timeout of a client that was given no limit.
const DEFAULT_LIMIT: Duration = Duration::from_secs(7);
/// The round trips of a new connection: TCP, TLS, the cluster ID query and a login.
const HANDSHAKE_ROUND_TRIPS: u32 = 6;

#[derive(Debug)]
pub(crate) struct Timeouts {
    short: Duration,
    pub(crate) limit: Option<Duration>,
    /// How long a response is awaited while the client looks for another member. Zero if the timeouts abort a request.
    pub(crate) patience: Duration,
    slow_until: Instant,
    /// The times at which the client recently abandoned a member because of a timeout.
    expired: VecDeque<Instant>,
}

impl Timeouts {
    pub(crate) fn new(short: Duration, now: Instant) -> Timeouts {
        Timeouts { short, limit: None, patience: Duration::ZERO, slow_until: now, expired: VecDeque::new() }
    }

    /// The timeout of one request. If no limit is set, a request that cannot be retried on another member
    /// always gets the long timeout.
    pub(crate) fn request(&self, now: Instant, repeatable: bool) -> Duration {
        let long = now < self.slow_until || (self.limit.is_none() && !repeatable);
        if long { self.limit.unwrap_or(DEFAULT_LIMIT).max(self.short) } else { self.short }
    }

    pub(crate) fn handshake(&self, now: Instant) -> Duration {
        if now < self.slow_until { self.long_handshake() } else { self.short }
    }

    pub(crate) fn long_handshake(&self) -> Duration {
        let extra = self.limit.unwrap_or(DEFAULT_LIMIT).saturating_sub(self.short);
        self.short + (extra * HANDSHAKE_ROUND_TRIPS).min(DEFAULT_LIMIT)
    }

    pub(crate) fn record_response(&mut self, now: Instant, took: Duration) {
        if took > self.short / 2 {
            self.slow_until = now + SLOW_PERIOD;
        }
    }

    pub(crate) fn record_timeout(&mut self, now: Instant, endpoints: usize) {
        self.expired.retain(|at| now < *at + SLOW_PERIOD);
        self.expired.push_back(now);
        if self.expired.len() >= endpoints {
            self.slow_until = now + SLOW_PERIOD;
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
            timeouts.record_timeout(now, 3);
            assert_eq!(timeouts.request(now, false), expected);
        }
        timeouts.record_response(now + SLOW_PERIOD / 2, SHORT);
        timeouts.record_response(now + SLOW_PERIOD, SHORT / 10);
        assert_eq!(timeouts.request(now + SLOW_PERIOD, false), SHORT * 3);
        assert_eq!(timeouts.request(now + SLOW_PERIOD * 3 / 2, false), SHORT);
    }

    #[test]
    fn a_limit_of_the_short_timeout_disables_growth() {
        let now = Instant::now();
        let mut timeouts = Timeouts { limit: Some(SHORT), ..Timeouts::new(SHORT, now) };
        timeouts.record_timeout(now, 1);
        assert_eq!((timeouts.request(now, false), timeouts.handshake(now)), (SHORT, SHORT));
    }
}
