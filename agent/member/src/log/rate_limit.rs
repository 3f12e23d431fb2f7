//! Limits a repeated log message to once a minute. Messages that differ only in their digits, such as times
//! or process IDs, count as the same.

use crate::host::clock::now;
use primacy_core::{Span, Time};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

/// How long a repeated message is suppressed.
const INTERVAL: Span = Span::secs(60);

/// Whether the place in the code with this name may log, if it has no state in which to keep a [`LogRateLimiter`].
pub fn is_due(place: &'static str) -> bool {
    static PLACES: Mutex<BTreeMap<&str, LogRateLimiter>> = Mutex::new(BTreeMap::new());
    PLACES
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .entry(place)
        .or_default()
        .is_due(now(), "")
        .is_some()
}

/// The rate limit for one place in the code that logs. It remembers only the last message.
#[derive(Default)]
pub struct LogRateLimiter(RefCell<Option<Logged>>);

struct Logged {
    message: String,
    at: Time,
    suppressed: u32,
}

impl LogRateLimiter {
    /// Returns `None` if `message` is to be suppressed. Otherwise returns how many repetitions were
    /// suppressed since it was last logged.
    pub fn is_due(&self, now: Time, message: &str) -> Option<u32> {
        let message: String = message.chars().filter(|letter| !letter.is_ascii_digit()).collect();
        let mut last = self.0.borrow_mut();
        match &mut *last {
            Some(last) if last.message == message && now < last.at + INTERVAL => {
                last.suppressed += 1;
                None
            }
            other => {
                let same = other.take().filter(|last| last.message == message);
                *other = Some(Logged { message, at: now, suppressed: 0 });
                Some(same.map_or(0, |last| last.suppressed))
            }
        }
    }

    /// Forgets the last message after a success, so that the next failure is logged immediately.
    pub fn reset(&self) {
        self.0.take();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeats_once_a_minute_with_count() {
        let limiter = LogRateLimiter::default();
        let at = |seconds| Time(1) + Span::secs(seconds);
        assert_eq!(limiter.is_due(at(0), "no"), Some(0));
        assert_eq!((limiter.is_due(at(1), "no"), limiter.is_due(at(59), "no")), (None, None));
        assert_eq!(limiter.is_due(at(60), "no"), Some(2));
        assert_eq!(limiter.is_due(at(61), "never"), Some(0), "another message");
        assert_eq!(limiter.is_due(at(62), "no"), Some(0));
        assert_eq!(limiter.is_due(at(63), "12:04:59 no"), Some(0), "another message");
        assert_eq!(limiter.is_due(at(64), "12:05:00 no"), None, "only the digits differ");
        limiter.reset();
        assert_eq!(limiter.is_due(at(65), "12:05:01 no"), Some(0), "after a reset");
    }
}
