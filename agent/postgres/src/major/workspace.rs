//! The handle to an upgrade, and the places of its files.

use crate::error::Error;
use crate::handle::Postgres;
use crate::names::UPGRADE_SUFFIX;
use crate::settings::Settings;
use crate::util::dirs::CancelOnDrop;
use crate::util::layout::side_path;
use crate::version::Version;
use primacy_os::spawn_blocking;
use std::path::PathBuf;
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
