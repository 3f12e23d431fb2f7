//! The handle to an instance, and the state that its clones share.

use crate::settings::{DesiredConfig, Options, Settings, Setup, SlotSettings};
use crate::sql::pool::Pool;
use crate::util::progress::{Progress, ProgressTracker, SharedProgress};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

/// A handle to a PostgreSQL instance, which need not exist or be running. Clones share their state.
#[derive(Clone, Debug)]
pub struct Postgres {
    /// Replaced as a whole, so that a reader has a consistent snapshot.
    settings: Arc<Mutex<Arc<Settings>>>,
    pub(crate) initial_settings: Arc<Settings>,
    pub(crate) options: Arc<Options>,
    state: Arc<Mutex<SharedState>>,
    /// Held while a configuration is being applied, because two concurrent changes would undo each other.
    pub(crate) reconfigure_lock: Arc<tokio::sync::Mutex<()>>,
    progress: SharedProgress,
    pub(crate) pool: Arc<Pool>,
}

impl Postgres {
    /// Creates a handle. `clients_rejected` tells whether `pg_hba.conf` currently rejects clients.
    pub(crate) fn from_parts(settings: Settings, options: Options, clients_rejected: bool) -> Postgres {
        let desired = Arc::new(settings.wishes.clone());
        let state = SharedState {
            accepted: Arc::clone(&desired),
            desired,
            clients_rejected,
            ..SharedState::default()
        };
        let settings = Arc::new(settings);
        Postgres {
            settings: Arc::new(Mutex::new(Arc::clone(&settings))),
            initial_settings: settings,
            options: Arc::new(options),
            state: Arc::new(Mutex::new(state)),
            reconfigure_lock: Arc::default(),
            progress: SharedProgress::default(),
            pool: Arc::default(),
        }
    }

    /// A snapshot of the settings, including changes made by [`Postgres::update_settings`].
    pub fn current_settings(&self) -> Arc<Settings> {
        Arc::clone(&self.settings.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// The options that the handle was created with.
    pub fn options(&self) -> &Options {
        &self.options
    }

    pub(crate) fn edit_settings(&self, edit: impl FnOnce(&mut Settings)) {
        edit(Arc::make_mut(&mut self.settings.lock().unwrap_or_else(PoisonError::into_inner)));
    }

    /// A snapshot of the settings together with the options.
    pub(crate) fn setup(&self) -> Setup {
        Setup { settings: self.current_settings(), options: Arc::clone(&self.options) }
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
        self.state().start_timeout = timeout;
    }

    /// Like [`Postgres::track`], for a start of the server.
    pub(crate) fn track_start(&self) -> ProgressTracker {
        let timeout = self.state().start_timeout;
        ProgressTracker::new(&self.progress, "start PostgreSQL", timeout.max(self.setup().stall))
    }
}

/// The mutable state that all clones of a [`Postgres`] share.
#[derive(Debug, Default)]
pub(crate) struct SharedState {
    /// The most recently requested configuration, which the next start uses.
    pub desired: Arc<DesiredConfig>,
    /// The configuration that a server last accepted. It is restored when a change is rejected.
    pub accepted: Arc<DesiredConfig>,
    /// The `pg_hba` lines with which the last start failed.
    pub rejected_hba: Option<Vec<String>>,
    /// The time of the last change to a source of `pg_hba.conf` that the server rejected, and the reason.
    pub rejected_source: Option<(SystemTime, String)>,
    /// The server is a primary, or is starting as one.
    pub primary: bool,
    /// `pg_hba.conf` rejects clients until synchronous standbys have caught up.
    pub clients_rejected: bool,
    /// `pg_hba.conf` rejects clients because a volume is full.
    pub lacks_space: bool,
    /// The requested configuration is not known to be completely in effect.
    pub deferred: bool,
    /// The addresses of the other members, once they are known.
    pub members: Option<BTreeSet<IpAddr>>,
    /// The background task that sets up the roles.
    pub role_task: Option<tokio::task::AbortHandle>,
    /// The modification time of the `postgres` binary, and its major version.
    pub binaries: Option<(SystemTime, String)>,
    /// The cached value that `unix_socket_directories` has if the agent's configuration does not set it.
    pub default_sockets: Option<String>,
    /// The most recently requested settings for replication slots.
    pub slots: SlotSettings,
    /// Those settings are in the files, and a running server has been told to reload.
    pub slots_applied: bool,
    /// The unusable socket directories that a warning has been logged for.
    pub warned_socket_dirs: BTreeSet<String>,
    /// The user's options for `pg_rewind`.
    pub rewind_options: Vec<String>,
    /// The user's stall timeout for a start.
    pub start_timeout: Duration,
    /// The cache of [`Postgres::unknown_parameters`].
    pub checked_names: CheckedNames,
    /// The server's start time and transaction snapshot at the last probe; `None` if a command on a database may be running.
    pub probed_snapshot: Option<String>,
    /// The value of `probed_snapshot` before the last complete check of the sessions, and whether that included the login.
    pub checked_snapshot: Option<(String, bool)>,
    /// The postmaster's `/proc/PID/stat`. An open file stays bound to its process.
    pub postmaster_stat: Option<std::fs::File>,
    /// The last survey of `pg_hba.conf`, if it found nothing to change.
    pub settled_hba: Option<SettledHba>,
}

/// The device, inode and change time of a file; `None` if it cannot be found.
pub(crate) type FileStamp = Option<(u64, u64, SystemTime)>;

/// The inputs and the warning of a survey of `pg_hba.conf`.
#[derive(Clone, Debug)]
pub(crate) struct SettledHba {
    pub config: Arc<DesiredConfig>,
    pub files: Vec<(std::path::PathBuf, FileStamp)>,
    pub warning: Option<String>,
}

/// The answers of one `postgres` program about parameter names.
#[derive(Clone, Debug, Default)]
pub(crate) struct CheckedNames {
    /// The modification time of the program. A minor release can add parameters.
    pub program: Option<SystemTime>,
    pub checked: BTreeSet<String>,
    pub unknown: BTreeSet<String>,
    /// The result of [`Postgres::parameter_names`]; empty until it is needed.
    pub documented: Vec<String>,
}

impl Postgres {
    pub(crate) fn state(&self) -> MutexGuard<'_, SharedState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The requested configuration for the server's current role.
    pub(crate) fn role_config(&self) -> Arc<DesiredConfig> {
        let state = self.state();
        let primary = state.desired.primary.as_ref().filter(|_| state.primary);
        Arc::clone(primary.unwrap_or(&state.desired))
    }

    /// Whether the configuration of a primary applies.
    pub(crate) fn is_primary_role(&self) -> bool {
        self.state().primary
    }

    /// Whether `pg_hba.conf` rejects clients.
    pub(crate) fn rejects_clients(&self) -> bool {
        self.state().clients_rejected
    }

    /// The most recently requested configuration, for both roles.
    pub fn desired_config(&self) -> DesiredConfig {
        DesiredConfig::clone(&self.state().desired)
    }
}
