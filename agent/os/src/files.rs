//! File operations that survive a power failure: write a temporary file, sync it, and rename it.

use crate::{permissions, spawn_blocking};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use tokio::sync::Mutex;

/// The extension of a file that is being written.
pub const TEMP_EXTENSION: &str = "primacy-new";

/// A file could not be read or written.
#[derive(Debug, thiserror::Error)]
#[error("{what}: {why}")]
pub struct Error {
    /// The failed action, as a verb and an object.
    pub what: String,
    /// The operating system's error.
    pub why: io::Error,
}

impl Error {
    fn of(what: impl Into<String>) -> impl FnOnce(io::Error) -> Error {
        let what = what.into();
        move |why| Error { what, why }
    }
}

/// Replaces a file atomically and durably. Only its owner can read it, except in a data directory with group
/// access.
///
/// # Errors
/// If a step fails. The old file is unchanged then, unless only the sync of the directory failed.
pub fn replace(path: &Path, content: &[u8]) -> Result<(), Error> {
    replace_unsynced(path, content)?;
    sync_parent(path)
}

/// Replaces a file. A crash can undo that until the directory is synced.
fn replace_unsynced(path: &Path, content: &[u8]) -> Result<(), Error> {
    let what = || Error::of(format!("write {}", path.display()));
    let temporary = path.with_extension(TEMP_EXTENSION);
    let open = || open_exclusively(&temporary);
    // An interrupted command may have left the temporary file with another owner.
    let mut file = open()
        .or_else(|why| fs::remove_file(&temporary).map_err(|_| why).and_then(|()| open()))
        .map_err(what())?;
    let written = file.set_permissions(fs::Permissions::from_mode(permissions::for_file(path)));
    let written = written.and_then(|()| file.write_all(content)).and_then(|()| file.sync_all());
    let replaced = written.and_then(|()| fs::rename(&temporary, path));
    replaced.inspect_err(|_| drop(fs::remove_file(&temporary))).map_err(what())
}

/// Opens an empty temporary file, and locks it against other threads and processes that replace the same file.
fn open_exclusively(path: &Path) -> io::Result<File> {
    loop {
        let file = File::options().create(true).truncate(false).write(true).mode(0o600).open(path)?;
        // Some network file systems have no locks.
        drop(file.lock());
        // The previous holder of the lock has renamed the file.
        let inode = file.metadata()?.ino();
        if fs::metadata(path).is_ok_and(|current| current.ino() == inode) {
            return file.set_len(0).map(|()| file);
        }
    }
}

/// Whether this is the name of a file that an interrupted [`replace`] has left.
pub fn is_temporary(name: impl AsRef<Path>) -> bool {
    name.as_ref().extension().is_some_and(|extension| extension == TEMP_EXTENSION)
}

/// Serializes the writes that run on blocking threads, so that the last one started wins. It also guards the
/// cache of [`persist`].
static WRITE_QUEUE: Mutex<BTreeMap<PathBuf, Option<Durable>>> = Mutex::const_new(BTreeMap::new());

/// Like [`replace`], but on a blocking thread, so that a slow disk cannot delay lease renewal. A file that
/// already has this content is not rewritten, which speeds up the restart of a crashed primary.
///
/// The write continues if the future is dropped. Call [`wait_for_writes`] before doing anything else to the directory
/// then.
///
/// # Errors
/// As [`replace`].
pub async fn write(path: PathBuf, content: Vec<u8>) -> Result<(), Error> {
    run_queued(move |_| {
        let unchanged = fs::read(&path).is_ok_and(|unchanged| unchanged == content);
        // The earlier writer may have died before it synced the directory.
        if unchanged && permissions::apply(&path).is_ok() {
            sync_parent(&path)
        } else {
            replace(&path, &content)
        }
    })
    .await
}

/// Replaces a file with what `edit` makes of its contents; no other [`write()`] comes between. Returns whether it changed.
///
/// # Errors
/// If the file cannot be read or replaced. A missing file counts as empty.
pub async fn update(
    path: PathBuf,
    edit: impl FnOnce(&[u8]) -> Vec<u8> + Send + 'static,
) -> Result<bool, Error> {
    run_queued(move |_| {
        let before = read_bytes(&path)?;
        let after = edit(&before);
        if after == before { Ok(false) } else { replace(&path, &after).map(|()| true) }
    })
    .await
}

/// The contents of a file in any encoding; empty if it does not exist.
pub fn read_bytes(path: &Path) -> Result<Vec<u8>, Error> {
    match fs::read(path) {
        Err(why) if why.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        read => read.map_err(Error::of(format!("read {}", path.display()))),
    }
}

/// Renames a file within its directory, durably and on a blocking thread.
///
/// # Errors
/// If the rename or the sync fails.
pub async fn rename(from: PathBuf, to: PathBuf) -> Result<(), Error> {
    run_queued(move |_| {
        fs::rename(&from, &to).map_err(Error::of(format!("rename {}", from.display())))?;
        sync_parent(&to)
    })
    .await
}

/// Like [`write()`], for state that is saved repeatedly and must be durable. Once this process has synced the
/// content, a further call only reads the file.
///
/// # Errors
/// As [`replace`].
pub async fn persist(path: PathBuf, content: Vec<u8>) -> Result<(), Error> {
    run_queued(move |known| persist_blocking(known.entry(path.clone()).or_default(), &path, content, sync))
        .await
}

/// The content of a file that this process has synced.
struct Durable {
    content: Vec<u8>,
    /// The device and inode of its directory, which change when a re-clone replaces the data directory.
    directory: (u64, u64),
}

/// Rewrites the file unless this process has synced the same content. Matching content alone proves nothing:
/// its writer may have died before the sync, and after a failed sync a second one can succeed although the
/// data was lost.
fn persist_blocking(
    known: &mut Option<Durable>,
    path: &Path,
    content: Vec<u8>,
    sync: impl Fn(&Path) -> Result<(), Error>,
) -> Result<(), Error> {
    let directory = parent_dir(path);
    let location = fs::metadata(directory).map_err(Error::of(format!("access {}", directory.display())))?;
    let location = (location.dev(), location.ino());
    let before = known.take().filter(|before| before.directory == location);
    let unchanged = || fs::read(path).is_ok_and(|unchanged| unchanged == content);
    if !before.as_ref().is_some_and(|before| before.content == content && unchanged()) {
        replace_unsynced(path, &content)?;
        sync(directory)?;
        if before.is_none() {
            // The directory itself may just have been renamed, as after a clone.
            sync(parent_dir(directory))?;
        }
    }
    *known = Some(Durable { content, directory: location });
    Ok(())
}

/// Creates empty files and syncs their directory once. Existing files keep their content.
///
/// # Errors
/// If a file cannot be created. Some of the others may exist then.
pub async fn create_empty(directory: PathBuf, names: Vec<String>) -> Result<(), Error> {
    run_queued(move |_| {
        for name in &names {
            let path = directory.join(name);
            let made = File::options().create(true).append(true).mode(0o600).open(&path);
            made.and_then(|_| permissions::apply(&path))
                .map_err(Error::of(format!("write {}", path.display())))?;
        }
        sync(&directory)
    })
    .await
}

/// Waits for writes that are still running because their futures were dropped.
pub async fn wait_for_writes() {
    drop(WRITE_QUEUE.lock().await);
}

/// Runs blocking file operations in turn with [`write()`], without blocking the calling thread.
///
/// # Errors
/// Those of `write`.
pub async fn off_thread<E: From<Error> + Send + 'static>(
    write: impl FnOnce() -> Result<(), E> + Send + 'static,
) -> Result<(), E> {
    run_queued(move |_| Ok(write())).await?
}

async fn run_queued<T: Send + 'static>(
    write: impl FnOnce(&mut BTreeMap<PathBuf, Option<Durable>>) -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let mut queue = WRITE_QUEUE.lock().await;
    let written = spawn_blocking(move || {
        let written = write(&mut queue);
        drop(queue);
        written
    });
    written.await.unwrap_or_else(|why| Err(Error::of("write a file")(why.into())))
}

/// Syncs the directory that contains `path`, which makes a rename or a new file durable.
///
/// # Errors
/// If the directory cannot be synced.
pub fn sync_parent(path: &Path) -> Result<(), Error> {
    sync(parent_dir(path))
}

fn parent_dir(path: &Path) -> &Path {
    path.parent().unwrap_or(Path::new("/"))
}

/// Syncs a file or a directory.
fn sync(path: &Path) -> Result<(), Error> {
    let synced = File::open(path).and_then(|open| open.sync_all());
    synced.map_err(Error::of(format!("sync {}", path.display())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::RefCell;

    #[test]
    fn concurrent_replacements_all_succeed_and_are_whole() {
        let directory = std::env::temp_dir().join(format!("primacy-concurrent-{}", std::process::id()));
        fs::create_dir_all(&directory).unwrap();
        let path = &directory.join("x.pgpass");
        std::thread::scope(|scope| {
            for writer in 1..=4u8 {
                scope.spawn(move || {
                    for _ in 0..25 {
                        replace_unsynced(path, &vec![writer; writer.into()]).unwrap();
                        let content = fs::read(path).unwrap();
                        assert_eq!(content, vec![content[0]; content[0].into()]);
                    }
                });
            }
        });
        fs::remove_dir_all(directory).unwrap();
    }

    #[tokio::test(flavor = "current_thread")]
    async fn slow_write_blocks_only_later_writes() {
        let directory = std::env::temp_dir().join(format!("primacy-slow-{}", std::process::id()));
        fs::create_dir_all(&directory).unwrap();
        let path = directory.join("x.json");
        let (answers, disk) = std::sync::mpsc::channel::<()>();
        let old = path.clone();
        let (start, started) = tokio::sync::oneshot::channel();
        let mut cancelled = Box::pin(run_queued(move |_| {
            start.send(()).expect("the test waits for the write");
            disk.recv().expect("the test releases the write");
            replace(&old, b"old")
        }));
        // Other tests share the queue, so the write may have to wait for its turn.
        tokio::select! {
            biased;
            _ = &mut cancelled => panic!("the blocked write finished"),
            started = started => started.unwrap(),
        }
        drop(cancelled);
        let mut later = Box::pin(write(path.clone(), b"new".to_vec()));
        tokio::select! {
            biased;
            () = wait_for_writes() => panic!("wait_for_writes returned during a write"),
            _ = &mut later => panic!("the later write overtook the first"),
            () = tokio::task::yield_now() => {}
        }
        answers.send(()).unwrap();
        later.await.unwrap();
        wait_for_writes().await;
        assert_eq!(fs::read(&path).unwrap(), b"new");
        fs::remove_dir_all(&directory).unwrap();
    }

    #[test]
    fn persist_syncs_once_and_rewrites_after_a_failed_sync() {
        let directory = std::env::temp_dir().join(format!("primacy-keep-{}", std::process::id()));
        fs::create_dir_all(&directory).unwrap();
        let path = directory.join("x.json");
        let mut known = None;
        let mut keep = |content: &str, works: bool| {
            let synced = RefCell::new(Vec::new());
            let kept = persist_blocking(&mut known, &path, content.into(), |path| {
                synced.borrow_mut().push(path.to_owned());
                if works { Ok(()) } else { Err(Error::of("sync")(io::ErrorKind::Other.into())) }
            });
            assert_eq!(kept.is_ok(), works);
            (fs::metadata(&path).unwrap().ino(), synced.into_inner())
        };
        let all = [directory.clone(), std::env::temp_dir()];
        fs::write(&path, "old").unwrap();
        let left = fs::metadata(&path).unwrap().ino();
        let (taken_over, synced) = keep("old", true);
        assert!(taken_over != left && synced == all, "a file from an earlier agent is rewritten");
        assert_eq!(keep("old", true), (taken_over, vec![]));
        let (lost, synced) = keep("new", false);
        assert_eq!((fs::read(&path).unwrap(), synced), (b"new".to_vec(), vec![directory.clone()]));
        let (written, synced) = keep("new", true);
        assert!(written != lost && synced == all, "a sync has failed");
        assert_eq!(keep("new", true), (written, vec![]));
        assert_eq!(keep("newer", true).1, std::slice::from_ref(&directory));
        let moved = directory.with_extension("moved");
        fs::rename(&directory, &moved).unwrap();
        fs::create_dir_all(&directory).unwrap();
        assert_eq!(keep("newest", true).1, all, "the directory was replaced");
        fs::remove_dir_all(&moved).unwrap();
        fs::remove_dir_all(&directory).unwrap();
    }

    #[tokio::test(flavor = "current_thread")]
    async fn creating_empty_files_keeps_existing_content() {
        let directory = std::env::temp_dir().join(format!("primacy-empty-{}", std::process::id()));
        fs::create_dir_all(&directory).unwrap();
        fs::write(directory.join("2"), "full").unwrap();
        create_empty(directory.clone(), ["1", "2"].map(String::from).to_vec()).await.unwrap();
        let length = |name: &str| fs::metadata(directory.join(name)).unwrap().len();
        assert_eq!((length("1"), length("2")), (0, 4));
        fs::remove_dir_all(&directory).unwrap();
    }
}
