//! Syncs whole file systems with `syncfs`, which is much faster than syncing a data directory file by file.

use crate::error::Error;
use primacy_os::spawn_blocking;
use rustix::fs::syncfs;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

/// Open handles to the file systems of some directories.
#[derive(Debug)]
pub(crate) struct FileSystems(BTreeMap<PathBuf, File>);

impl FileSystems {
    /// Opens the directories. Linux reports later write failures to these handles.
    ///
    /// # Errors
    /// If a directory cannot be opened.
    pub(crate) async fn open(directories: Vec<PathBuf>) -> Result<FileSystems, Error> {
        blocking(move || {
            let opened = directories.into_iter().map(|directory| {
                let open = open(&directory)?;
                // Consume earlier write errors, which have nothing to do with this operation.
                let _ = syncfs(&open);
                Ok((directory, open))
            });
            opened.collect::<Result<_, _>>().map(FileSystems)
        })
        .await
    }

    /// Syncs the file systems of `directories`, which may include directories created since they were opened.
    ///
    /// # Errors
    /// If a write to one of them has failed.
    pub(crate) async fn sync(mut self, directories: Vec<PathBuf>) -> Result<(), Error> {
        blocking(move || {
            directories.iter().try_for_each(|directory| {
                let open = self.0.remove(directory).map_or_else(|| open(directory), Ok)?;
                let synced = syncfs(&open).map_err(io::Error::from);
                synced.map_err(Error::io(format!("sync the file system of {}", directory.display())))
            })
        })
        .await
    }
}

fn open(directory: &Path) -> Result<File, Error> {
    File::open(directory).map_err(Error::io(format!("open {}", directory.display())))
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    spawn_blocking(work).await.unwrap_or_else(|why| Err(Error::io("sync file systems")(why.into())))
}

/// Whether `syncfs` reports write failures on this kernel.
pub(crate) fn syncfs_is_reliable() -> bool {
    syncfs_reports_errors(&rustix::system::uname().release().to_string_lossy())
}

/// `syncfs` reports write failures from Linux 5.8 on.
fn syncfs_reports_errors(release: &str) -> bool {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map(|number| number.parse().unwrap_or(0));
    (numbers.next(), numbers.next()) >= (Some(5), Some(8))
}

#[cfg(test)]
mod tests {
    #[test]
    fn recognizes_old_kernels_by_release() {
        let reports = super::syncfs_reports_errors;
        assert!(reports("5.10.0-30-amd64") && reports("6.1") && reports("5.8.0"));
        assert!(!reports("4.18.0-553.el8.x86_64") && !reports("5.7.19") && !reports(""));
    }
}
