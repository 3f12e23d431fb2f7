//! The settings of an instance.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// A database role and its credentials.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct User {
    /// The role's name.
    pub name: String,
    /// The role's password, if it has one.
    pub password: Option<String>,
    /// libpq keywords and values, such as `sslmode`, for connections to other members as this role.
    pub connection: Vec<(&'static str, String)>,
}

/// The location and configuration of an instance.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The member's name, which is its `application_name` as a standby.
    pub name: String,
    /// The cluster's name.
    pub scope: String,
    /// The directory with `postgres`, `initdb` and the other programs. They are never taken from `PATH`,
    /// where Debian has wrappers.
    pub bin_dir: PathBuf,
    /// The data directory. It need not exist.
    pub data_dir: PathBuf,
    /// The directory for sockets and PostgreSQL's output. It must exist, and be accessible only to the
    /// agent's user.
    pub run_dir: PathBuf,
    /// The value of `listen_addresses`.
    pub listen_addresses: String,
    /// The server's TCP port.
    pub port: u16,
    /// The superuser that the agent connects as.
    pub superuser: User,
    /// The agent [runs as](crate::runs_as) the operating system user with the superuser's name. It can then
    /// use `peer` authentication, which allows sockets that other users can reach.
    pub peer: bool,
    /// The role that standbys connect as.
    pub replication: User,
    /// The role that `pg_rewind` connects as: the superuser, or a role that may read the server's files.
    pub rewind: User,
    /// Synchronous mode: after a start, no commit is acknowledged until
    /// [`Postgres::set_sync_standbys`](crate::Postgres::set_sync_standbys) names the standbys.
    pub synchronous: bool,
    /// The synchronous standbys are fixed rather than a quorum, so that `pg_stat_replication` shows them as
    /// `sync`.
    pub chosen: bool,
    /// Synchronous mode is being switched off: once no standby is required, the agent stops setting
    /// `synchronous_standby_names`, and the user's own value applies.
    pub ends_synchronous: bool,
    /// The initial desired configuration.
    pub desired: DesiredConfig,
    /// The user's own configuration file, to be included instead of the data directory's original
    /// `postgresql.conf`.
    pub custom_conf: Option<PathBuf>,
    /// Additional options for `initdb`.
    pub initdb: Vec<String>,
    /// Additional options for `pg_basebackup`.
    pub basebackup: Vec<String>,
    /// The stall timeout: a long operation fails before its deadline if it makes no progress for this long.
    pub stall: Duration,
    /// The names of the user's permanent replication slots, which every member has.
    pub permanent_slots: BTreeSet<String>,
    /// The user's `restore_command`.
    pub restore_command: Option<String>,
    /// The server is started with the commit library, if it can load it.
    pub commit_library: bool,
    /// The database that the agent and `pg_rewind` connect to first.
    pub database: String,
    /// The lines of `pg_hba.conf` in a new cluster; without any, those of `initdb` stay.
    pub bootstrap_hba: Vec<String>,
    /// The user's main configuration file, if it is outside the data directory. It need not exist yet. The user's
    /// `pg_hba.conf` and `pg_ident.conf` are beside it.
    pub external_conf: Option<PathBuf>,
    /// The caller maintains the members' slots on a standby, so following a leader does not drop them.
    pub standby_slots: bool,
    /// The copy of the commit library to use if the one in the run directory cannot be loaded. It need not exist.
    pub packaged_library: Option<PathBuf>,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            name: String::new(),
            scope: String::new(),
            bin_dir: PathBuf::new(),
            data_dir: PathBuf::new(),
            run_dir: PathBuf::new(),
            listen_addresses: String::new(),
            port: 0,
            superuser: User::default(),
            peer: false,
            replication: User::default(),
            rewind: User::default(),
            synchronous: false,
            chosen: false,
            ends_synchronous: false,
            desired: DesiredConfig::default(),
            custom_conf: None,
            initdb: Vec::new(),
            basebackup: Vec::new(),
            stall: Duration::ZERO,
            permanent_slots: BTreeSet::new(),
            restore_command: None,
            commit_library: false,
            database: "postgres".to_owned(),
            bootstrap_hba: Vec::new(),
            external_conf: None,
            standby_slots: false,
            packaged_library: packaged_library(),
        }
    }
}

/// How a server uses replication slots. Start from [`Default`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SlotSettings {
    /// A standby streams and clones without a slot, except in synchronous mode.
    pub no_member_slot: bool,
    /// Turns `hot_standby_feedback` on, whatever the configuration says.
    pub feedback: bool,
    /// Lets the replication role of other members log in to a database, as the synchronization of failover slots requires.
    pub admit_synchronization: bool,
    /// The physical slots that must have confirmed a change before a failover slot delivers it.
    pub consumers_wait_for: BTreeSet<String>,
}

/// The address of a server to clone or stream from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Upstream {
    /// The host name or IP address.
    pub host: String,
    /// The TCP port.
    pub port: u16,
}

/// The commit library under the installation prefix of the running program.
fn packaged_library() -> Option<PathBuf> {
    let program = std::env::current_exe().ok()?;
    let prefix = program.parent()?.parent()?;
    Some(prefix.join(primacy_commit::PACKAGE_DIR).join(primacy_commit::FILE_NAME))
}

/// The part of PostgreSQL's configuration that the user can change while the server runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DesiredConfig {
    /// Parameters for `postgresql.conf`.
    pub parameters: BTreeMap<String, String>,
    /// Lines for `pg_hba.conf`.
    pub pg_hba: Vec<String>,
    /// Lines for `pg_ident.conf`. If there are none, the user's own file is used.
    pub pg_ident: Vec<String>,
    /// The configuration that replaces this one while the server is a primary.
    pub primary: Option<Arc<DesiredConfig>>,
}
