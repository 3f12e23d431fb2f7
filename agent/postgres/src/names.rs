//! The names of the files that Primacy keeps in and beside the data directory. See `docs/internals/formats.md`.
//!
//! These names are a stored format and must not change: an agent that looks for a marker under another name overlooks an
//! interrupted operation.

// In the data directory.

/// The identity file: the directory's ID and the epochs whose WAL it contains.
pub const IDENTITY: &str = "primacy.json";
/// Counts up while the WAL advances, which reveals an older copy of the directory.
pub const GENERATION: &str = "primacy.generation.json";
/// The newest state of the store that the member has seen, which reveals a restore of the store.
pub const LAST_SEEN: &str = "primacy.seen.json";
/// PostgreSQL's marker that makes the server start as a standby.
pub const STANDBY_SIGNAL: &str = "standby.signal";
/// PostgreSQL's marker of a base backup on which no server has started yet.
pub(crate) const BACKUP_LABEL: &str = "backup_label";
/// A copy of the `backup_label` for which the identity file was written. Any other label marks a restored backup.
pub(crate) const IDENTIFIED_BACKUP: &str = "primacy.backup_label";
/// Replaces `standby.signal` during recovery in single-user mode, which refuses to start with that file.
pub(crate) const SUSPENDED_SIGNAL: &str = "primacy-standby.signal";
/// Marks a former primary whose unarchived WAL has not been copied to the spool yet.
pub(crate) const SPOOL_PENDING: &str = "primacy-unkept";
/// Records where a standby's received WAL ended before it was recovered for a rewind.
pub const RECOVERED: &str = "primacy-recovered.json";
/// Sets `synchronous_standby_names`. Included by `postgresql.conf`.
pub(crate) const SYNC_CONF: &str = "primacy.acks.conf";
/// Sets the upstream server and `restore_command`, and suspends archiving. Included by `postgresql.conf`.
pub(crate) const SOURCES_CONF: &str = "primacy.source.conf";
/// The configuration file of a server that the agent starts. It includes `postgresql.conf`, and adds `listen_addresses`.
pub const SERVER_CONF: &str = "primacy.server.conf";
/// The user's original `postgresql.conf`. Included by the generated one.
pub const BASE_CONF: &str = "postgresql.base.conf";
/// The user's original `pg_ident.conf`, while a generated one replaces it.
pub(crate) const BASE_IDENT: &str = "pg_ident.base.conf";
/// Lists the replication slots that the agent manages.
pub(crate) const MANAGED_SLOTS: &str = "primacy.slots.json";
/// Lists the consumers' slots that the standbys copy although the configuration does not name them.
pub(crate) const UNLISTED_SLOTS: &str = "primacy.unlisted-slots.json";
/// In `base` and in the version directory of each tablespace: links to the files of unlogged relations, while their former primary
/// is in recovery. PostgreSQL's programs and backup tools do not copy a directory whose name begins like this.
pub(crate) const KEPT_UNLOGGED: &str = "pgsql_tmp_primacy";
/// Names the shutdown checkpoint to which those files belong, for as long as a promotion may use them.
pub(crate) const UNLOGGED_CHECKPOINT: &str = "primacy.unlogged";
/// Marks a new cluster whose `post_bootstrap` script has not been started.
pub const POST_BOOTSTRAP_PENDING: &str = "primacy.unfilled";
/// Marks a cluster whose `post_bootstrap` script was started and has not finished.
pub const POST_BOOTSTRAP_RUNNING: &str = "primacy.filling";
/// Marks restored or upgraded data, until its first leader has settled the record of the logical slots, or it follows a leader.
pub const RESTORED: &str = "primacy.restored";
/// Lists the indexes whose collation has changed in a major upgrade by release 0.4.0.
pub(crate) const REINDEX: &str = "primacy.reindex.json";
/// The files that the agent writes periodically to check that storage responds.
pub const STORAGE_PROBES: [&str; 2] = ["pg_wal/primacy.alive", "primacy.alive"];
/// A quarantine manifest inside the data directory. It is never written, but a rewind removes one that it has copied.
pub(crate) const INNER_MANIFEST: &str = "primacy-aside.json";
/// Marks a data directory whose database has moved out, and whose other entries are the host's.
pub const KEPT: &str = "primacy.kept";
/// A copy of the dynamic configuration, for Patroni.
pub const PATRONI_DYNAMIC: &str = "patroni.dynamic.json";
/// In `pg_wal`: the directory that WAL is fetched into during a rewind.
pub(crate) const FETCHED_WAL: &str = "primacy-fetched";
/// In a quarantined data directory: its WAL, while that is being moved out of a separate WAL directory.
pub(crate) const MOVING_WAL: &str = "pg_wal.moving";
/// In a quarantined data directory: a symbolic link that is about to replace another one.
pub(crate) const NEW_LINK: &str = "primacy-link.new";

// In a data directory or tablespace that cannot be renamed.

/// Shows that a recovery has asked for the segment after the last one of the archive. It is removed when the recovery ends.
pub(crate) const REACHED_END: &str = "primacy-reached-end";
/// The file system's directory for files that `fsck` has recovered.
pub(crate) const LOST_AND_FOUND: &str = "lost+found";
/// The directory that contains [`WORK_DIR`]. `pg_rewind` skips that name only below the top level.
pub(crate) const WORK_PARENT: &str = ".primacy";
/// The [work directory](crate::layout). PostgreSQL's programs and backup tools do not copy a directory of this name.
pub const WORK_DIR: &str = "pgsql_tmp";
/// In the work directory: the name to which the suffixes below are appended.
pub(crate) const WORK_STEM: &str = "data";
/// In the work directory of a tablespace: its contents during a clone or a rewind.
pub(crate) const STAGED_SUFFIX: &str = ".staged";

// Beside the data directory: suffixes of its name.

/// The run directory, for sockets, logs and the agent's own state.
pub(crate) const RUN_SUFFIX: &str = ".run";
/// The file that exists while a rewind is in progress.
pub const REWIND_MARKER_SUFFIX: &str = ".mending";
/// The directory that keeps WAL segments while `pg_rewind` runs.
pub(crate) const REWIND_WAL_SUFFIX: &str = ".rewind-wal";
/// The directory with reports of discarded WAL.
pub const LOSSES_SUFFIX: &str = ".losses";
/// The spool: the directory with WAL that is waiting to be archived.
pub const SPOOL_SUFFIX: &str = ".unarchived";
/// In the spool: the directory with diverged WAL, which must not be archived.
pub(crate) const SPOOL_DIVERGED: &str = "diverged";
/// The directory with temporary files of archive commands.
pub(crate) const ARCHIVING_SUFFIX: &str = ".archiving";
/// The directory with the copies that `primacy restore` and `primacy backup verify` have made.
pub const COPIES_SUFFIX: &str = ".copies";
/// In the directory of a copy: the start of the names of the backup's configuration files.
pub const ORIGINAL_PREFIX: &str = "original-";
/// In the directory of a copy that is prepared to replace the cluster's data: its ID, and the places of its tablespaces.
pub const ACCEPTED: &str = "accepted.json";
/// A part of such a copy that is being moved into place. The ID follows.
pub(crate) const ACCEPTED_SUFFIX: &str = ".accepted-";
/// The files of a major upgrade, or of its check. Beside a tablespace, or in its work directory: that tablespace's new files.
pub(crate) const UPGRADE_SUFFIX: &str = ".upgrade";
/// A staging directory for `initdb` or a clone. A number follows.
pub(crate) const STAGING_SUFFIX: &str = ".new-";
/// In a staging directory: marks it as the agent's, and lists the tablespace locations of the clone.
pub(crate) const STAGING_MARKER: &str = "primacy-making";
/// A quarantined data directory or tablespace. A number follows.
pub(crate) const QUARANTINE_SUFFIX: &str = ".aside-";
/// Data that belongs into the data directory, while it is being moved or rewound.
pub const TRANSIT_SUFFIX: &str = ".transit";
/// The host's files from the data directory, while a restore command runs.
pub(crate) const HOST_SUFFIX: &str = ".host";
/// After the name of a quarantined tablespace or of a copy on another volume: it is not complete yet.
pub(crate) const PARTIAL_SUFFIX: &str = ".partial";
/// A quarantined data directory that is being deleted. A number follows.
pub(crate) const REMOVING_SUFFIX: &str = ".removing-";

// In the home directory of the data directory's owner.

/// The parent of the run directories that cannot be beside their data directories.
pub(crate) const HOME_RUN_DIRS: &str = ".local/state/primacy";

// In the run directory.

/// PostgreSQL's standard output and standard error.
pub const SERVER_LOG: &str = "postgres.log";
/// The passwords for connections to other members, in libpq's format.
pub(crate) const PASSFILE: &str = "replication.pgpass";
/// The superuser's password, while `initdb` runs.
pub(crate) const INITDB_PASSWORD: &str = "initdb.password";
/// The `pg_hba.conf` of a server that recovers a backup for a new cluster.
pub(crate) const REJECT_ALL_HBA: &str = "pg_hba.recovery";
/// The parameters that name paths on this host. A backup lacks this file, so it can be restored on any host.
pub(crate) const PATHS_CONF: &str = "paths.conf";
/// Sets `listen_addresses` for a server that the agent has not started, while that is permitted.
pub(crate) const LISTEN_CONF: &str = "listen.conf";

/// While subscriptions are held: sets `dynamic_library_path`.
pub(crate) const HOLD_CONF: &str = "hold.conf";

/// The first directory of that path. Its name appears in the errors of the workers.
pub(crate) const HELD_LIBRARIES: &str = "subscriptions-wait-for-indexes";
/// The parameters that logical slots need.
pub(crate) const SLOTS_CONF: &str = "slots.conf";
/// The parameters that stop writes. The file is empty unless a volume is full.
pub(crate) const FULL_DISK_CONF: &str = "full-disk.conf";
/// A configuration that is being validated before it is applied.
pub(crate) const CANDIDATE_CONF: &str = "postgresql.candidate.conf";
/// The archive settings without the lines that suspend archiving.
pub(crate) const ARCHIVE_CONF: &str = "postgresql.archive.conf";
/// Records which unarchived WAL is retained by a slot, and which must be spooled.
pub(crate) const ARCHIVE_RETAINED: &str = "archive-retained.json";
/// The `pg_hba` lines that PostgreSQL last accepted for a primary.
pub(crate) const ACCEPTED_HBA_PRIMARY: &str = "pg_hba.primary";
/// The `pg_hba` lines that PostgreSQL last accepted for a standby.
pub(crate) const ACCEPTED_HBA_STANDBY: &str = "pg_hba.standby";
/// Some databases that accepted connections at the last probe. It is only a hint, and is not synced.
pub(crate) const KNOWN_DATABASES: &str = "databases.json";
/// The target of `pg_wal` in the quarantined data directory, until that directory has been replaced.
pub(crate) const PREVIOUS_WAL_DIR: &str = "waldir";
/// The data directory, WAL directory and tablespaces that are this member's.
pub const INVENTORY: &str = "directories.json";
/// The last leader of a cluster that `primacy remove` has deleted, for `primacy adopt`.
pub const LAST_LEADER: &str = "last-leader.json";
/// Present from a promotion until the former primary has ended its client sessions.
pub const ROUTED: &str = "routed.json";
/// A copy of the certificates, keys and keytabs in the data directory.
pub const CREDENTIALS: &str = "credentials.json";
/// The directories of the programs that the agent has chosen for major versions.
pub const PROGRAMS: &str = "programs.json";
/// The port number in the name of the socket through which `pg_rewind` reads a source.
pub(crate) const REWIND_SOCKET_PORT: u16 = 1;
/// A temporary directory for a segment that is requested from another member to see whether it exists.
pub(crate) const REQUESTED_WAL: &str = "requested.wal";
/// A temporary file for a segment that is restored from the archive to see whether it exists.
pub(crate) const RESTORED_WAL: &str = "restored.wal";

// In `pg_replslot`.

/// The physical replication slot that retains unarchived WAL on every member.
pub const ARCHIVE_SLOT: &str = "primacy_wal_archive";

/// In the history file of an accepted copy, precedes the time of its installation in seconds since 1970.
pub const ACCEPTED_AT: &str = ", accepted at ";
