//! Deprecated names of renamed items, kept so that existing callers compile.
//!
//! Enums are re-exported, which gives no deprecation warning, because variants cannot be imported through a type alias.

use crate::archive::Archive;
use crate::{
    DataDirInfo, DataDirState, DesiredConfig, DiskSpace, Error, ExternalDir, Instant, Loss, Position,
    Postgres, PruneReport, QuarantineInfo, QuarantinedDir, RetentionPolicy, Runner, ServerStatus, Settings,
    SyncStandbys, TimelineHistory, Timestamp, Upstream,
};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

macro_rules! renamed_types {
    ($($old:ident = $new:ident, $note:literal;)*) => {$(
        #[doc(hidden)]
        #[deprecated(note = $note)]
        pub type $old = $new;
    )*};
}

/// Each entry is the old signature without `&self`, the method that it calls, and the deprecation note.
macro_rules! renamed_methods {
    ($(fn $old:ident($($name:ident: $type:ty),*) -> $result:ty = $new:ident, $note:literal;)*) => {$(
        #[doc(hidden)]
        #[deprecated(note = $note)]
        pub fn $old(&self, $($name: $type),*) -> $result {
            self.$new($($name),*)
        }
    )*};
    ($(async fn $old:ident($($name:ident: $type:ty),*) $(-> $result:ty)? = $new:ident, $note:literal;)*) => {$(
        #[doc(hidden)]
        #[deprecated(note = $note)]
        pub async fn $old(&self, $($name: $type),*) $(-> $result)? {
            self.$new($($name),*).await
        }
    )*};
}

renamed_types! {
    Acks = SyncStandbys, "use `SyncStandbys`";
    Aside = QuarantineInfo, "use `QuarantineInfo`";
    SetAside = QuarantinedDir, "use `QuarantinedDir`";
    Part = ExternalDir, "use `ExternalDir`";
    Present = DataDirInfo, "use `DataDirInfo`";
    Keep = RetentionPolicy, "use `RetentionPolicy`";
    Pruned = PruneReport, "use `PruneReport`";
    Space = DiskSpace, "use `DiskSpace`";
    Standing = ServerStatus, "use `ServerStatus`";
    Probe = ServerStatus, "use `ServerStatus`";
    Moment = Timestamp, "use `Timestamp`";
    Forks = TimelineHistory, "use `TimelineHistory`";
    Wishes = DesiredConfig, "use `DesiredConfig`";
}

#[doc(hidden)]
pub use crate::DataDirState as Found;

#[doc(hidden)]
pub use crate::ForeignData as Foreign;

#[doc(hidden)]
#[deprecated(note = "use `PLACEHOLDER_STANDBY`")]
pub const NOBODY: &str = crate::PLACEHOLDER_STANDBY;

#[doc(hidden)]
#[deprecated(note = "use `STALL_TIMEOUT`")]
pub const STALL: Duration = crate::STALL_TIMEOUT;

#[doc(hidden)]
#[deprecated(note = "use `requires_sync_standbys`")]
pub fn waits_for_others(data_dir: &Path) -> bool {
    crate::requires_sync_standbys(data_dir)
}

#[doc(hidden)]
#[deprecated(note = "use `is_hot_standby_limit`")]
pub fn is_limit(setting: &str) -> bool {
    crate::is_hot_standby_limit(setting)
}

#[doc(hidden)]
#[deprecated(note = "use `permissions`")]
pub mod modes {
    pub fn apply(path: &std::path::Path) -> std::io::Result<()> {
        crate::permissions::apply(path)
    }
}

/// Re-exported by [`crate::files`].
pub(crate) mod old_files {
    use crate::util::files;

    #[doc(hidden)]
    #[deprecated(note = "use `persist`")]
    pub async fn keep(path: std::path::PathBuf, content: Vec<u8>) -> Result<(), crate::Error> {
        files::persist(path, content).await
    }

    #[doc(hidden)]
    #[deprecated(note = "use `wait_for_writes`")]
    pub async fn settled() {
        files::wait_for_writes().await;
    }
}

impl Error {
    #[doc(hidden)]
    #[deprecated(note = "use `is_too_many_connections`")]
    pub fn is_crowded(&self) -> bool {
        self.is_too_many_connections()
    }
}

impl SyncStandbys {
    #[doc(hidden)]
    #[deprecated(note = "use `block_all`")]
    pub fn nothing() -> SyncStandbys {
        SyncStandbys::block_all()
    }
}

impl Archive {
    #[doc(hidden)]
    #[deprecated(note = "use `rename_truncated`")]
    pub async fn set_truncated_aside(&self, name: &str, by: Instant) {
        self.rename_truncated(name, by).await
    }
}

impl Postgres {
    /// The settings that the handle was created with.
    #[doc(hidden)]
    #[deprecated(note = "use `current_settings`, which includes changes made by `update_settings`")]
    pub fn settings(&self) -> &Settings {
        &self.initial_settings
    }

    renamed_methods! {
        fn asides() -> Result<Vec<QuarantinedDir>, Error> = quarantined_dirs, "use `quarantined_dirs`";
        fn short_of(bytes: u64) -> Result<Option<String>, Error> = space_shortage, "use `space_shortage`";
        fn space() -> Result<DiskSpace, Error> = disk_space, "use `disk_space`";
        fn log() -> PathBuf = log_path, "use `log_path`";
        fn interrupt() -> Result<(), Error> = request_shutdown, "use `request_shutdown`";
        fn wanted() -> DesiredConfig = desired_config, "use `desired_config`";
        fn has_taken(wishes: &DesiredConfig) -> bool = is_applied, "use `is_applied`";
        fn overridden() -> Vec<String> = overridden_parameters, "use `overridden_parameters`";
        fn postmaster() -> Option<i32> = postmaster_pid, "use `postmaster_pid`";
    }

    renamed_methods! {
        async fn require(acks: &SyncStandbys, by: Instant) -> Result<(), Error>
            = set_sync_standbys, "use `set_sync_standbys`";
        async fn take_over_acks(by: Instant) -> Result<(), Error> = adopt_sync_mode, "use `adopt_sync_mode`";
        async fn opted_out(by: Instant) -> Result<Vec<String>, Error>
            = async_commit_overrides, "use `async_commit_overrides`";
        async fn set_aside(aside: &QuarantineInfo, may: impl Fn()
            -> bool, by: Instant) -> Result<PathBuf, Error> = quarantine, "use `quarantine`";
        async fn prune_aside(keep: RetentionPolicy, by: Instant) -> Result<PruneReport, Error>
            = prune_quarantine, "use `prune_quarantine`";
        async fn remove_aside(copy: &QuarantinedDir, by: Instant) -> Result<(), Error>
            = remove_quarantined, "use `remove_quarantined`";
        async fn call(name: &'static str, words: &[String], by: Instant) -> Result<(), Error>
            = run_hook, "use `run_hook`";
        async fn call_with_dsn(name: &'static str, words: &[String], by: Instant) -> Result<(), Error>
            = run_hook_with_dsn, "use `run_hook_with_dsn`";
        async fn admit_members() -> Result<bool, Error> = refresh_hba, "use `refresh_hba`";
        async fn await_admission(source: &Upstream, by: Instant)
            = wait_for_hba_access, "use `wait_for_hba_access`";
        async fn is_outgrown(by: Instant) -> Result<bool, Error>
            = has_insufficient_limits, "use `has_insufficient_limits`";
        async fn look(runner: &impl Runner, by: Instant)
            -> Result<Result<Box<ServerStatus>, DataDirState>, Error> = probe_or_inspect, "use `probe_or_inspect`";
        async fn close_sources(by: Instant) -> Result<(), Error> = stop_wal_sources, "use `stop_wal_sources`";
        async fn open_archive(by: Instant) -> Result<(), Error> = enable_archiving, "use `enable_archiving`";
        async fn start_in_place(runner: &impl Runner, by: Instant) -> Result<(), Error>
            = start_primary, "use `start_primary`";
        async fn lead(by: Instant) -> Result<(), Error> = apply_primary_config, "use `apply_primary_config`";
        async fn goes_by_others() -> bool = has_stale_config, "use `has_stale_config`";
        async fn fits(by: Instant) -> Result<(), Error> = validate_config, "use `validate_config`";
        async fn try_parameters(all: &DesiredConfig, by: Instant) -> Result<(), Error>
            = validate_parameters, "use `validate_parameters`";
        async fn end_leftovers(by: Instant) -> Result<(), Error> = kill_orphans, "use `kill_orphans`";
        async fn keep_slots(members: &BTreeSet<String>, by: Instant) -> Result<(), Error>
            = ensure_primary_slots, "use `ensure_primary_slots`";
        async fn with_slot(members: BTreeSet<String>, by: Instant) -> Result<BTreeSet<String>, Error>
            = members_with_slot, "use `members_with_slot`";
        async fn follow_slots(source: &Upstream, by: Instant) -> Result<(), Error>
            = sync_permanent_slots, "use `sync_permanent_slots`";
        async fn answers(by: Instant) -> bool = is_responsive, "use `is_responsive`";
        async fn loss(fork: Position, end: Position, by: Instant) -> Result<Loss, Error>
            = measure_loss, "use `measure_loss`";
        async fn mark_epoch(epoch: u32, nonce: u64, by: Instant) -> Result<(), Error>
            = write_epoch_marker, "use `write_epoch_marker`";
        async fn review_sessions(by: Instant) = maintain_sessions, "use `maintain_sessions`";
    }
}
