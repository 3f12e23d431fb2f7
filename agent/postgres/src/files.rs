//! Files that survive a power cut: written beside, synced, renamed.

use crate::{Error, permissions};
use rustix::fs::syncfs;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;

/// Replaces a file as a whole and durably. Only its owner can read it, except in a data directory with group access.
///
/// # Errors
/// The old one is still there then, unless only the folder could not be synced.
pub fn replace(path: &Path, content: &[u8]) -> Result<(), Error> {
    put(path, content)?;
    sync_parent(path)
}

/// Replaces it, which may be taken back until the folder is synced.
fn put(path: &Path, content: &[u8]) -> Result<(), Error> {
    let what = || Error::io(format!("write {}", path.display()));
    let beside = path.with_extension("primacy-new");
    let mut options = File::options();
    options.create(true).truncate(true).write(true).mode(0o600);
    let mut file = options.open(&beside).map_err(what())?;
    file.set_permissions(fs::Permissions::from_mode(permissions::for_file(path))).map_err(what())?;
    file.write_all(content).and_then(|()| file.sync_all()).map_err(what())?;
    fs::rename(&beside, path).map_err(what())
}

/// One write away from the calling thread at a time: what is begun later is what stays. Holds what is known of the
/// files that are [kept](persist).
static TURN: Mutex<BTreeMap<PathBuf, Option<Durable>>> = Mutex::const_new(BTreeMap::new());

/// The same as [`replace`], without keeping the calling thread waiting for the disk: a lease may depend on it. Whoever
/// gives this up while the disk is at work has to wait for [`wait_for_writes`] before anything else is done to the folder. What is there
/// already isn't written again: a crashed primary is started after a handful of these.
///
/// # Errors
/// As [`replace`].
pub async fn write(path: PathBuf, content: Vec<u8>) -> Result<(), Error> {
    apart(move |_| {
        let there = fs::read(&path).is_ok_and(|there| there == content);
        // Whoever put it there may not have come to the folder any more.
        if there && permissions::apply(&path).is_ok() { sync_parent(&path) } else { replace(&path, &content) }
    })
    .await
}

/// Replaces a file with what `edit` makes of its contents; no other [`write()`] comes between. Returns whether it changed.
pub(crate) async fn update(
    path: PathBuf,
    edit: impl FnOnce(&[u8]) -> Vec<u8> + Send + 'static,
) -> Result<bool, Error> {
    apart(move |_| {
        let before = read_bytes(&path)?;
        let after = edit(&before);
        if after == before { Ok(false) } else { replace(&path, &after).map(|()| true) }
    })
    .await
}

/// The contents of a file in any encoding; empty if it does not exist.
pub(crate) fn read_bytes(path: &Path) -> Result<Vec<u8>, Error> {
    match fs::read(path) {
        Err(why) if why.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        read => read.map_err(Error::io(format!("read {}", path.display()))),
    }
}

/// Whether just this is in it.
pub(crate) fn says(path: &Path, text: &str) -> bool {
    read(path).is_ok_and(|said| said.as_deref() == Some(text))
}

/// Gives a file another name in its folder. The calling thread doesn't wait for the disk.
///
/// # Errors
/// If it can't be done.
pub(crate) async fn rename(from: PathBuf, to: PathBuf) -> Result<(), Error> {
    apart(move |_| {
        fs::rename(&from, &to).map_err(Error::io(format!("rename {}", from.display())))?;
        sync_parent(&to)
    })
    .await
}

/// The same as [`write()`], for what is relied on and written again and again: once this process has made it durable, it
/// takes no more than a look.
///
/// # Errors
/// As [`replace`].
pub async fn persist(path: PathBuf, content: Vec<u8>) -> Result<(), Error> {
    apart(move |known| keep_here(known.entry(path.clone()).or_default(), &path, content, sync)).await
}

#[doc(hidden)]
#[deprecated(note = "use `persist`")]
pub async fn keep(path: PathBuf, content: Vec<u8>) -> Result<(), Error> {
    persist(path, content).await
}

#[doc(hidden)]
#[deprecated(note = "use `wait_for_writes`")]
pub async fn settled() {
    wait_for_writes().await
}

/// What this process has made durable.
struct Durable {
    content: Vec<u8>,
    /// The folder it is in, which another copy of the data may have replaced.
    folder: (u64, u64),
}

/// What is there may be of somebody who died before it was durable, or whose sync has failed: a later one may succeed
/// without what was to be written. So it is written anew, unless this process knows.
fn keep_here(
    known: &mut Option<Durable>,
    path: &Path,
    content: Vec<u8>,
    sync: impl Fn(&Path) -> Result<(), Error>,
) -> Result<(), Error> {
    let folder = folder_of(path);
    let place = fs::metadata(folder).map_err(Error::io(format!("look at {}", folder.display())))?;
    let place = (place.dev(), place.ino());
    let before = known.take().filter(|before| before.folder == place);
    let there = || fs::read(path).is_ok_and(|there| there == content);
    if !before.as_ref().is_some_and(|before| before.content == content && there()) {
        put(path, &content)?;
        sync(folder)?;
        if before.is_none() {
            // The folder, too, may have got its name just before, as that of a new copy of the data does.
            sync(folder_of(folder))?;
        }
    }
    *known = Some(Durable { content, folder: place });
    Ok(())
}

/// Makes empty files, and all of them durable at once. Those that are there stay as they are.
///
/// # Errors
/// Some may be there then.
pub(crate) async fn make_empty(folder: PathBuf, names: Vec<String>) -> Result<(), Error> {
    apart(move |_| {
        for name in &names {
            let path = folder.join(name);
            let made = File::options().create(true).append(true).mode(0o600).open(&path);
            made.and_then(|_| permissions::apply(&path))
                .map_err(Error::io(format!("write {}", path.display())))?;
        }
        sync(&folder)
    })
    .await
}

/// Waits until nothing is being written any more that somebody has given up.
pub async fn wait_for_writes() {
    drop(TURN.lock().await);
}

/// Runs blocking file operations in turn with [`write()`], without blocking the calling thread.
pub(crate) async fn off_thread(
    write: impl FnOnce() -> Result<(), Error> + Send + 'static,
) -> Result<(), Error> {
    apart(move |_| write()).await
}

async fn apart<T: Send + 'static>(
    write: impl FnOnce(&mut BTreeMap<PathBuf, Option<Durable>>) -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let mut turn = TURN.lock().await;
    let written = spawn_blocking(move || {
        let written = write(&mut turn);
        drop(turn);
        written
    });
    written.await.unwrap_or_else(|why| Err(Error::io("write a file")(why.into())))
}

/// Makes a rename or a new file in the folder of `path` durable.
///
/// # Errors
/// If it can't be synced.
pub fn sync_parent(path: &Path) -> Result<(), Error> {
    sync(folder_of(path))
}

fn folder_of(path: &Path) -> &Path {
    path.parent().unwrap_or(Path::new("/"))
}

/// A file or a folder.
fn sync(path: &Path) -> Result<(), Error> {
    let synced = File::open(path).and_then(|open| open.sync_all());
    synced.map_err(Error::io(format!("sync {}", path.display())))
}

/// The file systems of some folders, to be made durable at once.
#[derive(Debug)]
pub(crate) struct FileSystems(BTreeMap<PathBuf, File>);

impl FileSystems {
    /// From here on Linux tells whoever has them open of a write that fails.
    ///
    /// # Errors
    /// If one can't be opened.
    pub(crate) async fn open(folders: Vec<PathBuf>) -> Result<FileSystems, Error> {
        blocking(move || {
            let opened = folders.into_iter().map(|folder| {
                let open = open(&folder)?;
                // What has failed before is told now, and concerns somebody else.
                let _ = syncfs(&open);
                Ok((folder, open))
            });
            opened.collect::<Result<_, _>>().map(FileSystems)
        })
        .await
    }

    /// Makes durable what was written since to these folders, which may be more by now.
    ///
    /// # Errors
    /// If something of it could not be written.
    pub(crate) async fn sync(mut self, folders: Vec<PathBuf>) -> Result<(), Error> {
        blocking(move || {
            folders.iter().try_for_each(|folder| {
                let open = self.0.remove(folder).map_or_else(|| open(folder), Ok)?;
                let synced = syncfs(&open).map_err(io::Error::from);
                synced.map_err(Error::io(format!("sync the file system of {}", folder.display())))
            })
        })
        .await
    }
}

fn open(folder: &Path) -> Result<File, Error> {
    File::open(folder).map_err(Error::io(format!("open {}", folder.display())))
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    spawn_blocking(work).await.unwrap_or_else(|why| Err(Error::io("sync file systems")(why.into())))
}

/// Whether Linux says so if one of those writes has failed.
pub(crate) fn can_sync_at_once() -> bool {
    tells_of_failed_writes(&rustix::system::uname().release().to_string_lossy())
}

/// So it is from 5.8 on.
fn tells_of_failed_writes(release: &str) -> bool {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map(|number| number.parse().unwrap_or(0));
    (numbers.next(), numbers.next()) >= (Some(5), Some(8))
}

/// Whether it is there. That it can't be looked at is no answer.
pub(crate) fn is_there(path: &Path) -> Result<bool, Error> {
    path.try_exists().map_err(Error::io(format!("look at {}", path.display())))
}

/// What is in it; none if it isn't there. That it can't be read is no answer.
pub(crate) fn read(path: &Path) -> Result<Option<String>, Error> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(why) => Err(Error::Io { what: format!("read {}", path.display()), why }),
    }
}

/// Removes a file; that it isn't there is no error.
pub(crate) fn remove(path: &Path) -> Result<(), Error> {
    match fs::remove_file(path) {
        Err(e) if e.kind() != std::io::ErrorKind::NotFound => {
            Err(Error::Io { what: format!("remove {}", path.display()), why: e })
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

/// The end of a file, at most so many bytes of it; nothing if it can't be read.
pub(crate) fn tail(path: &Path, bytes_max: u64) -> String {
    let read = || -> std::io::Result<Vec<u8>> {
        let mut file = File::open(path)?;
        let length = file.metadata()?.len();
        file.seek(SeekFrom::Start(length.saturating_sub(bytes_max)))?;
        let mut end = Vec::new();
        file.take(bytes_max).read_to_end(&mut end)?;
        Ok(end)
    };
    String::from_utf8_lossy(&read().unwrap_or_default()).into_owned()
}

/// Begins a log anew if it has become larger than this; the last one is kept as `.old`.
pub(crate) fn rotate(log: &Path, bytes_max: u64) -> Result<(), Error> {
    if fs::metadata(log).is_ok_and(|log| log.len() > bytes_max) {
        fs::rename(log, log.with_extension("log.old")).map_err(Error::io("keep the old log"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::IDENTITY;
    use crate::{Postgres, Settings};
    use serde_json::json;
    use std::cell::RefCell;

    #[tokio::test(flavor = "current_thread")]
    async fn a_disk_that_takes_its_time_keeps_nobody_waiting_but_what_comes_after() {
        let folder = std::env::temp_dir().join(format!("primacy-slow-{}", std::process::id()));
        fs::create_dir_all(&folder).unwrap();
        let (path, (answers, disk)) = (folder.join("x.json"), std::sync::mpsc::channel::<()>());
        let old = path.clone();
        let mut given_up = Box::pin(apart(move |_| {
            disk.recv().expect("the disk answers");
            replace(&old, b"old")
        }));
        tokio::select! {
            biased;
            _ = &mut given_up => panic!("the disk hasn't answered"),
            () = tokio::task::yield_now() => {}
        }
        drop(given_up);
        let mut later = Box::pin(write(path.clone(), b"new".to_vec()));
        tokio::select! {
            biased;
            () = wait_for_writes() => panic!("it is still being written"),
            _ = &mut later => panic!("it has overtaken the first"),
            () = tokio::task::yield_now() => {}
        }
        answers.send(()).unwrap();
        later.await.unwrap();
        wait_for_writes().await;
        assert_eq!(fs::read(&path).unwrap(), b"new");
        fs::remove_dir_all(&folder).unwrap();
    }

    #[test]
    fn what_is_there_is_made_durable_once_and_written_anew_after_a_sync_that_failed() {
        let folder = std::env::temp_dir().join(format!("primacy-keep-{}", std::process::id()));
        fs::create_dir_all(&folder).unwrap();
        let (path, mut known) = (folder.join("x.json"), None);
        let mut keep = |content: &str, works: bool| {
            let synced = RefCell::new(Vec::new());
            let kept = keep_here(&mut known, &path, content.into(), |path| {
                synced.borrow_mut().push(path.to_owned());
                if works { Ok(()) } else { Err(Error::Unfit("it fails".to_owned())) }
            });
            assert_eq!(kept.is_ok(), works);
            (fs::metadata(&path).unwrap().ino(), synced.into_inner())
        };
        let all = [folder.clone(), std::env::temp_dir()];
        fs::write(&path, "old").unwrap();
        let left = fs::metadata(&path).unwrap().ino();
        let (taken_over, synced) = keep("old", true);
        assert!(taken_over != left && synced == all, "of an earlier agent");
        assert_eq!(keep("old", true), (taken_over, vec![]));
        let (lost, synced) = keep("new", false);
        assert_eq!((fs::read(&path).unwrap(), synced), (b"new".to_vec(), vec![folder.clone()]));
        let (written, synced) = keep("new", true);
        assert!(written != lost && synced == all, "a sync has failed");
        assert_eq!(keep("new", true), (written, vec![]));
        assert_eq!(keep("newer", true).1, std::slice::from_ref(&folder));
        let moved = folder.with_extension("moved");
        fs::rename(&folder, &moved).unwrap();
        fs::create_dir_all(&folder).unwrap();
        assert_eq!(keep("newest", true).1, all, "another copy is in its place");
        fs::remove_dir_all(&moved).unwrap();
        fs::remove_dir_all(&folder).unwrap();
    }

    #[tokio::test(flavor = "current_thread")]
    async fn an_agent_relies_on_no_identity_that_the_one_before_may_not_have_made_durable() {
        let data_dir = std::env::temp_dir().join(format!("primacy-identity-{}", std::process::id()));
        fs::create_dir_all(&data_dir).unwrap();
        let path = data_dir.join(IDENTITY);
        fs::write(&path, "{}").unwrap();
        let postgres = Postgres::new(Settings { data_dir: data_dir.clone(), ..Settings::default() });
        postgres.set_identity(&json!({})).await.unwrap();
        assert!(matches!(TURN.lock().await.get(&path), Some(Some(_))));
        fs::remove_dir_all(&data_dir).unwrap();
    }

    #[tokio::test(flavor = "current_thread")]
    async fn what_is_there_is_not_made_empty() {
        let folder = std::env::temp_dir().join(format!("primacy-empty-{}", std::process::id()));
        fs::create_dir_all(&folder).unwrap();
        fs::write(folder.join("2"), "full").unwrap();
        make_empty(folder.clone(), ["1", "2"].map(String::from).to_vec()).await.unwrap();
        let length = |name: &str| fs::metadata(folder.join(name)).unwrap().len();
        assert_eq!((length("1"), length("2")), (0, 4));
        fs::remove_dir_all(&folder).unwrap();
    }

    #[test]
    fn old_kernels_are_known_by_their_release() {
        let tells = super::tells_of_failed_writes;
        assert!(tells("5.10.0-30-amd64") && tells("6.1") && tells("5.8.0"));
        assert!(!tells("4.18.0-553.el8.x86_64") && !tells("5.7.19") && !tells(""));
    }

    #[test]
    fn a_large_log_is_put_away_once_and_only_its_end_is_read() {
        let folder = std::env::temp_dir().join(format!("primacy-files-{}", std::process::id()));
        fs::create_dir_all(&folder).unwrap();
        let (log, old) = (folder.join("x.log"), folder.join("x.log.old"));
        assert_eq!(tail(&log, 4), "");
        rotate(&log, 8).unwrap();
        fs::write(&log, "12345678").unwrap();
        assert_eq!((tail(&log, 4).as_str(), tail(&log, 40).as_str()), ("5678", "12345678"));
        rotate(&log, 8).unwrap();
        assert!(log.exists() && !old.exists());
        for text in ["first log", "second log"] {
            fs::write(&log, text).unwrap();
            rotate(&log, 8).unwrap();
            assert!(!log.exists());
            assert_eq!(fs::read_to_string(&old).unwrap(), text);
        }
        fs::remove_dir_all(&folder).unwrap();
    }
}
