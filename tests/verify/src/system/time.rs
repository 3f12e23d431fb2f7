//! Timestamps that are comparable across all hosts of a lab.

use std::fmt;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

/// Microseconds on `CLOCK_BOOTTIME`: comparable between all processes of this machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Timestamp(pub i64);

impl Timestamp {
    /// The current time.
    pub fn now() -> Timestamp {
        let now = clock_gettime(ClockId::Boottime);
        Timestamp(now.tv_sec * 1_000_000 + now.tv_nsec / 1_000)
    }

    /// Seconds from `other` to this timestamp; negative if `other` is later.
    pub fn since(self, other: Timestamp) -> f64 {
        (self.0 - other.0) as f64 / 1e6
    }

    /// The timestamp `duration` later.
    pub fn plus(self, duration: Duration) -> Timestamp {
        Timestamp(self.0 + duration.as_micros() as i64)
    }

    /// The timestamp `duration` earlier.
    pub fn minus(self, duration: Duration) -> Timestamp {
        Timestamp(self.0 - duration.as_micros() as i64)
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.6}", self.0 as f64 / 1e6)
    }
}
