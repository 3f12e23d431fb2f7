//! Starting the server.

use crate::datadir::control::ControlData;
use crate::datadir::timelines::TimelineHistory;
use crate::error::Error;
use crate::handle::Postgres;
use crate::lsn::segment_start_lsn;
use crate::names::{SOURCES_CONF, SPOOL_PENDING, STANDBY_SIGNAL, SUSPENDED_SIGNAL};
use crate::process::Postmaster;
use crate::process::log::CURRENT_LOGFILES;
use crate::process::postmaster::wait;
use crate::runner::Runner;
use crate::settings::Settings;
use crate::util::dirs::remove_all;
use crate::util::progress::{ProgressTracker, process_counters};
use crate::util::quoting::quoted;
use crate::util::{files, programs};
use crate::version::Feature;
use primacy_os::proc;
use std::time::Duration;
use tokio::time::Instant;

/// At a start, PostgreSQL's log is rotated if it has more bytes than this.
const LOG_BYTES_MAX: u64 = 64 << 20;
/// A consistent standby whose replay has been idle this long is not going to accept connections by itself.
const IDLE: Duration = Duration::from_secs(1);
/// A starting standby that stays on one segment this long may need WAL that only its upstream server has.
const SOURCE_NEEDED_AFTER: Duration = Duration::from_secs(5);

impl Postgres {
    /// Starts the server as a standby without a WAL source. It waits until the server accepts connections, or
    /// appears unable to do so without a source. That can happen because streaming resumes at the start of a
    /// segment: a standby killed at that moment has a partial segment on the new timeline and the complete
    /// one on the old timeline, and reads the partial one.
    ///
    /// # Errors
    /// If the server does not start by the deadline.
    pub async fn start_standby(&self, runner: &impl Runner, deadline: Instant) -> Result<(), Error> {
        self.start_standby_in(&TimelineHistory::new(), runner, deadline).await
    }

    /// Like [`Postgres::start_standby`], but a restored backup that lacks the WAL to become consistent fetches the files
    /// of `history` from the archive.
    ///
    /// # Errors
    /// If the server does not start by the deadline.
    pub async fn start_standby_in(
        &self,
        history: &TimelineHistory,
        runner: &impl Runner,
        deadline: Instant,
    ) -> Result<(), Error> {
        self.refuse_local_wal(deadline).await?;
        if !files::exists(&self.setup().data_dir.join(STANDBY_SIGNAL))? {
            files::write(self.setup().data_dir.join(SPOOL_PENDING), Vec::new()).await?;
        }
        self.hba.set_rejects_clients(false);
        self.hba.set_unfit(false);
        self.requested.set_primary(false);
        if let Err(error) = self.setup().keep_unlogged(deadline).await {
            tracing::error!(%error, "could not keep the unlogged tables; they will be empty");
        }
        self.write_config().await?;
        refuse_minimal_wal(&self.setup(), deadline).await?;
        open_archive_for_backup(&self.setup(), history, deadline).await?;
        self.setup().remove_diverged_histories(&self.setup().control(deadline).await?)?;
        self.setup().remove_placeholders()?;
        remove_conflict_slot(&self.setup(), deadline).await?;
        self.setup().remove_partial_segments(false, deadline).await?;
        files::write(self.setup().data_dir.join(STANDBY_SIGNAL), Vec::new()).await?;
        files::remove(&self.setup().data_dir.join(SUSPENDED_SIGNAL))?;
        self.start(runner, false, deadline).await
    }

    /// Starts the server as a primary on its current timeline, and waits until it accepts connections.
    /// Archiving stays suspended until [`Postgres::enable_archiving`]. In synchronous mode, clients are rejected
    /// until [`Postgres::set_sync_standbys`].
    ///
    /// # Errors
    /// If the server does not start by the deadline.
    pub async fn start_primary(&self, runner: &impl Runner, deadline: Instant) -> Result<(), Error> {
        self.hba.set_rejects_clients(self.setup().synchronous);
        self.requested.set_primary(true);
        self.setup().discard_unlogged().await?;
        self.write_config().await?;
        files::remove(&self.setup().data_dir.join(SUSPENDED_SIGNAL))?;
        files::remove(&self.setup().data_dir.join(STANDBY_SIGNAL))?;
        self.start(runner, true, deadline).await
    }

    async fn start(&self, runner: &impl Runner, primary: bool, deadline: Instant) -> Result<(), Error> {
        // No server is running, so these files are stale. PostgreSQL would refuse to start if another process
        // of this user had reused the process ID, as can happen after a reboot.
        files::remove(&self.setup().data_dir.join("postmaster.pid"))?;
        files::remove(&self.setup().data_dir.join(CURRENT_LOGFILES))?;
        self.setup().finish_unregistration();
        self.sql.pool.clear();
        self.sockets.remove_locks(&self.requested.for_role()).await?;
        let log = self.postmaster.log_path();
        if let Err(error) = files::rotate(&log, LOG_BYTES_MAX) {
            tracing::warn!(%error, "could not rotate PostgreSQL's log; it keeps growing");
        }
        let control = self.setup().control(deadline).await?;
        let mut tracker = self.track("start PostgreSQL");
        tracker.set_stall_timeout(self.setup().stall.max(*self.start_timeout.lock()));
        let mut argv = self.setup().argv();
        argv.push(self.setup().server_conf_option());
        if !primary {
            argv.extend(self.setup().raised_limits(&control.limits, deadline).await?);
        }
        let preload = self.preload(deadline).await;
        runner.start(argv, preload, log, primary).await.map_err(Error::runner("start PostgreSQL"))?;
        let mut title = (None, Instant::now());
        loop {
            if self.postmaster.is_ready() {
                // Open the agent's persistent sessions now, before clients can take all connection slots.
                if let Err(error) = self.sql.check_connection(self.sql.brief_deadline(deadline)).await {
                    tracing::debug!(%error, "PostgreSQL has started, but SQL is unavailable");
                }
                self.hba.save_accepted().await;
                return Ok(());
            }
            if !runner.any_left().await.map_err(Error::runner("check for PostgreSQL processes"))? {
                let why = self.hba.detect_rejection().unwrap_or_else(|| self.postmaster.startup_error());
                return Err(Error::Unfit(format!("PostgreSQL exited during startup: {why}")));
            }
            let recovers = self.postmaster.watch_start(&control, &mut tracker);
            tracker.check()?;
            if recovers != title.0 {
                title = (recovers, Instant::now());
            } else if !primary && recovers.is_some() && self.needs_source(title.1.elapsed(), deadline).await {
                return Ok(());
            }
            wait(deadline, "start PostgreSQL").await?;
        }
    }

    /// Whether a starting standby needs an upstream server to make progress. `unchanged` is how long the
    /// title of its startup process has shown the same segment.
    async fn needs_source(&self, unchanged: Duration, deadline: Instant) -> bool {
        let idle = unchanged >= IDLE
            && self.postmaster.startup().is_some_and(|(pid, _)| proc::state(pid) == Some('S'));
        unchanged >= SOURCE_NEEDED_AFTER
            || idle && self.observe(deadline).await.is_ok_and(|observed| observed.consistent)
    }
}

impl Postmaster {
    /// Records the progress of recovery in `tracker`, and returns the title of the startup process if there is
    /// one.
    ///
    /// The checkpointer's work at the end of recovery counts as progress. Polling for missing WAL does not.
    pub(crate) fn watch_start(&self, control: &ControlData, tracker: &mut ProgressTracker) -> Option<String> {
        let postmaster = self.pid()?;
        let Some((_, title)) = self.startup() else {
            tracker.record_sample(process_counters(postmaster.unsigned_abs()));
            return None;
        };
        if let Some(lsn) =
            title.split_whitespace().next_back().and_then(|name| segment_start_lsn(name, control.segment))
        {
            tracker.update(|progress| {
                progress.position = Some(lsn);
                progress.done_bytes = lsn.saturating_sub(control.redo.lsn);
            });
        }
        self.record_activity(tracker);
        Some(title)
    }
}

/// PostgreSQL cannot start as a standby after `pg_resetwal`, until it has run once without recovery. The agent leaves that
/// to an operator: the data may be inconsistent, and its WAL position would outrank intact copies in an election.
async fn refuse_minimal_wal(settings: &Settings, deadline: Instant) -> Result<(), Error> {
    if !settings.control(deadline).await?.is_minimal {
        return Ok(());
    }
    let dir = settings.data_dir.display();
    let postgres = programs::path(&settings.bin_dir, "postgres");
    Err(Error::Unfit(format!(
        "the WAL was reset with pg_resetwal, or written with wal_level = minimal. If another member has the data, let that one \
         lead, and run `primacy reinit --accept-loss` here. Otherwise stop the agent, run this as its user, and start it again: \
         rm -f '{dir}/{STANDBY_SIGNAL}' && '{}' --single -D '{dir}' template1 </dev/null",
        postgres.display()
    )))
}

/// Removes the slot that PostgreSQL 19 keeps on a primary for subscriptions with `retain_dead_tuples`. On a standby nothing
/// advances it, SQL cannot drop it, and `hot_standby_feedback` would make it block `VACUUM` on the new primary.
async fn remove_conflict_slot(settings: &Settings, deadline: Instant) -> Result<(), Error> {
    let slot = settings.data_dir.join("pg_replslot/pg_conflict_detection");
    if !settings.has(Feature::ConflictSlot) || !files::exists(&slot)? {
        return Ok(());
    }
    // PostgreSQL deletes a directory with this extension at its start.
    remove_all(slot.with_extension("tmp"), deadline).await?;
    files::rename(slot.clone(), slot.with_extension("tmp")).await
}

/// Makes the next start of a standby read the archive, if it is a backup that cannot become consistent by itself.
async fn open_archive_for_backup(
    settings: &Settings,
    history: &TimelineHistory,
    deadline: Instant,
) -> Result<(), Error> {
    if history.is_empty() || settings.restore_command.is_none() {
        return Ok(());
    }
    if settings.lacks_backup_wal() || settings.control(deadline).await?.in_backup {
        let path = settings.data_dir.join(SOURCES_CONF);
        let command = settings.restore(history, None, deadline).await?;
        let text =
            files::read(&path)?.unwrap_or_default() + &format!("restore_command = {}\n", quoted(&command));
        files::write(path, text.into_bytes()).await?;
    }
    Ok(())
}
