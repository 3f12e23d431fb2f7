//! Watches PostgreSQL's archiver, which retries a refused duplicate forever and archives nothing after it.

use super::archiver::{Archiver, lookup_deadline, query_deadline};
use super::survey::{Survey, number};
use primacy_postgres::archive::{Lookup, WalFile};
use primacy_postgres::{Error, Instant};
use std::time::Duration;

/// The interval at which `pg_stat_archiver` is read while files are queued.
const BUSY_INTERVAL: Duration = Duration::from_secs(2);

/// The interval at which `pg_stat_archiver` is read while the queue is empty.
const IDLE_INTERVAL: Duration = Duration::from_secs(30);

/// The interval at which the same failing file is examined again.
const RETRY: Duration = Duration::from_secs(10);

/// After this many examinations of the same failing file, it may be a duplicate even if `restore_command`
/// does not find it in the archive.
const ROUNDS: u32 = 6;

impl Archiver {
    pub(super) async fn watch_archiver(self) {
        let (mut read, mut examined) = (None::<Instant>, (String::new(), Instant::now()));
        let mut round = 0;
        loop {
            let survey = self.next_survey().await;
            let interval = if survey.inventory.files.iter().any(|file| survey.is_queued(file)) {
                BUSY_INTERVAL
            } else {
                IDLE_INTERVAL
            };
            if !self.accepts_sql() || read.is_some_and(|read| read.elapsed() < interval) {
                continue;
            }
            read = Some(Instant::now());
            let Ok(stats) = survey.archive.stats(query_deadline()).await else { continue };
            let before = self.state().stats.replace(stats.clone());
            if before.is_some_and(|before| before.archived < stats.archived) {
                self.state().succeeded_at = read;
            }
            let failing =
                stats.failing.and_then(|name| survey.file(&name)).filter(|file| survey.is_queued(file));
            let Some(file) = failing.filter(|file| file.name != examined.0 || examined.1.elapsed() >= RETRY)
            else {
                continue;
            };
            round = if file.name == examined.0 { round + 1 } else { 0 };
            if let Err(error) = self.unblock(&survey, file, round).await {
                tracing::warn!(%error, name = file.name, "could not remove a file from the archiver's queue");
            }
            survey.archive.wake(query_deadline()).await;
            examined = (file.name.clone(), Instant::now());
        }
    }

    /// Removes `file` from the queue of PostgreSQL's archiver if `archive_command` refuses it as a duplicate.
    /// Unless the archive has an identical copy, the agent keeps the file in the spool directory and retries
    /// it from there.
    async fn unblock(&self, survey: &Survey, file: &WalFile, round: u32) -> Result<(), Error> {
        let (archive, name) = (&survey.archive, file.name.as_str());
        let lookup = archive.look_up(name, lookup_deadline()).await;
        if self.blocks_archiver(survey, file, lookup) {
            if lookup == Lookup::Different {
                archive.rename_truncated(name, lookup_deadline()).await;
            }
            return Ok(());
        }
        let refused = match lookup {
            Lookup::Identical => true,
            // Only PostgreSQL's archiver can call an `archive_library`, so the file must stay in its queue.
            _ if !archive.has_command() => false,
            Lookup::Different => true,
            // Trust `Absent` only for the first rounds, because a broken `restore_command` reports every file
            // as absent.
            Lookup::Absent if round < ROUNDS => false,
            Lookup::Absent | Lookup::Unknown => self.later_file_succeeds(survey, file, round).await?,
        };
        let is_queued = |now: &Survey| {
            now.data_dir_id == survey.data_dir_id && now.file(name).is_some_and(|file| now.is_queued(file))
        };
        if !refused || !self.current().is_some_and(|now| is_queued(&now)) {
            return Ok(());
        }
        if lookup == Lookup::Identical {
            tracing::info!(name, "archive_command refused a file that is already archived; skipping it");
        } else {
            archive.spool(name).await?;
            tracing::warn!(
                name,
                "archive_command refuses this file; retrying it separately so that later WAL is archived"
            );
        }
        archive.dequeue(name).await
    }

    /// Distinguishes a refused file from an unavailable archive by archiving a later queued segment.
    async fn later_file_succeeds(
        &self,
        survey: &Survey,
        failing: &WalFile,
        round: u32,
    ) -> Result<bool, Error> {
        let by = {
            let state = self.state();
            if state.hold.is_some() {
                return Ok(false);
            }
            // If the ledger lists the failing segment, it is a duplicate: with `archive_mode = always`,
            // another member may have archived it first.
            if survey.leads
                && number(failing).is_some_and(|number| state.persistent.ledger.segments.contains(number))
            {
                return Ok(true);
            }
            state.push_deadline()
        };
        let queued = survey.pending.iter().filter(|file| survey.is_queued(file) && number(file).is_some());
        let mut queued = queued.filter(|file| file.name != failing.name);
        // Normally test with the next queued segment, which keeps the archive nearly in order. That one may
        // be a duplicate too, so use the newest segment in some rounds, and with `archive_mode = always`.
        let duplicates = round % ROUNDS == 2 || survey.archive.is_always();
        let Some(later) = (if duplicates { queued.next_back() } else { queued.next() }) else {
            return Ok(false);
        };
        // Upload from the spool, because a rewind that begins meanwhile could change the original.
        if survey.spool_room() > 0 {
            survey.archive.spool(&later.name).await?;
        }
        let archived = survey.archive.push(&later.name, by).await.is_ok();
        if self
            .current()
            .is_some_and(|now| now.data_dir_id == survey.data_dir_id && now.leads == survey.leads)
        {
            if archived {
                self.state().succeeded_at = Some(Instant::now());
                survey.archive.dequeue(&later.name).await?;
            }
            survey.archive.unspool(&later.name).await?;
        }
        Ok(archived)
    }
}
