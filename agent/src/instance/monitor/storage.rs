//! Detects hung storage and full volumes. A SQL probe shows neither: it is answered from memory even when no
//! commit can complete.
//!
//! While PostgreSQL is a primary, a dedicated thread repeatedly writes and syncs one small file in the WAL
//! directory, and one in the data directory if that is on another volume. Only a write that does not return counts as a hang; a write that
//! fails does not. The thread also measures the free space, on standbys too.

use primacy_core::{Span, Time};
use primacy_postgres::names::STORAGE_PROBES;
use rustix::fs::statvfs;
use std::cell::Cell;
use std::fs::File;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::host::clock::now;

/// The minimum time between the starts of two rounds of test writes and measurements. It is a little shorter than the
/// interval of idle probes, each of which requests a round.
const INTERVAL: Span = Span::millis(900);

const CONTENT: &[u8] = b"primacy\n";

/// A volume with less free space than one WAL segment is full.
const FULL_BYTES: u64 = 16 << 20;

/// A full volume needs this much free space to count as not full again, so that small fluctuations have no
/// effect.
const RECOVERED_BYTES: u64 = 4 * FULL_BYTES;

/// A volume that would run out of space within this time is full too: a switchover has to finish before then.
const FULL_WITHIN: Span = Span::secs(15);

/// A handle on the thread that checks the storage.
pub struct StorageCheck {
    measurements: Arc<Mutex<Measurements>>,
    /// Requests another round; `true` includes the test writes.
    requests: SyncSender<bool>,
    pause: Span,
    next_round: Cell<Time>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Measurements {
    /// When the test write in progress began.
    write_began: Option<Time>,
    /// Since when the volume has been full.
    full: Option<Time>,
    /// The previous measurement of the free bytes.
    free: Option<(Time, u64)>,
}

impl Measurements {
    fn record_free_space(&mut self, now: Time, free_bytes: u64) {
        let threshold = if self.full.is_some() { RECOVERED_BYTES } else { FULL_BYTES };
        let (then, before) = self.free.replace((now, free_bytes)).unwrap_or((now, free_bytes));
        let used_soon =
            before.saturating_sub(free_bytes).saturating_mul(FULL_WITHIN.0) / now.since(then).0.max(1);
        self.full = (free_bytes.saturating_sub(used_soon) < threshold).then(|| self.full.unwrap_or(now));
    }
}

/// One test write.
type Write = Box<dyn FnMut() + Send>;

impl StorageCheck {
    /// Starts the thread for this data directory.
    pub fn start(data_dir: PathBuf) -> StorageCheck {
        let paths = STORAGE_PROBES.map(|name| data_dir.join(name));
        let dirs = paths.clone().map(|path| path.parent().map_or_else(PathBuf::new, Path::to_path_buf));
        let ([in_wal_dir, in_data_dir], both) = (paths, dirs.clone());
        let writes: Vec<Write> = vec![
            Box::new(move || write(&in_wal_dir)),
            Box::new(move || {
                let [wal, data] = both.each_ref().map(|dir| dir.metadata().ok().map(|dir| dir.dev()));
                if wal != data {
                    write(&in_data_dir);
                }
            }),
        ];
        StorageCheck::spawn_thread(INTERVAL, writes, move || {
            dirs.iter().filter_map(|at| free_bytes(at)).min()
        })
    }

    fn spawn_thread(
        pause: Span,
        writes: Vec<Write>,
        free: impl Fn() -> Option<u64> + Send + 'static,
    ) -> StorageCheck {
        let (requests, receiver) = sync_channel(0);
        let measurements = Arc::new(Mutex::new(Measurements::default()));
        let shared = Arc::clone(&measurements);
        let named = std::thread::Builder::new().name("storage".to_owned());
        if let Err(error) = named.spawn(move || serve(&receiver, &shared, writes, free)) {
            tracing::warn!(%error, "could not start the storage check; hung storage and a full disk will go undetected");
        }
        StorageCheck { measurements, requests, pause, next_round: Cell::default() }
    }

    /// Requests a measurement of the free space, and test writes if `primary`. Call this only while
    /// PostgreSQL runs.
    pub fn request_round(&self, primary: bool) {
        // The channel has no buffer, so the request is dropped while a round is in progress.
        if now() >= self.next_round.get() && self.requests.try_send(primary).is_ok() {
            self.next_round.set(now() + self.pause);
        }
    }

    /// The duration of the test write in progress, if it exceeds `longest`.
    pub fn stalled_write(&self, longest: Span) -> Option<Span> {
        lock(&self.measurements)
            .write_began
            .map(|since| now().since(since))
            .filter(|elapsed| *elapsed > longest)
    }

    /// Whether a volume has been full for more than `longest`. A sort that spills to disk may fill it only
    /// briefly.
    pub fn is_full(&self, longest: Span) -> bool {
        lock(&self.measurements).full.is_some_and(|since| now().since(since) > longest)
    }
}

fn serve(
    receiver: &Receiver<bool>,
    measurements: &Mutex<Measurements>,
    mut writes: Vec<Write>,
    free: impl Fn() -> Option<u64>,
) {
    while let Ok(primary) = receiver.recv() {
        for write in writes.iter_mut().filter(|_| primary) {
            lock(measurements).write_began = Some(now());
            write();
            lock(measurements).write_began = None;
        }
        if let Some(bytes) = free() {
            lock(measurements).record_free_space(now(), bytes);
        }
    }
}

fn lock(measurements: &Mutex<Measurements>) -> MutexGuard<'_, Measurements> {
    measurements.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Overwrites the file in place and syncs the data, as a commit does with the WAL.
fn write(path: &Path) {
    let written = File::options().create(true).truncate(false).write(true).open(path);
    let written = written.and_then(|file| file.write_all_at(CONTENT, 0).and_then(|()| file.sync_data()));
    if let Err(error) = written.and_then(|()| primacy_postgres::permissions::apply(path)) {
        tracing::debug!(%error, path = %path.display(), "test write failed");
    }
}

/// The bytes available to unprivileged users on the volume of `dir`; `None` if they cannot be read.
fn free_bytes(dir: &Path) -> Option<u64> {
    statvfs(dir).ok().map(|stats| stats.f_bavail * stats.f_frsize)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::channel;
    use std::time::Duration;

    #[test]
    fn reports_only_a_write_that_does_not_return() {
        let (begins, begun) = channel();
        let (ends, ended) = channel::<()>();
        let write = move || {
            begins.send(()).expect("the test is waiting");
            ended.recv().expect("the test ends the write");
        };
        let storage = StorageCheck::spawn_thread(Span::ZERO, vec![Box::new(write)], || None);
        assert_eq!(storage.stalled_write(Span::ZERO), None);
        let start_round = || {
            while begun.try_recv().is_err() {
                storage.request_round(true);
                std::thread::yield_now();
            }
        };
        start_round();
        while storage.stalled_write(Span::millis(2)).is_none() {
            std::thread::yield_now();
        }
        assert_eq!(storage.stalled_write(Span::secs(3_600)), None);
        ends.send(()).unwrap();
        start_round();
        ends.send(()).unwrap();
        while storage.stalled_write(Span::ZERO).is_some() {
            std::thread::yield_now();
        }
    }

    #[test]
    fn times_each_write_separately() {
        let (begins, begun) = channel();
        let (ends, ended) = channel::<()>();
        let ended = Arc::new(Mutex::new(ended));
        let write = || {
            let (begins, ended) = (begins.clone(), Arc::clone(&ended));
            let write = move || {
                begins.send(()).expect("the test is waiting");
                ended.lock().expect("one at a time").recv().expect("the test ends the write");
            };
            Box::new(write) as Write
        };
        let storage = StorageCheck::spawn_thread(Span::ZERO, vec![write(), write()], || None);
        while begun.try_recv().is_err() {
            storage.request_round(true);
            std::thread::yield_now();
        }
        let first = lock(&storage.measurements).write_began;
        std::thread::sleep(Duration::from_millis(1));
        ends.send(()).unwrap();
        begun.recv().unwrap();
        assert!(lock(&storage.measurements).write_began > first && first.is_some());
        ends.send(()).unwrap();
    }

    #[test]
    fn failed_write_is_not_a_hang() {
        let storage = StorageCheck::start(PathBuf::from("/nowhere"));
        for _ in 0..100 {
            storage.request_round(true);
            std::thread::yield_now();
        }
        while storage.stalled_write(Span::ZERO).is_some() {
            std::thread::yield_now();
        }
        assert!(!storage.is_full(Span::ZERO), "the free space is unknown");
    }

    #[test]
    fn standby_measures_space_without_writing() {
        let storage =
            StorageCheck::spawn_thread(Span::ZERO, vec![Box::new(|| panic!("a write"))], || Some(0));
        while !storage.is_full(Span::millis(2)) {
            storage.request_round(false);
            std::thread::yield_now();
        }
        assert!(!storage.is_full(Span::secs(3_600)), "not full for long enough");
    }

    #[test]
    fn volume_stays_full_until_the_upper_threshold() {
        let mut measurements = Measurements::default();
        let mut full = |at, free_bytes| {
            measurements.record_free_space(Time(at), free_bytes);
            measurements.full
        };
        assert_eq!(full(1, FULL_BYTES), None);
        assert_eq!(full(2, FULL_BYTES - 1), Some(Time(2)));
        assert_eq!(full(3, RECOVERED_BYTES - 1), Some(Time(2)));
        assert_eq!(full(4, RECOVERED_BYTES), None);
    }
}
