//! Tracks the progress of long operations, and detects stalls.

use crate::error::Error;
use crate::lsn::parse_lsn;
use primacy_os::proc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// The default for [`Settings::stall`](crate::Settings::stall): how long an operation may make no progress.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// The progress of a long operation. The caller can derive the rate and the remaining time from it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The name of the operation, as a verb and an object.
    pub what: &'static str,
    /// When the operation began.
    pub began: Instant,
    /// The number of bytes processed.
    pub done_bytes: u64,
    /// The total number of bytes, if known.
    pub total_bytes: Option<u64>,
    /// The LSN that the operation has reached, if it works through WAL.
    pub position: Option<u64>,
}

/// The progress of the current operation, shared with all clones of the handle.
pub(crate) type SharedProgress = Arc<Mutex<Option<Progress>>>;

/// Tracks one operation. Dropping it clears the shared progress.
pub(crate) struct ProgressTracker {
    shared: SharedProgress,
    progress: Progress,
    /// The last sample of the worker process's I/O and CPU counters.
    counters: Option<String>,
    last_progress: Instant,
    stall_timeout: Duration,
    keep_alive: KeepAlive,
}

/// Reports progress of a [`ProgressTracker`] from another future.
#[derive(Clone, Default)]
pub(crate) struct KeepAlive(Arc<AtomicBool>);

impl KeepAlive {
    /// Counts as progress at the next [`ProgressTracker::observe`].
    pub(crate) fn touch(&self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl ProgressTracker {
    /// Starts tracking an operation that counts as stalled after `stall_timeout` without progress.
    pub(crate) fn new(
        shared: &SharedProgress,
        what: &'static str,
        stall_timeout: Duration,
    ) -> ProgressTracker {
        let began = Instant::now();
        let progress = Progress { what, began, done_bytes: 0, total_bytes: None, position: None };
        *lock(shared) = Some(progress.clone());
        ProgressTracker {
            shared: shared.clone(),
            progress,
            counters: None,
            last_progress: began,
            stall_timeout,
            keep_alive: KeepAlive::default(),
        }
    }

    /// The name of the operation.
    pub(crate) fn what(&self) -> &'static str {
        self.progress.what
    }

    /// Updates the reported progress. Any change resets the stall timer.
    pub(crate) fn update(&mut self, change: impl FnOnce(&mut Progress)) {
        let mut now = self.progress.clone();
        change(&mut now);
        if now != self.progress {
            self.last_progress = Instant::now();
            *lock(&self.shared) = Some(now.clone());
            self.progress = now;
        }
    }

    /// Records a sample of a process's counters. Any change resets the stall timer.
    pub(crate) fn record_sample(&mut self, counters: Option<String>) {
        if counters.is_some() && counters != self.counters {
            self.counters = counters;
            self.last_progress = Instant::now();
        }
    }

    /// Resets the stall timer.
    pub(crate) fn touch(&mut self) {
        self.last_progress = Instant::now();
    }

    pub(crate) fn set_stall_timeout(&mut self, timeout: Duration) {
        self.stall_timeout = timeout;
    }

    pub(crate) fn keep_alive(&self) -> KeepAlive {
        self.keep_alive.clone()
    }

    /// Samples a process and counts its activity as progress. Waiting for the disk also counts: a long sync
    /// changes no counter, and a retry would wait for the same disk. After the last byte, `pg_basebackup`
    /// waits for its child to write the WAL.
    pub(crate) fn observe(&mut self, pid: u32) {
        let is_copied = self.progress.total_bytes == Some(self.progress.done_bytes);
        let children = if is_copied { proc::children(pid).unwrap_or_default() } else { Vec::new() };
        let waits_for_disk = |pid: &u32| proc::state(*pid) == Some('D');
        if self.keep_alive.0.swap(false, Ordering::Relaxed)
            || children.iter().chain([&pid]).any(waits_for_disk)
        {
            self.last_progress = Instant::now();
        }
        let written: Vec<_> = children.into_iter().map(proc::io).collect();
        self.record_sample(process_counters(pid).map(|own| format!("{own} {written:?}")));
    }

    /// Fails if the operation has made no progress for the stall timeout.
    pub(crate) fn check(&self) -> Result<(), Error> {
        if self.last_progress.elapsed() < self.stall_timeout {
            Ok(())
        } else {
            Err(Error::Stalled(self.what()))
        }
    }
}

impl Drop for ProgressTracker {
    fn drop(&mut self) {
        *lock(&self.shared) = None;
    }
}

/// Ignores poisoning: every update is a single assignment, so a panic leaves no partial state.
fn lock(shared: &Mutex<Option<Progress>>) -> MutexGuard<'_, Option<Progress>> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The I/O counters and CPU time of a process, as text to compare. They do not change while the process is
/// blocked.
pub(crate) fn process_counters(pid: u32) -> Option<String> {
    let io = proc::io(pid)?;
    let stat = proc::stat(pid).ok()?;
    Some(format!("{io:?} {} {}", stat.utime, stat.stime))
}

/// Parses a progress line of `pg_basebackup` or `pg_rewind` into bytes copied and total bytes.
pub(crate) fn parse_copy_progress(line: &str) -> Option<(u64, u64)> {
    let (done, total) = line.split_once(" kB (")?.0.split_once('/')?;
    Some((done.trim().parse::<u64>().ok()? << 10, total.trim().parse::<u64>().ok()? << 10))
}

/// Parses the line in which `pg_rewind` reports the divergence point.
pub(crate) fn divergence_lsn(line: &str) -> Option<u64> {
    let (_, rest) = line.split_once("diverged at WAL location ")?;
    parse_lsn(rest.split_whitespace().next()?)
}

/// Records a progress line of `pg_basebackup` or `pg_rewind` in `tracker`. Returns false for any other line.
pub(crate) fn track_copy_progress(line: &str, tracker: &mut ProgressTracker) -> bool {
    let Some((done, total)) = parse_copy_progress(line) else { return false };
    tracker.update(|progress| {
        progress.done_bytes = done;
        progress.total_bytes = Some(total);
    });
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Postgres, Settings};

    #[test]
    fn parses_the_output_of_version_15() {
        let backup = " 40974/129143 kB (31%), 0/1 tablespace";
        assert_eq!(
            (parse_copy_progress(backup), parse_copy_progress("waiting for checkpoint")),
            (Some((40_974 << 10, 129_143 << 10)), None)
        );
        assert_eq!(parse_copy_progress("    0/52949 kB (0%) copied"), Some((0, 52_949 << 10)));
        assert_eq!(
            parse_copy_progress("pg_rewind: need to copy 51 MB (total source directory size is 70 MB)"),
            None
        );
        let line = "pg_rewind: servers diverged at WAL location 0/4000000 on timeline 1";
        assert_eq!((divergence_lsn(line), divergence_lsn("pg_rewind: Done!")), (Some(0x400_0000), None));
    }

    #[test]
    fn only_an_operation_without_progress_stalls() {
        let settings = Settings { stall: Duration::from_secs(60), ..Settings::default() };
        let postgres = Postgres::new(settings);
        assert_eq!(postgres.progress(), None);
        let mut tracker = postgres.track("copy");
        let pass = |tracker: &mut ProgressTracker| tracker.last_progress -= Duration::from_secs(50);
        for done in 1..4 {
            pass(&mut tracker);
            tracker.update(|progress| progress.done_bytes = done);
            tracker.check().unwrap();
            assert_eq!(postgres.progress().unwrap().done_bytes, done);
        }
        for count in ["1", "2"] {
            pass(&mut tracker);
            tracker.record_sample(Some(count.to_owned()));
            tracker.check().unwrap();
        }
        pass(&mut tracker);
        tracker.record_sample(Some("2".to_owned()));
        tracker.record_sample(None);
        tracker.update(|progress| progress.done_bytes = 3);
        tracker.check().unwrap();
        pass(&mut tracker);
        assert_eq!(tracker.check().unwrap_err().to_string(), "copy: stalled without progress");
        drop(tracker);
        assert_eq!(postgres.progress(), None);
    }

    #[test]
    fn counters_of_an_active_process_change() {
        let me = std::process::id();
        let before = process_counters(me).unwrap();
        proc::status(me).unwrap();
        assert_ne!(process_counters(me).unwrap(), before);
        assert_eq!(process_counters(u32::MAX), None);
    }
}
