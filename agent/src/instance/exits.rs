//! Reports why PostgreSQL exited by itself, and spaces out the starts of a standby that keeps exiting.
//!
//! The core backs off after a start that fails. This covers a server that starts and then fails, for example on its first `restore_command`.

use super::{AGAIN, InstanceManager};
use crate::host::clock::{BootClock, now};
use primacy_core::{Node, Span, Time};
use primacy_driver::Clock;

const DELAY_MIN: Span = Span::secs(1);
const DELAY_MAX: Span = Span::secs(30);

/// An exit this long after the previous restart is treated as a first one.
const STABLE: Span = Span::secs(30);

#[derive(Default)]
pub(super) struct Exits {
    /// The server was running at the last probe, and has not been told to stop since.
    running: bool,
    delay: Span,
    restart_at: Option<Time>,
}

impl Exits {
    pub fn running(&mut self) {
        self.running = true;
    }

    pub fn expect(&mut self) {
        self.running = false;
    }

    /// Records that the server is down. Returns the delay before its restart if the exit is new and unexpected.
    fn stopped(&mut self, now: Time) -> Option<Span> {
        std::mem::take(&mut self.running).then(|| {
            let repeated = self.restart_at.is_some_and(|at| now < at + STABLE);
            self.delay = if repeated { self.delay.times(2).clamp(DELAY_MIN, DELAY_MAX) } else { Span::ZERO };
            self.restart_at = Some(now + self.delay);
            self.delay
        })
    }
}

impl InstanceManager {
    pub(super) fn report_exit(&self) {
        if self.exits.borrow_mut().stopped(now()).is_some() {
            let cause = self.postgres.last_failure().map(|line| format!("; its last error was: {line}"));
            tracing::warn!(log = %self.postgres.log().display(), "PostgreSQL has exited{}", cause.unwrap_or_default());
        }
    }

    /// Waits out the delay, unless the leader is lost meanwhile: the election may need this standby.
    pub(super) async fn delay_restart(&self) {
        let Some(at) = self.exits.borrow().restart_at.filter(|at| now() < *at) else { return };
        tracing::warn!("PostgreSQL keeps exiting; delaying its next start by up to {}", at.since(now()));
        let has_leader = |node: &Node| node.is_leader_current(now()) && node.probe_target(now()).is_none();
        while now() < at && self.board.lock().node.as_ref().is_some_and(has_leader) {
            BootClock.sleep_until(now() + AGAIN).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_grows_while_the_server_keeps_exiting() {
        let (mut exits, mut now) = (Exits::default(), Time(0));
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
