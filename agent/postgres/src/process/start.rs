//! Starting the server.

use super::failure::COLLECTED;
use super::titles::state;
use super::wait;
use crate::control::Control;
use crate::data::{LIFTED, SIGNAL, UNKEPT};
use crate::progress::{Work, pulse};
use crate::wal::begin_of;
use crate::{Error, Instant, Postgres, Runner, files};
use std::path::PathBuf;
use std::time::Duration;

/// A log of PostgreSQL's that is larger when it is started gives way to a new one.
const LOG_BYTES_MAX: u64 = 64 << 20;
/// A consistent standby whose replay has been idle this long is not going to accept connections by itself.
const IDLE: Duration = Duration::from_secs(1);
/// A standby that recovers, and for so long hasn't come to the next segment, may lack WAL that only a source has.
const DRY: Duration = Duration::from_secs(5);

impl Postgres {
    /// Starts in recovery without a source of WAL, and waits until it takes connections; or until it may never do so
    /// without a source. Streaming begins anew at the start of a segment: who is killed just then has the beginning of it
    /// on the new timeline and all of it on the old one, and reads the new one.
    ///
    /// # Errors
    /// If it doesn't come up by the deadline.
    pub async fn start_standby(&self, runner: &impl Runner, by: Instant) -> Result<(), Error> {
        self.refuse_local_wal(by).await?;
        if !files::is_there(&self.setup().data_dir.join(SIGNAL))? {
            files::write(self.setup().data_dir.join(UNKEPT), Vec::new()).await?;
        }
        (self.known().closed, self.known().leads) = (false, false);
        self.write_config().await?;
        self.setup().remove_placeholders()?;
        self.setup().remove_half_segments(by).await?;
        files::write(self.setup().data_dir.join(SIGNAL), Vec::new()).await?;
        files::remove(&self.setup().data_dir.join(LIFTED))?;
        self.start(runner, false, by).await
    }

    /// Starts writable, on the timeline it has, and waits until it takes connections. Nothing is archived until
    /// [`Postgres::enable_archiving`] is called, and where commits wait for standbys no client is let in until [`Postgres::set_sync_standbys`] is.
    ///
    /// # Errors
    /// If it doesn't come up by the deadline.
    pub async fn start_primary(&self, runner: &impl Runner, by: Instant) -> Result<(), Error> {
        (self.known().closed, self.known().leads) = (self.setup().synchronous, true);
        self.write_config().await?;
        files::remove(&self.setup().data_dir.join(LIFTED))?;
        files::remove(&self.setup().data_dir.join(SIGNAL))?;
        self.start(runner, true, by).await
    }

    async fn start(&self, runner: &impl Runner, primary: bool, by: Instant) -> Result<(), Error> {
        // Nothing of it runs, so whatever these files say is of the past. PostgreSQL would respect a number that another
        // process of this user has by now, as after a power cut.
        files::remove(&self.setup().data_dir.join("postmaster.pid"))?;
        files::remove(&self.setup().data_dir.join(COLLECTED))?;
        self.pool.clear();
        self.remove_socket_locks().await?;
        let log = self.log_path();
        if let Err(error) = files::rotate(&log, LOG_BYTES_MAX) {
            tracing::warn!(%error, "PostgreSQL's log goes on growing");
        }
        let control = self.setup().control(by).await?;
        let mut work = self.begin("start PostgreSQL");
        let mut argv = self.argv();
        if !primary {
            argv.extend(self.setup().raised(&control.least, by).await?);
        }
        runner.start(argv, log, primary).await.map_err(Error::runner("start PostgreSQL"))?;
        let mut title = (None, Instant::now());
        loop {
            if self.is_ready() {
                // Opens the persistent sessions before clients can take all slots.
                if let Err(error) = self.knock(self.brief_deadline(by)).await {
                    tracing::debug!(%error, "PostgreSQL has started, but SQL is unavailable");
                }
                self.keep_lines().await;
                return Ok(());
            }
            if !runner.any_left().await.map_err(Error::runner("look for PostgreSQL"))? {
                let why = self.notice_rejection().unwrap_or_else(|| self.last_words());
                return Err(Error::Unfit(format!("PostgreSQL ended at its start: {why}")));
            }
            let recovers = self.watch_start(&control, &mut work);
            work.check()?;
            if recovers != title.0 {
                title = (recovers, Instant::now());
            } else if !primary && recovers.is_some() && self.needs_source(title.1.elapsed(), by).await {
                return Ok(());
            }
            wait(by, "start PostgreSQL").await?;
        }
    }

    /// Whether a standby that has shown the same segment for this long has done all that it can without a source.
    async fn needs_source(&self, unchanged: Duration, by: Instant) -> bool {
        let idle = unchanged >= IDLE && self.startup().is_some_and(|(pid, _)| state(pid) == Some('S'));
        unchanged >= DRY || idle && self.observe(by).await.is_ok_and(|observed| observed.consistent)
    }

    /// How far recovery is, and whether anything moves. At its end the checkpointer works, and the startup process waits
    /// for it. One that waits for WAL does nothing, however often it looks.
    ///
    /// Says what the startup process shows that it does, if there is one.
    fn watch_start(&self, control: &Control, work: &mut Work) -> Option<String> {
        let postmaster = self.postmaster_pid()?;
        let Some((_, title)) = self.startup() else {
            work.feel(pulse(postmaster.unsigned_abs()));
            return None;
        };
        if let Some(lsn) =
            title.split_whitespace().next_back().and_then(|name| begin_of(name, control.segment))
        {
            work.tell(|progress| {
                progress.position = Some(lsn);
                progress.done_bytes = lsn.saturating_sub(control.redo.lsn);
            });
        }
        self.record_activity(work);
        Some(title)
    }

    /// Where PostgreSQL's output goes.
    pub fn log_path(&self) -> PathBuf {
        self.setup().run_dir.join("postgres.log")
    }
}
