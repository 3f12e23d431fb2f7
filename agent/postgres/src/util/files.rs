//! File operations with this crate's error. [`primacy_os::files`] does the durable writes, and documents them.

pub(crate) use primacy_os::files::{is_temporary, wait_for_writes};

use crate::error::Error;
use primacy_os::files as durable;
use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

pub(crate) fn replace(path: &Path, content: &[u8]) -> Result<(), Error> {
    Ok(durable::replace(path, content)?)
}

pub(crate) async fn write(path: PathBuf, content: Vec<u8>) -> Result<(), Error> {
    Ok(durable::write(path, content).await?)
}

pub(crate) async fn update(
    path: PathBuf,
    edit: impl FnOnce(&[u8]) -> Vec<u8> + Send + 'static,
) -> Result<bool, Error> {
    Ok(durable::update(path, edit).await?)
}

pub(crate) async fn persist(path: PathBuf, content: Vec<u8>) -> Result<(), Error> {
    Ok(durable::persist(path, content).await?)
}

pub(crate) async fn rename(from: PathBuf, to: PathBuf) -> Result<(), Error> {
    Ok(durable::rename(from, to).await?)
}

pub(crate) async fn create_empty(directory: PathBuf, names: Vec<String>) -> Result<(), Error> {
    Ok(durable::create_empty(directory, names).await?)
}

pub(crate) async fn off_thread(
    work: impl FnOnce() -> Result<(), Error> + Send + 'static,
) -> Result<(), Error> {
    durable::off_thread(work).await
}

pub(crate) fn sync_parent(path: &Path) -> Result<(), Error> {
    Ok(durable::sync_parent(path)?)
}

pub(crate) fn read_bytes(path: &Path) -> Result<Vec<u8>, Error> {
    Ok(durable::read_bytes(path)?)
}

/// Whether the file contains exactly this text.
pub(crate) fn has_content(path: &Path, text: &str) -> bool {
    read(path).is_ok_and(|output| output.as_deref() == Some(text))
}

/// Whether the path exists. Unlike [`Path::exists`], this fails if the path cannot be accessed.
pub(crate) fn exists(path: &Path) -> Result<bool, Error> {
    path.try_exists().map_err(Error::io(format!("access {}", path.display())))
}

/// The contents of a text file; `None` if it does not exist. Any other failure is an error.
pub(crate) fn read(path: &Path) -> Result<Option<String>, Error> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(why) => Err(Error::Io { what: format!("read {}", path.display()), why }),
    }
}

/// Removes a file, if it exists.
pub(crate) fn remove(path: &Path) -> Result<(), Error> {
    match fs::remove_file(path) {
        Err(e) if e.kind() != std::io::ErrorKind::NotFound => {
            Err(Error::Io { what: format!("remove {}", path.display()), why: e })
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

/// The last `bytes_max` bytes of a file; empty if the file cannot be read.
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

/// Renames a log that is larger than `bytes_max` to `.log.old`, replacing the previous one.
pub(crate) fn rotate(log: &Path, bytes_max: u64) -> Result<(), Error> {
    if fs::metadata(log).is_ok_and(|log| log.len() > bytes_max) {
        fs::rename(log, log.with_extension("log.old")).map_err(Error::io("rotate PostgreSQL's log"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::names::IDENTITY;
    use crate::{Postgres, Settings};
    use serde_json::json;
    use std::os::unix::fs::MetadataExt as _;

    #[tokio::test(flavor = "current_thread")]
    async fn identity_file_of_an_earlier_agent_is_synced_again() {
        let data_dir = std::env::temp_dir().join(format!("primacy-identity-{}", std::process::id()));
        fs::create_dir_all(&data_dir).unwrap();
        let path = data_dir.join(IDENTITY);
        fs::write(&path, "{}").unwrap();
        let inode = || fs::metadata(&path).unwrap().ino();
        let before = inode();
        let postgres = Postgres::new(Settings { data_dir: data_dir.clone(), ..Settings::default() });
        postgres.set_identity(&json!({})).await.unwrap();
        assert_ne!(inode(), before, "equal contents do not show that the file is durable");
        fs::remove_dir_all(&data_dir).unwrap();
    }

    #[test]
    fn rotates_a_large_log_and_reads_only_its_tail() {
        let directory = std::env::temp_dir().join(format!("primacy-files-{}", std::process::id()));
        fs::create_dir_all(&directory).unwrap();
        let log = directory.join("x.log");
        let old = directory.join("x.log.old");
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
        fs::remove_dir_all(&directory).unwrap();
    }
}
