//! Progress lines. Each is a complete line without terminal control codes, so that it also reads well in a CI log.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// Numbers the steps of a run in the order in which they start.
pub(super) struct Progress {
    started: Instant,
    total: usize,
    next: AtomicUsize,
}

impl Progress {
    pub(super) fn new(total: usize) -> Progress {
        Progress { started: Instant::now(), total, next: AtomicUsize::new(1) }
    }

    pub(super) fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    /// Assigns the next step number, and returns a function that prints a message about that step.
    pub(super) fn reporter(&self, name: &str) -> impl Fn(&str) {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        move |message| {
            println!("[{:>6}] step {number:>2} of {} {name:<11} {message}", clock(self.elapsed()), self.total)
        }
    }
}

/// Formats a duration as minutes and seconds, such as `12:05`.
pub(super) fn clock(duration: Duration) -> String {
    format!("{}:{:02}", duration.as_secs() / 60, duration.as_secs() % 60)
}
