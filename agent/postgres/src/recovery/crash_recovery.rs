//! Crash recovery in single-user mode, which a rewind needs first.

use crate::datadir::control::ControlData;
use crate::error::Error;
use crate::handle::Postgres;
use crate::names::{STANDBY_SIGNAL, SUSPENDED_SIGNAL};
use crate::settings::{Settings, Upstream};
use crate::util::files;
use primacy_os::permissions;
use std::fs;
use std::path::Path;
use tokio::time::Instant;

impl Postgres {
    /// Runs the server once without recovery if its WAL was reset with `pg_resetwal`, after which it can start as a standby. No other
    /// copy of the data may exist, because the reset WAL position would outrank it in an election.
    ///
    /// # Errors
    /// If the server fails, or the control file cannot be read.
    pub async fn accept_reset_wal(&self, deadline: Instant) -> Result<(), Error> {
        if !self.setup().control(deadline).await?.is_minimal {
            return Ok(());
        }
        tracing::warn!(
            "the WAL of the only member was reset; starting it anyway. Check the data, and take a new base backup"
        );
        files::remove(&self.setup().data_dir.join(STANDBY_SIGNAL))?;
        self.write_config().await?;
        self.recover(deadline).await
    }

    /// Recovers to the end of the local WAL and shuts down cleanly.
    pub(crate) async fn recover(&self, deadline: Instant) -> Result<(), Error> {
        let settings = &self.setup();
        let dir = &self.setup().data_dir;
        let is_standby = settings.is_standby()?;
        permissions::restrict(dir);
        // An adopted data directory with Debian's layout has no configuration until the agent first starts it.
        if !files::exists(&dir.join("postgresql.conf"))? {
            self.write_config().await?;
        }
        if is_standby && self.end_before_recovery()?.is_none() {
            self.setup().record_received_end(deadline).await?;
        }
        // Remove the stale lock file. PostgreSQL would refuse to start if the process ID in it had been
        // reused.
        files::remove(&dir.join("postmaster.pid"))?;
        let _signal = SuspendedSignal::suspend(dir)?;
        // `wal_keep_size` keeps the final checkpoints from removing WAL. `lock_timeout` keeps the session
        // from waiting forever for a catalog that a prepared transaction has locked.
        let options = ["--single", "-c", "wal_keep_size=1000TB", "-c", "lock_timeout=1s"];
        // Disable archiving on a standby. Recovery appends its own records to the last segment, and the
        // shutdown would queue that file for archiving under the same name as the primary's segment.
        let no_archive = is_standby.then_some("--archive_mode=off");
        let single =
            settings.program("postgres").args(options).args(no_archive).arg("-D").arg(dir).arg("template1");
        let mut tracker = self.track("recover to the end of the WAL");
        let started = Instant::now();
        let ended = single.watch(&mut tracker, deadline, |_, _| false).await?;
        // The single-user session starts only after recovery. If the session fails, for example because
        // `template1` is missing, recovery has still succeeded if `pg_control` shows a clean shutdown.
        if ended.succeeded || settings.control(deadline).await?.clean_primary {
            tracing::info!(duration_ms = started.elapsed().as_millis(), "crash recovery finished");
            return Ok(());
        }
        Err(Error::Unrecovered(ended.into_error().to_string()))
    }
}

impl Settings {
    /// Whether [`Postgres::recover`] must precede a rewind to the source's `timeline`. In doubt, it must.
    ///
    /// Recovery repeats all replay since the last restartpoint and writes every changed page, only for `pg_rewind` to
    /// overwrite these pages. That is not necessary on a standby whose `pg_control` describes all of its WAL.
    pub(crate) async fn needs_recovery(
        &self,
        source: &Upstream,
        timeline: u32,
        control: &ControlData,
        deadline: Instant,
    ) -> bool {
        if control.clean_primary {
            return false;
        }
        // `pg_rewind` before version 16 takes the target's timeline from its last checkpoint.
        if !control.clean || control.in_backup || control.recovery_end.timeline != control.checkpoint.timeline
        {
            return true;
        }
        let replayed = self.has_replayed_diverged_wal(source, timeline, control, deadline).await;
        !replayed
            .inspect_err(|error| tracing::debug!(%error, "could not examine the replayed WAL"))
            .unwrap_or(false)
    }
}

impl Settings {
    /// Whether a cleanly stopped standby has replayed all its WAL, beyond the divergence point, and has written all pages
    /// that were changed before the checkpoint from which `pg_rewind` starts.
    async fn has_replayed_diverged_wal(
        &self,
        source: &Upstream,
        timeline: u32,
        control: &ControlData,
        deadline: Instant,
    ) -> Result<bool, Error> {
        let (_, _, fork) = self.compare_histories(source, timeline, control, deadline).await?;
        let end = self.wal_end_from(control.redo, control.segment, deadline).await?;
        if end != control.recovery_end || end.lsn <= fork {
            return Ok(false);
        }
        if control.checkpoint.lsn >= fork {
            return Ok(true);
        }
        // A standby makes no restartpoint for a checkpoint record that it replays while pages of dropped relations are
        // missing, and its shutdown then discards the changed pages.
        let (redo, is_complete) = self.last_redo(control.checkpoint, fork, control.segment, deadline).await?;
        Ok(is_complete && redo == Some(control.redo.lsn))
    }
}

/// Removes `standby.signal` until it is dropped, because single-user mode refuses to start with that file.
/// Without the file, the directory would look like a cleanly stopped primary or a manually promoted standby.
/// A marker therefore replaces it meanwhile, in case the agent dies before it can restore the file.
struct SuspendedSignal<'a>(&'a Path);

impl SuspendedSignal<'_> {
    fn suspend(data_dir: &Path) -> Result<SuspendedSignal<'_>, Error> {
        files::replace(&data_dir.join(SUSPENDED_SIGNAL), b"")?;
        files::remove(&data_dir.join(STANDBY_SIGNAL))?;
        Ok(SuspendedSignal(data_dir))
    }
}

impl Drop for SuspendedSignal<'_> {
    fn drop(&mut self) {
        let signal = self.0.join(STANDBY_SIGNAL);
        let back =
            fs::rename(self.0.join(SUSPENDED_SIGNAL), &signal).map_err(Error::io("restore standby.signal"));
        if let Err(error) = back.and_then(|()| files::sync_parent(&signal)) {
            tracing::warn!(%error, "could not restore standby.signal after recovery; the next start restores it");
        }
    }
}
