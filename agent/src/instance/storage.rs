//! Whether the storage still does its work: a statement is answered from memory while no commit gets through any more, and
//! where there is no room left every write fails.
//!
//! A thread of its own writes and syncs a small file beside the WAL and one beside the data, again and again while
//! PostgreSQL is a primary. That a write fails is an answer, too; only one that doesn't end counts as hanging. Then it
//! looks how much room is left, on standbys as well.

use primacy_core::{Span, Time};
use rustix::fs::statvfs;
use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::host::clock::now;

/// What is written: the WAL may lie on a volume of its own.
const FILES: [&str; 2] = ["pg_wal/primacy.alive", "primacy.alive"];

/// The pause between two writes.
const EVERY: Duration = Duration::from_secs(1);

/// With less than a segment of WAL a volume is full.
const FULL_BYTES: u64 = 16 << 20;

/// It has room again with four times as much, so that a little that comes and goes changes nothing.
const ROOMY_BYTES: u64 = 4 * FULL_BYTES;

/// A volume that would run out of space within this time is full too: a switchover has to finish before then.
const FULL_WITHIN: Span = Span::secs(15);

/// See the [module](self).
pub struct Storage {
    seen: Arc<Mutex<Seen>>,
    /// Asks for another round, with writes if it is true, unless one is under way.
    ask: SyncSender<bool>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Seen {
    /// When the write under way was begun.
    writes: Option<Time>,
    /// Since when there has been no room.
    full: Option<Time>,
    /// The previous measurement of the free bytes.
    free: Option<(Time, u64)>,
}

impl Seen {
    fn see_room(&mut self, now: Time, free_bytes: u64) {
        let bound = if self.full.is_some() { ROOMY_BYTES } else { FULL_BYTES };
        let (then, before) = self.free.replace((now, free_bytes)).unwrap_or((now, free_bytes));
        let used_soon =
            before.saturating_sub(free_bytes).saturating_mul(FULL_WITHIN.0) / now.since(then).0.max(1);
        self.full = (free_bytes.saturating_sub(used_soon) < bound).then(|| self.full.unwrap_or(now));
    }
}

/// One thing that is done to the storage.
type Write = Box<dyn FnMut() + Send>;

impl Storage {
    /// Watches the storage of this data directory.
    pub fn of(data_dir: PathBuf) -> Storage {
        let paths = FILES.map(|name| data_dir.join(name));
        let folders = paths.clone().map(|path| path.parent().map_or_else(PathBuf::new, Path::to_path_buf));
        let writes = paths.map(|path| Box::new(move || write(&path)) as Write);
        Storage::watch(EVERY, Vec::from(writes), move || folders.iter().filter_map(|at| free_bytes(at)).min())
    }

    fn watch(
        pause: Duration,
        writes: Vec<Write>,
        free: impl Fn() -> Option<u64> + Send + 'static,
    ) -> Storage {
        let (ask, asked) = sync_channel(0);
        let seen = Arc::new(Mutex::new(Seen::default()));
        let told = Arc::clone(&seen);
        let named = std::thread::Builder::new().name("storage".to_owned());
        if let Err(why) = named.spawn(move || serve(&asked, &told, pause, writes, free)) {
            tracing::warn!(%why, "the storage isn't watched");
        }
        Storage { seen, ask }
    }

    /// To be called while PostgreSQL runs: lets the room be measured, and something be written if it is a primary.
    pub fn look(&self, primary: bool) {
        // It takes one only when it waits for it.
        let _ = self.ask.try_send(primary);
    }

    /// For how long a write has been under way, if longer than this.
    pub fn hangs(&self, longest: Span) -> Option<Span> {
        lock(&self.seen).writes.map(|since| now().since(since)).filter(|lasts| *lasts > longest)
    }

    /// Whether there has been no room for longer than this. A sort that spills may fill a volume for a moment.
    pub fn is_full(&self, longest: Span) -> bool {
        lock(&self.seen).full.is_some_and(|since| now().since(since) > longest)
    }
}

fn serve(
    asked: &Receiver<bool>,
    seen: &Mutex<Seen>,
    pause: Duration,
    mut writes: Vec<Write>,
    free: impl Fn() -> Option<u64>,
) {
    while let Ok(primary) = asked.recv() {
        for write in writes.iter_mut().filter(|_| primary) {
            lock(seen).writes = Some(now());
            write();
            lock(seen).writes = None;
        }
        if let Some(bytes) = free() {
            lock(seen).see_room(now(), bytes);
        }
        std::thread::sleep(pause);
    }
}

fn lock(seen: &Mutex<Seen>) -> MutexGuard<'_, Seen> {
    seen.lock().unwrap_or_else(PoisonError::into_inner)
}

fn write(path: &Path) {
    let written = File::options().create(true).truncate(true).write(true).open(path);
    let written = written.and_then(|mut file| file.write_all(b"primacy\n").and_then(|()| file.sync_all()));
    if let Err(why) = written.and_then(|()| primacy_postgres::modes::apply(path)) {
        tracing::debug!(%why, "could not write {}", path.display());
    }
}

/// What PostgreSQL may still use there; none if it can't be told.
fn free_bytes(folder: &Path) -> Option<u64> {
    statvfs(folder).ok().map(|told| told.f_bavail * told.f_frsize)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::channel;

    #[test]
    fn a_write_that_does_not_end_is_noticed_and_one_that_does_is_not() {
        let (begins, begun) = channel();
        let (ends, ended) = channel::<()>();
        let write = move || {
            begins.send(()).expect("somebody listens");
            ended.recv().expect("it ends");
        };
        let storage = Storage::watch(Duration::ZERO, vec![Box::new(write)], || None);
        assert_eq!(storage.hangs(Span::ZERO), None);
        let asks = || {
            while begun.try_recv().is_err() {
                storage.look(true);
                std::thread::yield_now();
            }
        };
        asks();
        while storage.hangs(Span::millis(2)).is_none() {
            std::thread::yield_now();
        }
        assert_eq!(storage.hangs(Span::secs(3_600)), None);
        ends.send(()).unwrap();
        asks();
        ends.send(()).unwrap();
        while storage.hangs(Span::ZERO).is_some() {
            std::thread::yield_now();
        }
    }

    #[test]
    fn two_slow_writes_are_not_one_that_hangs() {
        let (begins, begun) = channel();
        let (ends, ended) = channel::<()>();
        let ended = Arc::new(Mutex::new(ended));
        let write = || {
            let (begins, ended) = (begins.clone(), Arc::clone(&ended));
            let write = move || {
                begins.send(()).expect("somebody listens");
                ended.lock().expect("one at a time").recv().expect("it ends");
            };
            Box::new(write) as Write
        };
        let storage = Storage::watch(Duration::ZERO, vec![write(), write()], || None);
        while begun.try_recv().is_err() {
            storage.look(true);
            std::thread::yield_now();
        }
        let first = lock(&storage.seen).writes;
        std::thread::sleep(Duration::from_millis(1));
        ends.send(()).unwrap();
        begun.recv().unwrap();
        assert!(lock(&storage.seen).writes > first && first.is_some());
        ends.send(()).unwrap();
    }

    #[test]
    fn what_can_not_be_written_is_an_answer() {
        let storage = Storage::of(PathBuf::from("/nowhere"));
        for _ in 0..100 {
            storage.look(true);
            std::thread::yield_now();
        }
        while storage.hangs(Span::ZERO).is_some() {
            std::thread::yield_now();
        }
        assert!(!storage.is_full(Span::ZERO), "that can't be told");
    }

    #[test]
    fn a_standby_writes_nothing_but_is_measured() {
        let storage = Storage::watch(Duration::ZERO, vec![Box::new(|| panic!("a write"))], || Some(0));
        while !storage.is_full(Span::millis(2)) {
            storage.look(false);
            std::thread::yield_now();
        }
        assert!(!storage.is_full(Span::secs(3_600)), "it may pass");
    }

    #[test]
    fn a_volume_is_full_until_there_is_clearly_room() {
        let mut seen = Seen::default();
        let mut full = |at, free_bytes| {
            seen.see_room(Time(at), free_bytes);
            seen.full
        };
        assert_eq!(full(1, FULL_BYTES), None);
        assert_eq!(full(2, FULL_BYTES - 1), Some(Time(2)));
        assert_eq!(full(3, ROOMY_BYTES - 1), Some(Time(2)));
        assert_eq!(full(4, ROOMY_BYTES), None);
    }
}
