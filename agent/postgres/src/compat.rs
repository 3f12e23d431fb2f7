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

#[doc(hidden)]
#[deprecated(note = "use `SyncStandbys`")]
pub type Acks = SyncStandbys;

#[doc(hidden)]
#[deprecated(note = "use `QuarantineInfo`")]
pub type Aside = QuarantineInfo;

#[doc(hidden)]
#[deprecated(note = "use `QuarantinedDir`")]
pub type SetAside = QuarantinedDir;

#[doc(hidden)]
#[deprecated(note = "use `ExternalDir`")]
pub type Part = ExternalDir;

#[doc(hidden)]
pub use crate::DataDirState as Found;

#[doc(hidden)]
pub use crate::ForeignData as Foreign;

#[doc(hidden)]
#[deprecated(note = "use `DataDirInfo`")]
pub type Present = DataDirInfo;

#[doc(hidden)]
#[deprecated(note = "use `RetentionPolicy`")]
pub type Keep = RetentionPolicy;

#[doc(hidden)]
#[deprecated(note = "use `PruneReport`")]
pub type Pruned = PruneReport;

#[doc(hidden)]
#[deprecated(note = "use `DiskSpace`")]
pub type Space = DiskSpace;

#[doc(hidden)]
#[deprecated(note = "use `ServerStatus`")]
pub type Standing = ServerStatus;

#[doc(hidden)]
#[deprecated(note = "use `ServerStatus`")]
pub type Probe = ServerStatus;

#[doc(hidden)]
#[deprecated(note = "use `Timestamp`")]
pub type Moment = Timestamp;

#[doc(hidden)]
#[deprecated(note = "use `TimelineHistory`")]
pub type Forks = TimelineHistory;

#[doc(hidden)]
#[deprecated(note = "use `DesiredConfig`")]
pub type Wishes = DesiredConfig;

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

    #[doc(hidden)]
    #[deprecated(note = "use `set_sync_standbys`")]
    pub async fn require(&self, acks: &SyncStandbys, by: Instant) -> Result<(), Error> {
        self.set_sync_standbys(acks, by).await
    }

    #[doc(hidden)]
    #[deprecated(note = "use `adopt_sync_mode`")]
    pub async fn take_over_acks(&self, by: Instant) -> Result<(), Error> {
        self.adopt_sync_mode(by).await
    }

    #[doc(hidden)]
    #[deprecated(note = "use `async_commit_overrides`")]
    pub async fn opted_out(&self, by: Instant) -> Result<Vec<String>, Error> {
        self.async_commit_overrides(by).await
    }

    #[doc(hidden)]
    #[deprecated(note = "use `quarantine`")]
    pub async fn set_aside(
        &self,
        aside: &QuarantineInfo,
        may: impl Fn() -> bool,
        by: Instant,
    ) -> Result<PathBuf, Error> {
        self.quarantine(aside, may, by).await
    }

    #[doc(hidden)]
    #[deprecated(note = "use `quarantined_dirs`")]
    pub fn asides(&self) -> Result<Vec<QuarantinedDir>, Error> {
        self.quarantined_dirs()
    }

    #[doc(hidden)]
    #[deprecated(note = "use `prune_quarantine`")]
    pub async fn prune_aside(&self, keep: RetentionPolicy, by: Instant) -> Result<PruneReport, Error> {
        self.prune_quarantine(keep, by).await
    }

    #[doc(hidden)]
    #[deprecated(note = "use `remove_quarantined`")]
    pub async fn remove_aside(&self, copy: &QuarantinedDir, by: Instant) -> Result<(), Error> {
        self.remove_quarantined(copy, by).await
    }

    #[doc(hidden)]
    #[deprecated(note = "use `space_shortage`")]
    pub fn short_of(&self, bytes: u64) -> Result<Option<String>, Error> {
        self.space_shortage(bytes)
    }

    #[doc(hidden)]
    #[deprecated(note = "use `disk_space`")]
    pub fn space(&self) -> Result<DiskSpace, Error> {
        self.disk_space()
    }

    #[doc(hidden)]
    #[deprecated(note = "use `run_hook`")]
    pub async fn call(&self, name: &'static str, words: &[String], by: Instant) -> Result<(), Error> {
        self.run_hook(name, words, by).await
    }

    #[doc(hidden)]
    #[deprecated(note = "use `run_hook_with_dsn`")]
    pub async fn call_with_dsn(
        &self,
        name: &'static str,
        words: &[String],
        by: Instant,
    ) -> Result<(), Error> {
        self.run_hook_with_dsn(name, words, by).await
    }

    #[doc(hidden)]
    #[deprecated(note = "use `refresh_hba`")]
    pub async fn admit_members(&self) -> Result<bool, Error> {
        self.refresh_hba().await
    }

    #[doc(hidden)]
    #[deprecated(note = "use `wait_for_hba_access`")]
    pub async fn await_admission(&self, source: &Upstream, by: Instant) {
        self.wait_for_hba_access(source, by).await
    }

    #[doc(hidden)]
    #[deprecated(note = "use `has_insufficient_limits`")]
    pub async fn is_outgrown(&self, by: Instant) -> Result<bool, Error> {
        self.has_insufficient_limits(by).await
    }

    #[doc(hidden)]
    #[deprecated(note = "use `probe_or_inspect`")]
    pub async fn look(
        &self,
        runner: &impl Runner,
        by: Instant,
    ) -> Result<Result<Box<ServerStatus>, DataDirState>, Error> {
        self.probe_or_inspect(runner, by).await
    }

    #[doc(hidden)]
    #[deprecated(note = "use `stop_wal_sources`")]
    pub async fn close_sources(&self, by: Instant) -> Result<(), Error> {
        self.stop_wal_sources(by).await
    }

    #[doc(hidden)]
    #[deprecated(note = "use `enable_archiving`")]
    pub async fn open_archive(&self, by: Instant) -> Result<(), Error> {
        self.enable_archiving(by).await
    }

    #[doc(hidden)]
    #[deprecated(note = "use `start_primary`")]
    pub async fn start_in_place(&self, runner: &impl Runner, by: Instant) -> Result<(), Error> {
        self.start_primary(runner, by).await
    }

    #[doc(hidden)]
    #[deprecated(note = "use `log_path`")]
    pub fn log(&self) -> PathBuf {
        self.log_path()
    }

    #[doc(hidden)]
    #[deprecated(note = "use `request_shutdown`")]
    pub fn interrupt(&self) -> Result<(), Error> {
        self.request_shutdown()
    }

    #[doc(hidden)]
    #[deprecated(note = "use `apply_primary_config`")]
    pub async fn lead(&self, by: Instant) -> Result<(), Error> {
        self.apply_primary_config(by).await
    }

    #[doc(hidden)]
    #[deprecated(note = "use `desired_config`")]
    pub fn wanted(&self) -> DesiredConfig {
        self.desired_config()
    }

    #[doc(hidden)]
    #[deprecated(note = "use `is_applied`")]
    pub fn has_taken(&self, wishes: &DesiredConfig) -> bool {
        self.is_applied(wishes)
    }

    #[doc(hidden)]
    #[deprecated(note = "use `has_stale_config`")]
    pub async fn goes_by_others(&self) -> bool {
        self.has_stale_config().await
    }

    #[doc(hidden)]
    #[deprecated(note = "use `validate_config`")]
    pub async fn fits(&self, by: Instant) -> Result<(), Error> {
        self.validate_config(by).await
    }

    #[doc(hidden)]
    #[deprecated(note = "use `validate_parameters`")]
    pub async fn try_parameters(&self, all: &DesiredConfig, by: Instant) -> Result<(), Error> {
        self.validate_parameters(all, by).await
    }

    #[doc(hidden)]
    #[deprecated(note = "use `kill_orphans`")]
    pub async fn end_leftovers(&self, by: Instant) -> Result<(), Error> {
        self.kill_orphans(by).await
    }

    #[doc(hidden)]
    #[deprecated(note = "use `ensure_primary_slots`")]
    pub async fn keep_slots(&self, members: &BTreeSet<String>, by: Instant) -> Result<(), Error> {
        self.ensure_primary_slots(members, by).await
    }

    #[doc(hidden)]
    #[deprecated(note = "use `members_with_slot`")]
    pub async fn with_slot(&self, members: BTreeSet<String>, by: Instant) -> Result<BTreeSet<String>, Error> {
        self.members_with_slot(members, by).await
    }

    #[doc(hidden)]
    #[deprecated(note = "use `sync_permanent_slots`")]
    pub async fn follow_slots(&self, source: &Upstream, by: Instant) -> Result<(), Error> {
        self.sync_permanent_slots(source, by).await
    }

    #[doc(hidden)]
    #[deprecated(note = "use `is_responsive`")]
    pub async fn answers(&self, by: Instant) -> bool {
        self.is_responsive(by).await
    }

    #[doc(hidden)]
    #[deprecated(note = "use `measure_loss`")]
    pub async fn loss(&self, fork: Position, end: Position, by: Instant) -> Result<Loss, Error> {
        self.measure_loss(fork, end, by).await
    }

    #[doc(hidden)]
    #[deprecated(note = "use `overridden_parameters`")]
    pub fn overridden(&self) -> Vec<String> {
        self.overridden_parameters()
    }

    #[doc(hidden)]
    #[deprecated(note = "use `postmaster_pid`")]
    pub fn postmaster(&self) -> Option<i32> {
        self.postmaster_pid()
    }

    #[doc(hidden)]
    #[deprecated(note = "use `write_epoch_marker`")]
    pub async fn mark_epoch(&self, epoch: u32, nonce: u64, by: Instant) -> Result<(), Error> {
        self.write_epoch_marker(epoch, nonce, by).await
    }

    #[doc(hidden)]
    #[deprecated(note = "use `maintain_sessions`")]
    pub async fn review_sessions(&self, by: Instant) {
        self.maintain_sessions(by).await
    }
}
