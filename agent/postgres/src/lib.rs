//! What the agent does to a PostgreSQL instance: files, processes, SQL. It decides nothing.
//!
//! Everything takes a deadline and ends by it; what takes long also ends when it makes no progress, and says how far it
//! is. A call that is dropped leaves no process behind. What it had begun on disk lies beside the data directory under
//! another name, and is cleared away by the next call of its kind, with what a dead agent has left at work on it.
//!
//! But a rewind changes the data directory itself, and one that was dropped may have left it in pieces: the caller
//! notes down elsewhere that it has begun one. [`Postgres::kill_orphans`] ends what a dead agent has left at it.

mod absence;
mod acks;
mod admission;
pub mod archive;
mod aside;
mod clone;
mod compat;
mod conf_reader;
mod config;
mod control;
mod data;
mod defaults;
mod elsewhere;
mod fallback;
pub mod files;
pub mod format;
#[cfg(test)]
mod fuzz;
mod hba;
mod hooks;
mod leftovers;
mod limits;
mod loss;
pub mod names;
mod options;
pub mod permissions;
mod process;
mod progress;
mod reload;
mod remote;
mod retention;
mod rewind;
mod rewind_recovery;
mod rewind_wal;
mod roles;
mod secret;
mod slot_retention;
mod slot_xmin;
mod slots;
mod sockets;
mod sources;
mod sql;
mod tools;
mod update;
mod version;
mod volume;
mod wal;
mod waldir;

pub use acks::{PLACEHOLDER_STANDBY, SyncStandbys, requires_sync_standbys};
pub use aside::{Manifest, QuarantineInfo, QuarantinedDir, Uptime};
pub use compat::*;
pub use conf_reader::parameters_in;
pub use data::{DataDirInfo, DataDirState, ForeignData, conninfo};
pub use defaults::WALSENDER_DEFAULTS;
pub use elsewhere::ExternalDir;
pub use limits::is_hot_standby_limit;
pub use loss::{Commit, Gap, Loss};
pub use options::Options;
pub(crate) use options::Setup;
pub use process::{Activity, Observation};
pub use progress::{Progress, STALL_TIMEOUT};
pub use reload::DesiredConfig;
pub use retention::{Bytes, DiskSpace, PruneReport, RetentionPolicy};
pub use slot_retention::{SlotReport, SlotState};
pub use slots::slot_name;
pub use sockets::runs_as;
pub use sql::{ServerStatus, Timestamp};
pub use version::{Feature, Version};
pub use wal::TimelineHistory;

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fmt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
pub use tokio::time::Instant;

/// A user of the database and its password.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct User {
    /// The role's name.
    pub name: String,
    /// Its password, if it has one.
    pub password: Option<String>,
    /// How other members are reached as this one: names and values of libpq's, `sslmode` for one.
    pub connection: Vec<(&'static str, String)>,
}

/// Where an instance lives, and how it is set up.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// The member's name, which its walreceiver reports.
    pub name: String,
    /// The cluster's name.
    pub scope: String,
    /// Where `postgres`, `initdb` and the others are. Never taken from PATH: Debian's are wrappers there.
    pub bin_dir: PathBuf,
    /// The data directory; need not exist.
    pub data_dir: PathBuf,
    /// Exists, belongs to the agent's user alone: sockets and PostgreSQL's output.
    pub run_dir: PathBuf,
    /// What PostgreSQL listens on.
    pub listen_addresses: String,
    /// Its port.
    pub port: u16,
    /// Whom the agent works as.
    pub superuser: User,
    /// The agent [runs as](runs_as) the user of that name, so there may be sockets that others can reach.
    pub peer: bool,
    /// Whom standbys connect as.
    pub replication: User,
    /// Whom a rewind connects as, to the database `postgres`. The superuser, or one that may read files.
    pub rewind: User,
    /// Commits wait for standbys: nothing is acknowledged from a start on until [`Postgres::set_sync_standbys`] says for which.
    pub synchronous: bool,
    /// They wait for certain standbys, not for any: `pg_stat_replication` shall call these `sync`.
    pub chosen: bool,
    /// The waiting is over as soon as they wait for nobody: then what the user has set elsewhere counts.
    pub ends_synchronous: bool,
    /// What the user wants at first.
    pub wishes: DesiredConfig,
    /// The user's own settings, in place of those that the data directory came with.
    pub custom_conf: Option<PathBuf>,
    /// Further options for `initdb`.
    pub initdb: Vec<String>,
    /// Further options for `pg_basebackup`.
    pub basebackup: Vec<String>,
    /// What takes long may take as long as its deadline, unless it makes no progress for this time.
    pub stall: Duration,
    /// Slots of users', by name, that each member has.
    pub permanent_slots: BTreeSet<String>,
    /// The user's command that fetches a file of WAL from the archive, as for `postgresql.conf`.
    pub restore_command: Option<String>,
}

/// Where to copy or stream from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Upstream {
    /// Its address.
    pub host: String,
    /// Its port.
    pub port: u16,
}

/// A place in the WAL: timeline and byte.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Position {
    /// The timeline.
    pub timeline: u32,
    /// The byte. As JSON it is text, `0/5000060`.
    #[serde(with = "control::lsn_as_text")]
    pub lsn: u64,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "t{} {}", self.timeline, control::shown(self.lsn))
    }
}

/// What starts and kills processes for us: the guard.
pub trait Runner {
    /// Starts the postmaster; returns once it was spawned. `primary`: it comes up writable.
    fn start(
        &self,
        argv: Vec<OsString>,
        log: PathBuf,
        primary: bool,
    ) -> impl Future<Output = Result<(), String>>;
    /// Kills every process of the instance; returns when none is left.
    fn kill_all(&self) -> impl Future<Output = Result<(), String>>;
    /// Whether a process of the instance is left.
    fn any_left(&self) -> impl Future<Output = Result<bool, String>>;
}

/// Why something was not done.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The deadline came first. What was begun may still have an effect.
    #[error("{0}: not done in time")]
    TimedOut(&'static str),
    /// It has made no progress for too long. What was begun may still have an effect.
    #[error("{0}: no progress any more")]
    Stalled(&'static str),
    /// A file could not be read or written.
    #[error("{what}: {why}")]
    Io {
        /// Verb and object.
        what: String,
        /// The system's words.
        why: std::io::Error,
    },
    /// A program of PostgreSQL failed.
    #[error("{program} failed: {words}")]
    Program {
        /// Which.
        program: &'static str,
        /// Its last words.
        words: String,
    },
    /// A statement failed, or no connection could be made.
    #[error("{what}: {why}")]
    Sql {
        /// Verb and object.
        what: &'static str,
        /// The server's or the driver's words.
        why: String,
        /// The SQLSTATE, if the server said one.
        state: Option<String>,
    },
    /// The guard or its absence stood in the way.
    #[error("{what}: {why}")]
    Runner {
        /// Verb and object.
        what: &'static str,
        /// The guard's words.
        why: String,
    },
    /// It is not as it has to be for this. Nothing was done.
    #[error("{0}")]
    Unfit(String),
    /// It didn't recover to the end of its WAL. Nothing else was done; it can be tried again.
    #[error("recovery before a rewind failed: {0}")]
    Unrecovered(String),
    /// This data directory can't be brought back to another history, now or later. Where it was tried, it may be in
    /// pieces. Another copy can be made.
    #[error("can't be rewound: {0}")]
    Unrewindable(String),
}

impl Error {
    /// Whether the server said that it takes no connections yet.
    pub fn is_starting(&self) -> bool {
        matches!(self, Error::Sql { state: Some(state), .. } if state == "57P03")
    }

    /// Whether the server said that it has no room for another session.
    pub fn is_too_many_connections(&self) -> bool {
        matches!(self, Error::Sql { state: Some(state), .. } if state == "53300")
    }

    pub(crate) fn io(what: impl Into<String>) -> impl FnOnce(std::io::Error) -> Error {
        let what = what.into();
        move |why| Error::Io { what, why }
    }

    pub(crate) fn runner(what: &'static str) -> impl FnOnce(String) -> Error {
        move |why| Error::Runner { what, why }
    }
}

/// An instance.
#[derive(Clone, Debug)]
pub struct Postgres {
    /// Replaced as a whole, so that a reader has a consistent snapshot.
    settings: Arc<Mutex<Arc<Settings>>>,
    initial_settings: Arc<Settings>,
    options: Arc<Options>,
    known: Arc<Mutex<reload::Known>>,
    /// Held while a server takes other wishes: two at a time would undo each other.
    taking: Arc<tokio::sync::Mutex<()>>,
    board: progress::Board,
    pool: Arc<sql::Pool>,
}

impl Postgres {
    /// The instance with these settings.
    pub fn new(settings: Settings) -> Postgres {
        Postgres::with_options(settings, Options::default())
    }

    /// The instance with these settings and options.
    pub fn with_options(settings: Settings, options: Options) -> Postgres {
        let settings = Arc::new(settings);
        let wanted = Arc::new(settings.wishes.clone());
        let known = reload::Known {
            taken: Arc::clone(&wanted),
            wanted,
            closed: settings.was_left_closed(),
            ..reload::Known::default()
        };
        let known = Arc::new(Mutex::new(known));
        Postgres {
            settings: Arc::new(Mutex::new(Arc::clone(&settings))),
            initial_settings: settings,
            options: Arc::new(options),
            known,
            taking: Arc::default(),
            board: progress::Board::default(),
            pool: Arc::default(),
        }
    }

    /// A snapshot of the settings, including changes made by [`Postgres::update_settings`].
    pub fn current_settings(&self) -> Arc<Settings> {
        Arc::clone(&self.settings.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub(crate) fn edit_settings(&self, edit: impl FnOnce(&mut Settings)) {
        edit(Arc::make_mut(&mut self.settings.lock().unwrap_or_else(PoisonError::into_inner)));
    }

    pub(crate) fn setup(&self) -> Setup {
        Setup { settings: self.current_settings(), options: Arc::clone(&self.options) }
    }

    /// Its options.
    pub fn options(&self) -> &Options {
        &self.options
    }
}
