//! Manages one PostgreSQL instance through its files, its processes and SQL. This crate performs operations; the caller
//! decides when.
//!
//! Every operation takes a deadline. A long one also reports its [`Progress`], and fails early if it stalls. Dropping an
//! operation's future kills its child processes. A data directory is built under a temporary name beside its final path, and
//! the next `initdb` or clone removes an unfinished one, with any processes that a crashed agent has left working on it.
//!
//! A rewind is the exception: it modifies the data directory in place, and an interrupted one can leave it unusable. The
//! caller must record elsewhere that a rewind has begun, and call [`Postgres::kill_orphans`] after a crash.
//!
//! # Layers
//!
//! A module uses only the layers below it. Those above `handle` add operations to [`Postgres`]. The state belongs
//! to the parts below it, which cannot call these operations.
//!
//! | module | purpose |
//! |---|---|
//! | [`adoption`] | taking over an instance from another manager |
//! | `major` | a major upgrade |
//! | `recovery` | clone, rewind, missing WAL |
//! | `replication` | following, promotion, synchronous standbys, slots, queries to other members |
//! | [`archive`] | the WAL archive, and the spool of unarchived WAL |
//! | `server` | start, stop, status, configuration files and roles of the local server |
//! | `datadir` | the files of the data directory: `pg_control`, WAL, creation, quarantine, loss reports |
//! | `handle` | [`Postgres`], which holds one of each part |
//! | `config` | `Requested` configuration, `Hba`, `Sockets`, `Slots` and `Binaries` |
//! | `process`, `sql` | `Postmaster`, which inspects and signals processes; the `Sessions` for SQL |
//! | `util` and the remaining files | settings, errors, [`names`] of files, durable writes, child processes, quoting |
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests start their own programs"))]

pub mod adoption;
pub mod archive;
mod config;
mod datadir;
mod error;
#[cfg(test)]
mod fuzz;
#[cfg(any(test, fuzzing))]
pub mod fuzz_targets;
mod handle;
mod lsn;
mod major;
pub mod names;
mod process;
mod recovery;
mod replication;
mod runner;
mod server;
mod settings;
mod setup;
mod sql;
mod update;
mod util;
mod version;

pub use config::sockets::runs_as;
pub use datadir::accepted::{AcceptedCopy, Upgraded};
pub use datadir::backup::is_unidentified_backup;
pub use datadir::discarded::SavedWal;
pub use datadir::inspect::{DataDirInfo, DataDirState, ForeignData};
pub use datadir::loss::{Commit, Gap, Loss};
pub use datadir::manifest::{ExternalDir, Manifest, QuarantineInfo, QuarantinedDir, Uptime};
pub use datadir::retention::{DiskSpace, PruneReport, RetentionPolicy};
pub use datadir::slot_file::StoredSlot;
pub use datadir::timelines::TimelineHistory;
pub use datadir::transit::finish_move;
pub use error::Error;
pub use handle::Postgres;
pub use lsn::{Position, format_lsn, parse_lsn, segment_name, segment_start_lsn};
pub use major::{ChangedCollation, FinalSlots, Linking, MajorUpgrade, Survey};
pub use process::activity::Activity;
pub use recovery::end_check::EndCheck;
pub use recovery::script::RestoreScript;
pub use recovery::space::{CopySpace, SpaceSurvey, VolumeSpace};
pub use replication::delay::DelayStatus;
pub use replication::follow::{RestoreChoice, SlotChoice, WalSources};
pub use replication::slot_copy::SlotCopy;
pub use replication::slot_list::{ListedSlot, SlotList};
pub use replication::slot_retention::{SlotReport, SlotState};
pub use replication::standby_cluster::SourceHistory;
pub use replication::unreplicated::UnreplicatedObjects;
pub use replication::unsent_wal::UnsentWal;
pub use replication::wal_contents::LocalSegment;
pub use runner::Runner;
pub use server::buffers::BufferUse;
pub use server::checksums::ChecksumStatus;
pub use server::collations::{Collation, Index, IndexSession, Stage, rebuild_time};
pub use server::commit_library::{CommitLibrary, LibraryState};
pub use server::config::defaults::WALSENDER_DEFAULTS;
pub use server::config::sources::slot_name;
pub use server::config::sync_standbys::{PLACEHOLDER_STANDBY, SyncStandbys, requires_sync_standbys};
pub use server::limits::is_hot_standby_limit;
pub use server::observe::Observation;
pub use server::old_sessions::OldSessions;
pub use server::pooled::{LaggingStandbys, OpenTransaction, PooledRoles, PoolerChanges};
pub use server::software::{Examination, Findings, Scope, SoftwareReport};
pub use server::status::{ServerStatus, Timestamp};
pub use server::table_locks::TableLocks;
pub use server::workload::{
    Blocker, Horizon, LockQueue, OldestDatabase, RoleSessions, SlotRetention, Workload,
};
pub use settings::{DesiredConfig, Settings, SlotSettings, Upstream, User};
pub use sql::pinned::{INSPECTION_OPTIONS, superuser_options};
pub use tokio::time::Instant;
pub use util::bytes::Bytes;
pub use util::layout;
pub use util::parser::parameters_in;
pub use util::programs;
pub use util::progress::{Progress, STALL_TIMEOUT};
pub use util::quoting::{conninfo, quoted};
pub use version::{Feature, Version};
