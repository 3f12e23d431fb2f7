//! Promoting a standby.

use super::titles::{Kind, field, state};
use super::{LINGERS, wait};
use crate::data::SIGNAL;
use crate::sources::Sources;
use crate::{Error, Instant, Postgres, files};
use rustix::process::Signal;
use std::convert::Infallible;
use std::fs;
use std::time::Duration;
use tokio::time::sleep;

/// The file that `pg_ctl promote` creates. The server removes it, also at each start.
const REQUEST: &str = "promote";

/// Without SQL, replay that sleeps this long is taken to wait for a query. A pause ends by itself within a second.
const BLOCKED: Duration = Duration::from_millis(1200);

/// So far above its own timeline may a promotion go: each one between costs a file, and a forged record may name
/// billions.
const SKIPPED_MAX: u32 = 10_000;

impl Postgres {
    /// Promotes onto just this timeline. Nothing is archived until [`Postgres::enable_archiving`] is called, and where commits wait for
    /// standbys clients have to go, and aren't let in again until [`Postgres::set_sync_standbys`] is.
    ///
    /// PostgreSQL takes the number above the highest of which it knows a history file; so the numbers in between get
    /// empty ones first. So do lower ones that were skipped before this copy was made: who comes back from an older timeline asks
    /// for each number in between, and can't follow without it.
    ///
    /// # Errors
    /// If it isn't writable by the deadline, or replays nothing more, or is on another timeline; then it may be writable all
    /// the same. If the timeline is out of reach; nothing was done then.
    pub async fn promote(&self, timeline: u32, by: Instant) -> Result<(), Error> {
        let (own, archives, paused) = match self.probe(self.brief_deadline(by)).await {
            Ok(standing) if !standing.in_recovery => return Err(not_a_standby()),
            Ok(standing) => (standing.position.timeline, standing.archives, standing.paused),
            Err(_) => match self.observe(self.step_deadline(by)).await? {
                observed if observed.consistent => (observed.position.timeline, true, false),
                _ => return Err(not_a_standby()),
            },
        };
        if timeline.saturating_sub(own) > SKIPPED_MAX {
            return Err(Error::Unfit(format!("timeline {timeline} is more than {SKIPPED_MAX} above {own}")));
        }
        // No file of an archive's may have a say in the number, and nothing of the new timeline goes there yet. Without an
        // archive there is nothing to close: PostgreSQL ends its walreceiver itself.
        let archive = archives || self.setup().restore_command.is_some();
        if archive && !self.setup().says(&Sources::Closed)? {
            self.stop_wal_sources(by).await?;
        }
        let lowest = own.saturating_sub(SKIPPED_MAX).max(2);
        let others = (lowest..timeline).filter(|other| *other != own);
        let names = others.map(|other| format!("{other:08X}.history")).collect();
        files::make_empty(self.setup().data_dir.join("pg_wal"), names).await?;
        if self.setup().synchronous {
            self.let_in(false).await?;
            self.reload()?;
        }
        fs::write(self.setup().data_dir.join(REQUEST), b"").map_err(Error::io("request the promotion"))?;
        self.signal(Signal::USR1)?;
        if paused {
            // The promotion ends the pause by itself, but a second later; it may have done so by now.
            let resume = "SELECT pg_wal_replay_resume()";
            self.execute("resume replay", resume, self.brief_deadline(by)).await.unwrap_or_default();
        }
        let reached = tokio::select! {
            biased;
            reached = self.end_of_recovery(by) => reached?,
            stalled = self.stalled("replay what is left of the WAL") => return Err(stalled),
            never = self.end_conflicts(by) => match never {},
        };
        if reached != timeline {
            return Err(Error::Unfit(format!("promoted to timeline {reached} instead of {timeline}")));
        }
        if self.setup().synchronous { self.end_clients(by).await } else { Ok(()) }
    }

    /// Waits until the server is writable, and returns its timeline.
    async fn end_of_recovery(&self, by: Instant) -> Result<u32, Error> {
        while self.postmaster_pid().is_some() {
            if !files::is_there(&self.setup().data_dir.join(SIGNAL))?
                && self.is_ready()
                && let Ok(Some(timeline)) = self.written_timeline(by).await
            {
                return Ok(timeline);
            }
            wait(by, "promote").await?;
        }
        Err(Error::Unfit(format!(
            "PostgreSQL exited during promotion: {}",
            self.last_failure().unwrap_or_default()
        )))
    }

    /// Terminates the sessions that replay waits for; without SQL, all client sessions.
    async fn end_conflicts(&self, by: Instant) -> Infallible {
        let mut waited = false;
        let mut read = (None, Instant::now());
        loop {
            sleep(LINGERS).await;
            let sleeping = self.startup().filter(|(pid, _)| state(*pid) == Some('S'));
            let bytes = sleeping.and_then(|(pid, _)| field(pid, "io", "rchar"));
            if bytes.is_none() || bytes != read.0 {
                read = (bytes, Instant::now());
            }
            match self.waits_for_readers(self.brief_deadline(by)).await {
                Ok(true) if waited => self.end_readers(self.brief_deadline(by)).await.unwrap_or_default(),
                Ok(waits) => waited = waits,
                Err(_) if read.1.elapsed() >= BLOCKED => {
                    self.children_of_kind(Kind::Client)
                        .for_each(|client| client.process.signal(Signal::TERM));
                }
                Err(_) => {}
            }
        }
    }
}

fn not_a_standby() -> Error {
    Error::Unfit("cannot promote: the server is not a consistent standby".to_owned())
}
