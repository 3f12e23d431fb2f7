//! Detects hung or failing storage. A SQL probe does not show it: it is answered from memory even when no
//! commit can complete.
//!
//! While PostgreSQL is a primary, a dedicated thread repeatedly writes and syncs one small file in the WAL
//! directory, and one in the data directory if that is on another volume. Only a write that does not return counts as a hang.
//!
//! On every running server, a second thread checks that the volumes accept new files. Those of tablespaces are included.

use primacy_core::{Span, Time};
use primacy_postgres::names::STORAGE_PROBES;
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use primacy_member::host::clock::now;

/// The minimum time between the starts of two rounds of test writes. It is a little shorter than the
/// interval of idle probes, each of which requests a round.
const INTERVAL: Span = Span::millis(900);

/// The same for the check of the volumes.
const VOLUME_INTERVAL: Span = Span::millis(1_900);

const CONTENT: &[u8] = b"primacy\n";

/// A handle on the thread that checks the storage.
pub(super) struct StorageCheck {
    began: Arc<Began>,
    faults: Arc<Faults>,
    /// Requests another round.
    requests: SyncSender<()>,
    pause: Span,
    next_round: Cell<Time>,
}

/// When the test write in progress began.
type Began = Mutex<Option<Time>>;

/// The faults that the last round has found, by the number of the write.
type Faults = Mutex<BTreeMap<usize, String>>;

/// One test write, which returns its [`fault`].
type Write = Box<dyn FnMut() -> Option<String> + Send>;

impl StorageCheck {
    /// Starts the thread for this data directory.
    pub(super) fn start(data_dir: PathBuf) -> StorageCheck {
        let paths = STORAGE_PROBES.map(|name| data_dir.join(name));
        let dirs = paths.clone().map(|path| path.parent().map_or_else(PathBuf::new, Path::to_path_buf));
        let [in_wal_dir, in_data_dir] = paths;
        let writes: Vec<Write> = vec![
            Box::new(move || write(&in_wal_dir)),
            Box::new(move || {
                let [wal, data] = dirs.each_ref().map(|dir| dir.metadata().ok().map(|dir| dir.dev()));
                if wal == data { None } else { write(&in_data_dir) }
            }),
        ];
        StorageCheck::spawn_thread(INTERVAL, writes)
    }

    /// Starts the thread that creates an unnamed file on each volume. A tablespace that has never accepted one may be read-only on purpose.
    pub(crate) fn of_volumes(data_dir: PathBuf) -> StorageCheck {
        let own = [data_dir.clone(), data_dir.join("pg_wal")];
        let mut writable = BTreeSet::from(own.clone());
        let check = move || {
            let tablespaces = data_dir.join("pg_tblspc").read_dir().into_iter().flatten().flatten();
            own.iter().cloned().chain(tablespaces.map(|entry| entry.path())).find_map(|dir| {
                let opened =
                    rustix::fs::open(&dir, OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC, Mode::RUSR);
                let found = opened.err().and_then(|error| fault(&dir, &error.into()));
                writable.extend(found.is_none().then(|| dir.clone()));
                found.filter(|_| writable.contains(&dir))
            })
        };
        StorageCheck::spawn_thread(VOLUME_INTERVAL, vec![Box::new(check)])
    }

    fn spawn_thread(pause: Span, writes: Vec<Write>) -> StorageCheck {
        let (requests, receiver) = sync_channel(0);
        let began = Arc::new(Began::default());
        let faults = Arc::new(Faults::default());
        let shared = (Arc::clone(&began), Arc::clone(&faults));
        let named = std::thread::Builder::new().name("storage".to_owned());
        if let Err(error) = named.spawn(move || {
            let _permanent = primacy_member::host::tasks::Permanent::here();
            serve(&receiver, &shared.0, &shared.1, writes);
        }) {
            tracing::warn!(%error, "could not start the storage check; hung storage will go undetected");
        }
        StorageCheck { began, faults, requests, pause, next_round: Cell::default() }
    }

    /// Requests test writes. Call this only while PostgreSQL runs.
    pub(crate) fn request_round(&self) {
        // The channel has no buffer, so the request is dropped while a round is in progress.
        if now() >= self.next_round.get() && self.requests.try_send(()).is_ok() {
            self.next_round.set(now() + self.pause);
        }
    }

    /// The path and the error of a test write that has failed in the last round.
    pub(super) fn fault(&self) -> Option<String> {
        lock(&self.faults).values().next().cloned()
    }

    /// The duration of the test write in progress, if it exceeds `longest`.
    pub(crate) fn stalled_write(&self, longest: Span) -> Option<Span> {
        lock(&self.began).map(|since| now().since(since)).filter(|elapsed| *elapsed > longest)
    }
}

fn serve(receiver: &Receiver<()>, began: &Began, faults: &Faults, mut writes: Vec<Write>) {
    while receiver.recv().is_ok() {
        for (number, write) in writes.iter_mut().enumerate() {
            *lock(began) = Some(now());
            match write() {
                Some(fault) => lock(faults).insert(number, fault),
                None => lock(faults).remove(&number),
            };
            *lock(began) = None;
        }
    }
}

fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Overwrites the file in place and syncs the data, as a commit does with the WAL.
fn write(path: &Path) -> Option<String> {
    let written = File::options().create(true).truncate(false).write(true).open(path);
    let written = written.and_then(|file| file.write_all_at(CONTENT, 0).and_then(|()| file.sync_data()));
    let error = written.and_then(|()| primacy_os::permissions::apply(path)).err()?;
    tracing::debug!(%error, path = %path.display(), "test write failed");
    fault(path, &error)
}

/// Describes an error of the volume. Others, such as a lack of space or of file descriptors, are no reason for this failover.
fn fault(path: &Path, error: &io::Error) -> Option<String> {
    let faults = [Errno::ROFS, Errno::IO, Errno::UCLEAN, Errno::STALE, Errno::NOTCONN];
    faults.contains(&Errno::from_io_error(error)?).then(|| format!("{}: {error}", path.display()))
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
            None
        };
        let storage = StorageCheck::spawn_thread(Span::ZERO, vec![Box::new(write)]);
        assert_eq!(storage.stalled_write(Span::ZERO), None);
        let start_round = || {
            while begun.try_recv().is_err() {
                storage.request_round();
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
            let begins = begins.clone();
            let ended = Arc::clone(&ended);
            let write = move || {
                begins.send(()).expect("the test is waiting");
                ended.lock().expect("one at a time").recv().expect("the test ends the write");
                None
            };
            Box::new(write) as Write
        };
        let storage = StorageCheck::spawn_thread(Span::ZERO, vec![write(), write()]);
        while begun.try_recv().is_err() {
            storage.request_round();
            std::thread::yield_now();
        }
        let first = *lock(&storage.began);
        std::thread::sleep(Duration::from_millis(1));
        ends.send(()).unwrap();
        begun.recv().unwrap();
        assert!(*lock(&storage.began) > first && first.is_some());
        ends.send(()).unwrap();
    }

    #[test]
    fn failed_write_is_not_a_hang() {
        let storage = StorageCheck::start(PathBuf::from("/nowhere"));
        for _ in 0..100 {
            storage.request_round();
            std::thread::yield_now();
        }
        while storage.stalled_write(Span::ZERO).is_some() {
            std::thread::yield_now();
        }
    }
}
