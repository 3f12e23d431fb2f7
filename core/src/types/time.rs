//! Instants and durations. The core has no clock; the caller passes the time with each input.

use core::fmt;
use core::ops::{Add, Sub};

/// An instant on the node's own clock, in microseconds since an arbitrary origin that is fixed until the host
/// reboots.
///
/// The clock must include suspended time (`CLOCK_BOOTTIME` on Linux), so that a resumed node knows that its
/// lease has expired. Instants from different nodes are never compared.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Time(pub u64);

/// A duration in microseconds.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Span(pub u64);

/// The TTL of a lease that never expires, used in maintenance mode.
pub const FOREVER: Span = Span::secs(1 << 32);

/// A deadline that is never reached, used in maintenance mode.
pub const NEVER: Time = Time(1 << 62);

impl Span {
    /// The empty duration.
    pub const ZERO: Span = Span(0);

    /// The longest duration.
    pub const MAX: Span = Span(u64::MAX);

    /// `n` milliseconds.
    pub const fn millis(n: u64) -> Span {
        Span(n * 1_000)
    }

    /// `n` seconds.
    pub const fn secs(n: u64) -> Span {
        Span(n * 1_000_000)
    }

    /// This duration multiplied by `n`.
    pub const fn times(self, n: u64) -> Span {
        Span(self.0 * n)
    }
}

impl Time {
    /// The time elapsed since `earlier`; zero if `earlier` is in the future.
    pub fn since(self, earlier: Time) -> Span {
        Span(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Span> for Time {
    type Output = Time;
    fn add(self, span: Span) -> Time {
        Time(self.0.saturating_add(span.0))
    }
}

impl Sub<Span> for Time {
    type Output = Time;
    /// Saturates at the clock's origin.
    fn sub(self, span: Span) -> Time {
        Time(self.0.saturating_sub(span.0))
    }
}

impl Add for Span {
    type Output = Span;
    fn add(self, other: Span) -> Span {
        Span(self.0 + other.0)
    }
}

impl Sub for Span {
    type Output = Span;
    fn sub(self, other: Span) -> Span {
        Span(self.0.saturating_sub(other.0))
    }
}

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            us if us < 10_000 => write!(f, "{us} us"),
            us if us < 1_000_000 => write!(f, "{} ms", us / 1_000),
            us => write!(f, "{}.{:01} s", us / 1_000_000, us / 100_000 % 10),
        }
    }
}

impl fmt::Debug for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}us", self.0)
    }
}

impl fmt::Debug for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "@{}", self.0)
    }
}
