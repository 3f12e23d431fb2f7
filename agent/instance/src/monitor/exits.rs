//! Detects unexpected exits of PostgreSQL, and delays the restarts of a standby that keeps exiting.
//!
//! The core backs off after a start that fails. This module covers a server that starts and then fails, for
//! example on its first `restore_command`.

use primacy_core::{Span, Time};

const DELAY_MIN: Span = Span::secs(1);
const DELAY_MAX: Span = Span::secs(30);

/// An exit this long after the previous restart is treated as a first one.
const STABLE: Span = Span::secs(30);

/// The recent exits of PostgreSQL.
#[derive(Default)]
pub(super) struct Exits {
    /// The server was running at the last probe, and the agent has not stopped it since.
    running: bool,
    delay: Span,
    restart_at: Option<Time>,
}

impl Exits {
    /// Records that the server is running.
    pub(super) fn running(&mut self) {
        self.running = true;
    }

    /// Records that the agent is stopping the server, so its exit is expected.
    pub(super) fn expect(&mut self) {
        self.running = false;
    }

    /// Records that the server is down. Returns the delay before its restart if the exit is new and unexpected.
    pub(super) fn stopped(&mut self, now: Time) -> Option<Span> {
        std::mem::take(&mut self.running).then(|| {
            let repeated = self.restart_at.is_some_and(|at| now < at + STABLE);
            self.delay = if repeated { self.delay.times(2).clamp(DELAY_MIN, DELAY_MAX) } else { Span::ZERO };
            self.restart_at = Some(now + self.delay);
            self.delay
        })
    }

    /// The earliest time for the next start after an unexpected exit.
    pub(crate) fn restart_at(&self) -> Option<Time> {
        self.restart_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_grows_while_the_server_keeps_exiting() {
        let mut exits = Exits::default();
        let mut now = Time(0);
        let delays = [1, 1, 1, 1, 1, 1, 1, 1, 31].map(|uptime| {
            exits.running();
            now = now + exits.delay + Span::secs(uptime);
            exits.stopped(now)
        });
        assert_eq!(delays, [0, 1, 2, 4, 8, 16, 30, 30, 0].map(|seconds| Some(Span::secs(seconds))));
        exits.running();
        exits.expect();
        assert_eq!(exits.stopped(now), None);
    }
}
