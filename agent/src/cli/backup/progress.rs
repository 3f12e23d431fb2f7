//! Prints the progress of a long command without flooding a terminal or a log.

use crate::cli::terminal::notify;
use std::cell::RefCell;
use std::time::{Duration, Instant};

/// The interval between two lines about the same step.
const INTERVAL: Duration = Duration::from_secs(5);

/// The last line, and when it was printed.
#[derive(Default)]
pub(super) struct Steps(RefCell<Option<(String, Instant)>>);

impl Steps {
    /// Prints `line`, unless the last one was recent and differs only after its last colon.
    pub(super) fn show(&self, line: &str) {
        let step = |line: &str| line.rsplit_once(": ").map_or(line, |(step, _)| step).to_owned();
        let mut last = self.0.borrow_mut();
        if last
            .as_ref()
            .is_none_or(|(last, at)| step(last) != step(line) || (last != line && at.elapsed() >= INTERVAL))
        {
            notify(line);
            *last = Some((line.to_owned(), Instant::now()));
        }
    }
}
