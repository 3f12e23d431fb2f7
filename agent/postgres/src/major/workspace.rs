//! The handle to an upgrade, and the places of its files.

use crate::datadir::external::{is_version_dir, tablespace_links};
use crate::error::Error;
use crate::handle::Postgres;
use crate::names::UPGRADE_SUFFIX;
use crate::settings::Settings;
use crate::util::dirs::{CancelOnDrop, entry_names};
use crate::util::layout::side_path;
use crate::version::Version;
use primacy_os::spawn_blocking;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// Held while files of an upgrade change. The thread of a cancelled step may still be writing one.
static WORKING: Mutex<()> = Mutex::new(());

/// An upgrade of an instance to a later major version. Its steps have no time limit; dropping a future
/// cancels one.
#[derive(Clone, Debug)]
pub struct MajorUpgrade {
    pub(super) postgres: Postgres,
    /// The number of the cluster's procedure.
    pub(super) id: u64,
    pub(super) to: Version,
    pub(super) bin_dir: PathBuf,
}

impl MajorUpgrade {
    /// Describes the upgrade number `id`, to the version `to` with the programs in `bin_dir`.
    pub fn new(postgres: &Postgres, id: u64, to: Version, bin_dir: PathBuf) -> MajorUpgrade {
        MajorUpgrade { postgres: postgres.clone(), id, to, bin_dir }
    }

    pub(super) fn dir(&self) -> PathBuf {
        self.postgres.setup().upgrade_dir()
    }

    /// The instance's settings, with the new programs and the new data directory.
    pub(super) fn new_version(&self) -> Settings {
        Settings {
            bin_dir: self.bin_dir.clone(),
            data_dir: self.dir().join("data"),
            ..Settings::clone(&self.postgres.setup())
        }
    }

    /// A handle to the new data directory.
    pub(super) fn new_instance(&self) -> Postgres {
        Postgres::new(self.new_version())
    }

    /// The file that the primary writes, and that a standby must fetch from it.
    pub fn bundle(&self) -> PathBuf {
        self.postgres.upgrade_bundle(self.id)
    }
}

impl Postgres {
    /// The path of the [bundle](MajorUpgrade::bundle) of the upgrade number `id`.
    pub fn upgrade_bundle(&self, id: u64) -> PathBuf {
        self.setup().upgrade_dir().join(format!("bundle-{id}"))
    }
}

impl Settings {
    pub(super) fn upgrade_dir(&self) -> PathBuf {
        side_path(&self.data_dir, UPGRADE_SUFFIX)
    }
}

/// The deadline of a step that only the operator may end.
pub(super) fn unlimited() -> Instant {
    Instant::now() + Duration::from_secs(30 * 86_400)
}

/// Runs file operations on a blocking thread. `work` gets a function that fails once the future has been
/// dropped.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce(&dyn Fn() -> Result<(), Error>) -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let stop = CancelOnDrop::default();
    let is_cancelled = stop.flag();
    let done = spawn_blocking(move || {
        let _working = WORKING.lock().unwrap_or_else(PoisonError::into_inner);
        work(&|| {
            if is_cancelled() { Err(Error::Unfit("the upgrade was cancelled".to_owned())) } else { Ok(()) }
        })
    });
    done.await.unwrap_or_else(|panic| Err(Error::io("access the files of the upgrade")(panic.into())))
}

/// The directories and files below some entries of a data directory, as paths relative to it. Parents come
/// first.
#[derive(Default)]
pub(super) struct Tree {
    pub directories: Vec<String>,
    pub files: Vec<String>,
}

impl Tree {
    /// Lists the entries `names` of `data_dir`, except temporary files. Of a tablespace, only this version's
    /// directory is listed.
    pub(super) fn read(data_dir: &Path, names: &[&str]) -> Result<Tree, Error> {
        let mut tree = Tree::default();
        for name in names {
            if *name != "pg_tblspc" {
                tree.add(data_dir, (*name).to_owned(), data_dir.join(name).is_dir())?;
                continue;
            }
            tree.directories.push((*name).to_owned());
            for (link, location) in tablespace_links(data_dir)? {
                for own in entry_names(&location)?.iter().filter(|name| is_version_dir(data_dir, name)) {
                    tree.add(data_dir, link.join(own).to_string_lossy().into_owned(), true)?;
                }
            }
        }
        Ok(tree)
    }

    fn add(&mut self, data_dir: &Path, path: String, is_directory: bool) -> Result<(), Error> {
        if !is_directory {
            self.files.push(path);
            return Ok(());
        }
        self.directories.push(path.clone());
        let failed = || Error::io(format!("read {}", data_dir.join(&path).display()));
        let entries = match data_dir.join(&path).read_dir() {
            // A running server may have dropped the database meanwhile.
            Err(error) if error.kind() == ErrorKind::NotFound && path.contains('/') => return Ok(()),
            entries => entries.map_err(failed())?,
        };
        for entry in entries {
            let entry = entry.map_err(failed())?;
            let name = entry.file_name();
            let kind = entry.file_type().map_err(failed())?;
            // PostgreSQL's own names are ASCII.
            let Some(name) = name.to_str().filter(|name| !is_temporary(name)) else { continue };
            self.add(
                data_dir,
                format!("{path}/{name}"),
                kind.is_dir() || kind.is_symlink() && entry.path().is_dir(),
            )?;
        }
        Ok(())
    }
}

fn is_temporary(name: &str) -> bool {
    let is_temporary_table =
        name.strip_prefix('t').is_some_and(|rest| rest.starts_with(|c: char| c.is_ascii_digit()));
    is_temporary_table
        || ["pgsql_tmp", "pg_internal.init", "lost+found"].iter().any(|prefix| name.starts_with(prefix))
}

/// Splits the path of a relation's file into that of its first segment, and the suffix for the fork and the
/// segment.
pub(super) fn split_relation(path: &str) -> (&str, &str) {
    let name = path.rfind('/').map_or(0, |at| at + 1);
    path.split_at(path[name..].find(['_', '.']).map_or(path.len(), |at| name + at))
}

#[cfg(test)]
mod tests {
    #[test]
    fn forks_and_segments_belong_to_their_relation() {
        for suffix in ["", ".12", "_vm", "_fsm.1", "_init"] {
            let relation = "pg_tblspc/16400/PG_17_202406281/5/16401";
            assert_eq!(super::split_relation(&format!("{relation}{suffix}")), (relation, suffix));
        }
    }
}
