//! The handle to an instance, and its parts.

use crate::config::{Binaries, Hba, Requested, Slots, Sockets};
use crate::error::Error;
use crate::process::Postmaster;
use crate::process::silence::SenderWatch;
use crate::settings::{DesiredConfig, Settings};
use crate::setup::LiveSetup;
use crate::sql::Sessions;
use crate::util::progress::{Progress, ProgressTracker, SharedProgress};
use crate::util::shared::Shared;
use std::sync::{Arc, PoisonError};
use std::time::Duration;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout_at};

/// A handle to a PostgreSQL instance, which need not exist or be running. Clones share their state.
#[derive(Clone, Debug)]
pub struct Postgres {
    pub(crate) setup: LiveSetup,
    pub(crate) postmaster: Postmaster,
    pub(crate) sql: Sessions,
    pub(crate) binaries: Binaries,
    pub(crate) requested: Requested,
    pub(crate) hba: Hba,
    pub(crate) sockets: Sockets,
    pub(crate) slots: Slots,
    pub(crate) senders: Shared<SenderWatch>,
    progress: SharedProgress,
    /// The user's stall timeout for a start.
    pub(crate) start_timeout: Shared<Duration>,
    /// The user's options for `pg_rewind`.
    pub(crate) rewind_options: Shared<Vec<String>>,
    /// The background task that sets up the roles.
    pub(crate) role_task: Shared<Option<AbortHandle>>,
    /// Held while a segment is fetched into a temporary directory, whose name is the same for every caller.
    fetching_wal: Arc<Mutex<()>>,
}

impl Postgres {
    /// Creates a handle. It neither starts nor changes the instance.
    pub fn new(settings: Settings) -> Postgres {
        let settings = Arc::new(settings);
        let setup = LiveSetup::new(Arc::clone(&settings));
        let postmaster = Postmaster::new(Arc::clone(&settings));
        let sql = Sessions::new(setup.clone());
        let requested = Requested::new(settings.desired.clone());
        Postgres {
            binaries: Binaries::new(setup.clone()),
            hba: Hba::new(setup.clone(), requested.clone(), postmaster.clone(), sql.clone()),
            sockets: Sockets::new(setup.clone()),
            slots: Slots::new(setup.clone(), sql.clone()),
            setup,
            postmaster,
            sql,
            requested,
            senders: Shared::default(),
            progress: SharedProgress::default(),
            start_timeout: Shared::default(),
            rewind_options: Shared::default(),
            role_task: Shared::default(),
            fetching_wal: Arc::default(),
        }
    }

    pub(crate) async fn lock_fetched_wal(&self, deadline: Instant) -> Result<OwnedMutexGuard<()>, Error> {
        let locked = timeout_at(deadline, Arc::clone(&self.fetching_wal).lock_owned()).await;
        locked.map_err(|_| Error::TimedOut("wait for another check of the WAL"))
    }

    /// A snapshot of the settings.
    pub(crate) fn setup(&self) -> Arc<Settings> {
        self.setup.get()
    }

    /// A snapshot of the settings, including changes made by [`Postgres::update_settings`].
    pub fn current_settings(&self) -> Arc<Settings> {
        self.setup()
    }

    /// The progress of the running operation; `None` unless a long one is running.
    pub fn progress(&self) -> Option<Progress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Starts tracking a long operation. Its name appears in the agent's JSON output, and must not change.
    pub(crate) fn track(&self, what: &'static str) -> ProgressTracker {
        ProgressTracker::new(&self.progress, what, self.setup().stall)
    }

    /// Lets a start make no progress for this long, if that exceeds [`Settings::stall`].
    pub fn set_start_timeout(&self, timeout: Duration) {
        *self.start_timeout.lock() = timeout;
    }

    /// The most recently requested configuration, for both roles.
    pub fn desired_config(&self) -> DesiredConfig {
        DesiredConfig::clone(&self.requested.desired())
    }
}
