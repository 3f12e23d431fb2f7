//! The longest of the recently measured delays.

use primacy_core::{Span, Time};
use std::sync::{Mutex, PoisonError};

/// A measurement counts for the rest of its period and for the next one.
const PERIOD: Span = Span::secs(300);

/// The longest delay of the last five to ten minutes.
#[derive(Debug, Default)]
pub struct RecentMaximum(Mutex<Periods>);

#[derive(Debug, Default)]
struct Periods {
    number: u64,
    current: Span,
    previous: Span,
}

impl Periods {
    /// Adds `delay`, and returns the maximum.
    fn add(&mut self, now: Time, delay: Span) -> Span {
        let number = now.0 / PERIOD.0;
        if number > self.number {
            let previous = if number == self.number + 1 { self.current } else { Span::ZERO };
            *self = Periods { number, current: Span::ZERO, previous };
        }
        self.current = self.current.max(delay);
        self.current.max(self.previous)
    }
}

impl RecentMaximum {
    /// Starts without a measurement.
    pub const fn new() -> RecentMaximum {
        RecentMaximum(Mutex::new(Periods { number: 0, current: Span::ZERO, previous: Span::ZERO }))
    }

    /// Adds a measurement.
    pub fn record(&self, delay: Span) {
        self.add(delay);
    }

    /// Zero if nothing was measured recently.
    pub fn get(&self) -> Span {
        self.add(Span::ZERO)
    }

    fn add(&self, delay: Span) -> Span {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).add(super::now(), delay)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delay_is_forgotten_after_the_next_period() {
        let mut periods = Periods::default();
        let mut add = |seconds, delay| periods.add(Time(0) + Span::secs(seconds), Span(delay)).0;
        assert_eq!([add(10, 9), add(20, 2), add(599, 3), add(600, 1), add(2_000, 0)], [9, 9, 9, 3, 0]);
    }
}
