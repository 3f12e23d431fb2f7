//! Tells the guard when a session may have started, so that it need not list PostgreSQL's processes at short intervals.
//!
//! A process can run a transaction only after it has read `global/pg_filenode.map`, which locates the shared catalogs.
//! inotify reports each opening of that file.

use crate::clock::now_us;
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::path::Path;

const RELATION_MAP: &str = "global/pg_filenode.map";

/// How often processes are listed, in microseconds.
#[derive(Clone, Copy)]
pub(super) struct Intervals {
    /// While sessions are starting, or if they cannot be watched.
    pub busy: u64,
    /// While no session starts. This finds auxiliary processes, and releases the descriptors of ended sessions.
    pub quiet: u64,
}

/// Schedules the listings of one instance's processes.
#[derive(Default)]
pub(super) struct SessionWatch {
    inotify: Option<OwnedFd>,
    /// When the processes were last listed, in microseconds since boot.
    listed: u64,
    /// When a new session was last reported.
    reported: u64,
    is_requested: bool,
}

impl SessionWatch {
    /// Starts watching. Call this before the postmaster starts.
    pub(super) fn new(data_dir: &Path) -> SessionWatch {
        let events = WatchFlags::OPEN | WatchFlags::ATTRIB | WatchFlags::MOVE_SELF | WatchFlags::DELETE_SELF;
        let inotify = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC).ok();
        let inotify =
            inotify.filter(|fd| inotify::add_watch(fd, data_dir.join(RELATION_MAP), events).is_ok());
        SessionWatch { inotify, is_requested: true, ..SessionWatch::default() }
    }

    /// The descriptor to wait for, and the longest wait in microseconds. Shortly after a report there is no descriptor, so
    /// that a burst of connections causes one listing per interval.
    pub(super) fn wait_for(&self, intervals: Intervals) -> (Option<&OwnedFd>, u64) {
        let now = now_us();
        let resumes = self.reported + intervals.busy;
        match &self.inotify {
            None => (None, intervals.busy),
            Some(_) if now < resumes => (None, resumes - now),
            Some(inotify) => (Some(inotify), intervals.quiet),
        }
    }

    /// Consumes the reports, and makes a listing due. Any event other than an opening may mean that the file was
    /// replaced, which ends the watch.
    pub(super) fn read(&mut self) {
        self.reported = now_us();
        self.is_requested = true;
        let Some(inotify) = &self.inotify else { return };
        let mut buffer = [MaybeUninit::uninit(); 1024];
        let mut reader = inotify::Reader::new(inotify, &mut buffer);
        while let Ok(event) = reader.next() {
            if event.events() != ReadFlags::OPEN {
                self.inotify = None;
                return;
            }
            if reader.is_buffer_empty() {
                return;
            }
        }
    }

    /// Makes a listing due.
    pub(super) fn request_listing(&mut self) {
        self.is_requested = true;
    }

    /// Whether the caller must list the processes now.
    pub(super) fn take_due(&mut self, intervals: Intervals) -> bool {
        let now = now_us();
        let is_due = self.is_requested || self.inotify.is_none() || now >= self.listed + intervals.quiet;
        if is_due {
            self.listed = now;
            self.is_requested = false;
        }
        is_due
    }
}
