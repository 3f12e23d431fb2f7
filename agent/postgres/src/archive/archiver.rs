//! Archiving on a running server: the replication slot that retains unarchived WAL, and the archiver process.

use crate::archive::config::{Archive, blocking};
use crate::archive::spool::copy_durably;
use crate::error::Error;
use crate::handle::Postgres;
use crate::lsn::{format_lsn, parse_lsn};
use crate::names::ARCHIVE_SLOT;
use crate::server::config::sources::Sources;
use crate::util::files;
use primacy_os::permissions;
use primacy_os::proc;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::Instant;

/// The interval between checks for a status file.
const POLL: Duration = Duration::from_millis(50);

const STATS: &str = "\
SELECT current_setting('archive_mode') <> 'off', archived_count, failed_count,
       CASE WHEN last_failed_time > coalesce(last_archived_time, '-infinity') THEN last_failed_wal END
  FROM pg_stat_archiver";

/// An extract of `pg_stat_archiver`.
#[derive(Clone, Debug, Default)]
pub struct ArchiverStats {
    /// The server was started with archiving enabled.
    pub enabled: bool,
    /// Successful attempts.
    pub archived: u64,
    /// Failed attempts.
    pub failed: u64,
    /// The file of the latest attempt, if that failed.
    pub failing: Option<String>,
}

impl Postgres {
    /// Enables WAL archiving as the user has configured it. After a start or a promotion, archiving is suspended and all WAL is
    /// kept. Call this once the timeline is recorded as part of the cluster's history.
    ///
    /// # Errors
    /// If the server is not a primary; nothing is changed then. If the reload is not confirmed by the deadline; it may still
    /// take effect.
    pub async fn enable_archiving(&self, deadline: Instant) -> Result<(), Error> {
        if self.written_timeline(deadline).await?.is_none() {
            return Err(Error::Unfit("cannot enable archiving: the server is a standby".to_owned()));
        }
        self.setup().write_sources(&Sources::Archiving).await?;
        self.postmaster.reload_and_wait(deadline).await
    }
}

impl Archive {
    /// Reads the statistics of PostgreSQL's archiver.
    ///
    /// # Errors
    /// If the query fails.
    pub async fn stats(&self, deadline: Instant) -> Result<ArchiverStats, Error> {
        let row = self.postgres.sql.row("read pg_stat_archiver", STATS, deadline).await?;
        let text = |column: usize| row.get(column).map(str::to_owned);
        let count = |column| text(column).and_then(|count| count.parse().ok()).unwrap_or(0);
        let enabled = text(0).as_deref() == Some("t");
        Ok(ArchiverStats { enabled, archived: count(1), failed: count(2), failing: text(3) })
    }

    /// Creates the archive's replication slot if needed, and advances it to segment number `from`.
    ///
    /// Returns the number of the first segment that is safely retained. It can be higher than `from`, because
    /// a slot cannot move back, and because WAL more than half of `max_slot_wal_keep_size` before segment
    /// `current` does not count as safe.
    ///
    /// # Errors
    /// If a statement fails, as when all slots are in use.
    pub async fn retain(&self, from: u64, current: u64, deadline: Instant) -> Result<u64, Error> {
        const WHAT: &str = "retain WAL for the archive";
        let slot = format!("FROM pg_replication_slots WHERE slot_name = '{ARCHIVE_SLOT}'");
        let replayed = "CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() END";
        let target = format!("least('{}'::pg_lsn, {replayed})", format_lsn(from * self.segment));
        let script = format!(
            "SELECT pg_drop_replication_slot(slot_name) {slot} AND (restart_lsn IS NULL OR wal_status = 'lost');
             SELECT pg_create_physical_replication_slot('{ARCHIVE_SLOT}', true) WHERE NOT EXISTS (SELECT {slot});
             SELECT pg_replication_slot_advance(slot_name, {target}) {slot} AND restart_lsn < {target}"
        );
        self.postgres.sql.execute(WHAT, &script, deadline).await?;
        let query =
            format!("SELECT restart_lsn, pg_size_bytes(current_setting('max_slot_wal_keep_size')) {slot}");
        let mut row = self.postgres.sql.row(WHAT, &query, deadline).await?.into_iter();
        let restart = row.next().flatten().and_then(|lsn| parse_lsn(&lsn));
        let restart = restart.ok_or_else(|| Error::Unfit(format!("slot {ARCHIVE_SLOT} was invalidated")))?;
        let limit = row.next().flatten().and_then(|bytes| bytes.parse().ok()).unwrap_or(u64::MAX);
        Ok((restart / self.segment).max(current.saturating_sub(limit / 2 / self.segment)))
    }

    /// Drops the archive's replication slot, if it exists.
    ///
    /// # Errors
    /// If the statement fails.
    pub async fn release(&self, deadline: Instant) -> Result<(), Error> {
        let path = self.postgres.setup().data_dir.join("pg_replslot").join(ARCHIVE_SLOT);
        if blocking(move || files::exists(&path)).await? {
            self.postgres
                .sql
                .execute(
                    "drop a slot",
                    &format!("SELECT pg_drop_replication_slot('{ARCHIVE_SLOT}')"),
                    deadline,
                )
                .await?;
        }
        Ok(())
    }

    /// Makes PostgreSQL's archiver check its queue now instead of within a minute.
    pub async fn wake(&self, deadline: Instant) {
        let query = "SELECT max(pid) FROM pg_stat_activity WHERE backend_type = 'archiver'";
        let row = self.postgres.sql.row("find the archiver", query, deadline).await.unwrap_or_default();
        let Some(pid) = row.into_iter().flatten().find_map(|pid| Pid::from_raw(pid.parse().ok()?)) else {
            return;
        };
        // The process ID may have been reused, so open a pidfd first and then check the process title.
        let Ok(handle) = pidfd_open(pid, PidfdFlags::empty()) else { return };
        if proc::title(pid.as_raw_pid().unsigned_abs()).starts_with("postgres: ") {
            pidfd_send_signal(&handle, Signal::USR1).unwrap_or_default();
        }
    }

    /// Queues a file for PostgreSQL's archiver and waits for it. After a timeout the file stays queued.
    pub(crate) async fn push_through_server(
        &self,
        staged: PathBuf,
        name: &str,
        deadline: Instant,
    ) -> Result<(), Error> {
        let path = self.postgres.setup().wal_dir().join(name);
        let ready = self.marker(name, "ready");
        let done = self.marker(name, "done");
        let queued = ready.clone();
        blocking(move || {
            files::remove(&done)?;
            if !files::exists(&path)? {
                copy_durably(&staged, &path, &|| false)?;
                permissions::apply(&path).map_err(Error::io("set the mode of a WAL file"))?;
            }
            files::replace(&ready, b"")
        })
        .await?;
        self.wake(deadline).await;
        while Instant::now() < deadline {
            let queued = queued.clone();
            if !blocking(move || files::exists(&queued)).await? {
                let done = self.marker(name, "done");
                let archived = blocking(move || files::exists(&done)).await?;
                return if archived {
                    Ok(())
                } else {
                    Err(Error::Unfit("the file was removed from pg_wal".to_owned()))
                };
            }
            tokio::time::sleep(POLL).await;
        }
        Err(Error::TimedOut("archive_library"))
    }
}
