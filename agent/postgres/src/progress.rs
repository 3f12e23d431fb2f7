//! How far something has come that takes long, and whether it still moves.

use crate::control::parse_lsn;
use crate::{Error, Instant, Postgres};
use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// For so long may something make no progress, unless the settings say otherwise.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// How far something has come. Rate and time left are the reader's to compute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Progress {
    /// What is being done: a verb and an object.
    pub what: &'static str,
    /// When it began.
    pub began: Instant,
    /// So many bytes are done.
    pub done_bytes: u64,
    /// Of so many, where that is known.
    pub total_bytes: Option<u64>,
    /// The place in the WAL that it has come to, where there is one.
    pub position: Option<u64>,
}

/// Where it is kept for whoever asks.
pub(crate) type Board = Arc<Mutex<Option<Progress>>>;

/// Something that is being done. Ends, for the board, when it is dropped.
pub(crate) struct Work {
    board: Board,
    known: Progress,
    /// What was last counted of the process that does it.
    pulse: Option<String>,
    moved: Instant,
    patience: Duration,
    keep_alive: KeepAlive,
}

/// Reports progress of a [`Work`] from another future.
#[derive(Clone, Default)]
pub(crate) struct KeepAlive(Arc<AtomicBool>);

impl KeepAlive {
    /// Counts as progress at the next [`Work::observe`].
    pub fn touch(&self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl Postgres {
    /// How far the order has come that is being carried out; none if it is none of those that take long.
    pub fn progress(&self) -> Option<Progress> {
        lock(&self.board).clone()
    }

    /// Begins something that takes long.
    pub(crate) fn begin(&self, what: &'static str) -> Work {
        let began = Instant::now();
        let known = Progress { what, began, done_bytes: 0, total_bytes: None, position: None };
        *lock(&self.board) = Some(known.clone());
        Work {
            board: self.board.clone(),
            known,
            pulse: None,
            moved: began,
            patience: self.setup().stall,
            keep_alive: KeepAlive::default(),
        }
    }
}

impl Work {
    /// What it is.
    pub fn what(&self) -> &'static str {
        self.known.what
    }

    /// It has come so far.
    pub fn tell(&mut self, change: impl FnOnce(&mut Progress)) {
        let mut now = self.known.clone();
        change(&mut now);
        if now != self.known {
            self.moved = Instant::now();
            *lock(&self.board) = Some(now.clone());
            self.known = now;
        }
    }

    /// What is counted of the process that does it, if it can be: any difference is progress.
    pub fn feel(&mut self, pulse: Option<String>) {
        if pulse.is_some() && pulse != self.pulse {
            self.pulse = pulse;
            self.moved = Instant::now();
        }
    }

    pub fn keep_alive(&self) -> KeepAlive {
        self.keep_alive.clone()
    }

    /// Takes the activity of a process as progress. So is waiting for the disk: a long sync changes no counter, and a
    /// retry would wait for the same disk. After the last byte, `pg_basebackup` waits for its child to write the WAL.
    pub fn observe(&mut self, pid: u32) {
        let read =
            |pid: &str, file: &str| fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default();
        let parent = pid.to_string();
        let is_copied = self.known.total_bytes == Some(self.known.done_bytes);
        let children = if is_copied { read(&parent, &format!("task/{pid}/children")) } else { String::new() };
        let waits_for_disk =
            |pid| read(pid, "stat").rsplit_once(") ").is_some_and(|(_, state)| state.starts_with('D'));
        if self.keep_alive.0.swap(false, Ordering::Relaxed)
            || children.split_whitespace().chain([parent.as_str()]).any(waits_for_disk)
        {
            self.moved = Instant::now();
        }
        let written: String = children.split_whitespace().map(|child| read(child, "io")).collect();
        self.feel(pulse(pid).map(|own| own + &written));
    }

    /// Fails if nothing has moved for too long.
    pub fn check(&self) -> Result<(), Error> {
        if self.moved.elapsed() < self.patience { Ok(()) } else { Err(Error::Stalled(self.what())) }
    }
}

impl Drop for Work {
    fn drop(&mut self) {
        *lock(&self.board) = None;
    }
}

/// Each change of it is whole, also where a thread panicked.
fn lock(board: &Mutex<Option<Progress>>) -> MutexGuard<'_, Option<Progress>> {
    board.lock().unwrap_or_else(PoisonError::into_inner)
}

/// What the kernel counts of a process: bytes and calls, and its time. One that waits for others counts nothing.
pub(crate) fn pulse(pid: u32) -> Option<String> {
    let io = fs::read_to_string(format!("/proc/{pid}/io")).ok()?;
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // Behind the name, which may hold anything: the times are the 14th and 15th word of all.
    let (_, words) = stat.rsplit_once(')')?;
    let times: Vec<&str> = words.split_whitespace().skip(11).take(2).collect();
    Some(format!("{io}{}", times.join(" ")))
}

/// A line of `pg_basebackup` or `pg_rewind` that says how many bytes are copied, and of how many.
pub(crate) fn copied(line: &str) -> Option<(u64, u64)> {
    let (done, total) = line.split_once(" kB (")?.0.split_once('/')?;
    Some((done.trim().parse::<u64>().ok()? << 10, total.trim().parse::<u64>().ok()? << 10))
}

/// The line of `pg_rewind` that says where the histories part.
pub(crate) fn parted(line: &str) -> Option<u64> {
    let (_, rest) = line.split_once("diverged at WAL location ")?;
    parse_lsn(rest.split_whitespace().next()?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Settings;

    #[test]
    fn the_lines_of_version_15_are_understood() {
        let backup = " 40974/129143 kB (31%), 0/1 tablespace";
        assert_eq!(
            (copied(backup), copied("waiting for checkpoint")),
            (Some((40_974 << 10, 129_143 << 10)), None)
        );
        assert_eq!(copied("    0/52949 kB (0%) copied"), Some((0, 52_949 << 10)));
        assert_eq!(copied("pg_rewind: need to copy 51 MB (total source directory size is 70 MB)"), None);
        let line = "pg_rewind: servers diverged at WAL location 0/4000000 on timeline 1";
        assert_eq!((parted(line), parted("pg_rewind: Done!")), (Some(0x400_0000), None));
    }

    #[test]
    fn what_moves_may_take_long_and_what_does_not_is_stalled() {
        let settings = Settings { stall: Duration::from_secs(60), ..Settings::default() };
        let postgres = Postgres::new(settings);
        assert_eq!(postgres.progress(), None);
        let mut work = postgres.begin("copy");
        let pass = |work: &mut Work| work.moved -= Duration::from_secs(50);
        for done in 1..4 {
            pass(&mut work);
            work.tell(|progress| progress.done_bytes = done);
            work.check().unwrap();
            assert_eq!(postgres.progress().unwrap().done_bytes, done);
        }
        for count in ["1", "2"] {
            pass(&mut work);
            work.feel(Some(count.to_owned()));
            work.check().unwrap();
        }
        pass(&mut work);
        work.feel(Some("2".to_owned()));
        work.feel(None);
        work.tell(|progress| progress.done_bytes = 3);
        work.check().unwrap();
        pass(&mut work);
        assert_eq!(work.check().unwrap_err().to_string(), "copy: no progress any more");
        drop(work);
        assert_eq!(postgres.progress(), None);
    }

    #[test]
    fn a_process_that_does_something_has_a_pulse() {
        let me = std::process::id();
        let before = pulse(me).unwrap();
        fs::read("/proc/self/status").unwrap();
        assert_ne!(pulse(me).unwrap(), before);
        assert_eq!(pulse(u32::MAX), None);
    }
}
