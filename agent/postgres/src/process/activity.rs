//! Whether recovery or a checkpoint makes progress, according to the kernel's counters.

use super::titles::{Kind, field, state};
use crate::progress::{Work, pulse};
use crate::{Error, Postgres};
use std::time::Duration;
use tokio::time::sleep;

const INTERVAL: Duration = Duration::from_millis(250);

/// A sample of the startup process and the checkpointer.
#[derive(Clone, Debug, Default)]
pub struct Activity {
    counters: String,
    waits_for_disk: bool,
}

impl Activity {
    /// Whether work was done since the earlier sample.
    pub fn advanced_since(&self, earlier: &Activity) -> bool {
        self.counters != earlier.counters
    }

    /// Whether a process waits for storage. A long `fsync` changes no counter.
    pub fn waits_for_disk(&self) -> bool {
        self.waits_for_disk
    }
}

impl Postgres {
    /// Samples the startup process and the checkpointer.
    pub fn activity(&self) -> Activity {
        let mut activity = Activity::default();
        for child in self.children().unwrap_or_default() {
            let pid = child.process.pid;
            activity.counters.extend(match child.kind {
                // Polling for WAL is not progress.
                Kind::Startup if !child.title.contains("waiting for") => pulse(pid),
                // It also uses CPU time while it waits for other processes.
                Kind::Checkpointer => field(pid, "io", "wchar"),
                _ => continue,
            });
            activity.waits_for_disk |= state(pid) == Some('D');
        }
        activity
    }

    /// Records the current activity as progress of `work`. The caller detects storage that hangs.
    pub(super) fn record_activity(&self, work: &mut Work) {
        let activity = self.activity();
        if activity.waits_for_disk {
            work.feel(Some(String::new()));
        }
        work.feel(Some(activity.counters));
    }

    /// Returns when neither process has made progress for [`Settings::stall`](crate::Settings::stall).
    pub(super) async fn stalled(&self, what: &'static str) -> Error {
        sleep(INTERVAL).await;
        let mut work = self.begin(what);
        loop {
            self.record_activity(&mut work);
            if let Err(stalled) = work.check() {
                return stalled;
            }
            sleep(INTERVAL).await;
        }
    }
}
