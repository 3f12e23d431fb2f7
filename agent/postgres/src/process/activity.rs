//! Whether recovery or a checkpoint makes progress, and whether the server is overloaded, according to the kernel's counters.

use crate::process::Postmaster;
use crate::process::children::{Kind, children_of};
use crate::util::progress::{ProgressTracker, process_counters};
use primacy_os::proc;

/// A server with this many runnable processes for each processor that it may use is overloaded.
const OVERLOAD: usize = 8;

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

impl Postmaster {
    /// Samples the startup process and the checkpointer.
    pub(crate) fn activity(&self) -> Activity {
        let mut activity = Activity::default();
        for child in self.children().unwrap_or_default() {
            let pid = child.process.pid;
            activity.counters.extend(match child.kind {
                // Polling for WAL is not progress.
                Kind::Startup if !child.title.contains("waiting for") => process_counters(pid),
                // The checkpointer also uses CPU time while it waits for other processes, so only its writes
                // count.
                Kind::Checkpointer => proc::io(pid).map(|io| io.wchar.to_string()),
                _ => continue,
            });
            activity.waits_for_disk |= proc::state(pid) == Some('D');
        }
        activity
    }

    /// Whether many more of its children are runnable than can run.
    pub(crate) fn is_overloaded(&self) -> bool {
        let limit = OVERLOAD * std::thread::available_parallelism().map_or(1, usize::from);
        let children = self.pid().and_then(|pid| children_of(pid.unsigned_abs()).ok()?).unwrap_or_default();
        children.iter().filter(|child| proc::state(child.pid) == Some('R')).nth(limit).is_some()
    }

    /// Records the current activity as progress of `tracker`. The caller detects storage that hangs.
    pub(crate) fn record_activity(&self, tracker: &mut ProgressTracker) {
        let activity = self.activity();
        if activity.waits_for_disk {
            tracker.record_sample(Some(String::new()));
        }
        tracker.record_sample(Some(activity.counters));
    }
}
