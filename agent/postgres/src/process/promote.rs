//! Promoting a standby.

use super::{LINGERS, wait};
use crate::progress::pulse;
use crate::sources::Sources;
use crate::{Error, Instant, Postgres, files};

/// So far above its own timeline may a promotion go: each one between costs a file, and a forged record may name
/// billions.
const SKIPPED_MAX: u32 = 10_000;

impl Postgres {
    /// Promotes onto just this timeline. Nothing is archived until [`Postgres::open_archive`] is called, and where commits wait for
    /// standbys clients have to go, and aren't let in again until [`Postgres::require`] is.
    ///
    /// PostgreSQL takes the number above the highest of which it knows a history file; so the numbers in between get
    /// empty ones first. So do lower ones that were skipped before this copy was made: who comes back from an older timeline asks
    /// for each number in between, and can't follow without it.
    ///
    /// # Errors
    /// If it isn't writable by the deadline, or replays nothing more, or is on another timeline; then it may be writable all
    /// the same. If the timeline is out of reach; nothing was done then.
    pub async fn promote(&self, timeline: u32, by: Instant) -> Result<(), Error> {
        let standing = self.probe(by).await?;
        let own = standing.position.timeline;
        if timeline.saturating_sub(own) > SKIPPED_MAX {
            return Err(Error::Unfit(format!("timeline {timeline} is more than {SKIPPED_MAX} above {own}")));
        }
        // No file of an archive's may have a say in the number, and nothing of the new timeline goes there yet. Without an
        // archive there is nothing to close: PostgreSQL ends its walreceiver itself.
        let archive = standing.archives || self.settings.restore_command.is_some();
        if archive && !self.settings.says(&Sources::Closed)? {
            self.close_sources(by).await?;
        }
        let lowest = own.saturating_sub(SKIPPED_MAX).max(2);
        let others = (lowest..timeline).filter(|other| *other != own);
        let names = others.map(|other| format!("{other:08X}.history")).collect();
        files::make_empty(self.settings.data_dir.join("pg_wal"), names).await?;
        let closed = if self.settings.synchronous { Some(self.close(by).await?) } else { None };
        self.execute("promote", "SELECT pg_promote(false)", by).await?;
        if standing.paused {
            // The promotion ends the pause by itself, but a second later; it may have done so by now.
            self.execute("resume replay", "SELECT pg_wal_replay_resume()", by).await.unwrap_or_default();
        }
        let (asked, mut work) = (Instant::now(), self.begin("replay what is left of the WAL"));
        let mut waits: Option<Instant> = None;
        loop {
            if let Some(reached) = self.written_timeline(by).await? {
                if reached != timeline {
                    let why = format!("promoted to timeline {reached} instead of {timeline}");
                    return Err(Error::Unfit(why));
                }
                return if let Some(closed) = closed { self.end_clients(&closed, by).await } else { Ok(()) };
            }
            // Whoever waits for a moment only needs no help.
            let long = asked.elapsed() >= LINGERS;
            waits =
                if long && self.waits_for_readers(by).await? { waits.or(Some(Instant::now())) } else { None };
            if waits.is_some_and(|since| since.elapsed() >= LINGERS) {
                self.end_readers(by).await?;
            }
            work.feel(self.startup().and_then(|(startup, _)| pulse(startup)));
            work.check()?;
            wait(by, "promote").await?;
        }
    }
}
