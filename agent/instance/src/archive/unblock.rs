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

/// With this many queued segments that other members have archived, and no other file to test `archive_command` with, the test uses a
/// `.partial` copy of one. Each such test leaves a needless file in the archive.
const DUPLICATES_MIN: usize = 16;

/// The most duplicates that one examination removes from the queue.
const DUPLICATES_MAX: usize = 64;

impl Archiver {
    pub(super) async fn watch_archiver(self) {
        let mut read = None::<Instant>;
        let mut examined = (String::new(), Instant::now());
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
        let archive = &survey.archive;
        let name = file.name.as_str();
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
        if lookup == Lookup::Unknown
            && self.duplicates(survey).first().is_some_and(|first| first.name == name)
        {
            return self.skip_duplicates(survey).await;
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

    /// The queued segments that other members have archived with `archive_mode = always`, oldest first.
    fn duplicates<'a>(&self, survey: &'a Survey) -> Vec<&'a WalFile> {
        let state = self.state();
        let queued =
            survey.inventory.files.iter().filter(|file| survey.archive.is_always() && survey.is_queued(file));
        queued.filter(|file| survey.is_archived_elsewhere(file, &state.persistent.ledger)).collect()
    }

    /// Removes the duplicates from the queue if `archive_command`, which has just worked, refuses them all. Each member may have its own
    /// archive, and the command then accepts them.
    async fn skip_duplicates(&self, survey: &Survey) -> Result<(), Error> {
        let mut duplicates = self.duplicates(survey);
        duplicates.truncate(DUPLICATES_MAX);
        for file in &duplicates {
            if self.push_queued(survey, file).await? || !self.is_unchanged(survey) {
                return Ok(());
            }
        }
        let count = duplicates.len();
        tracing::info!(
            count,
            "archive_command refuses segments that another member has archived; skipping them"
        );
        for file in duplicates {
            survey.archive.dequeue(&file.name).await?;
        }
        Ok(())
    }

    /// Distinguishes a refused file from an unavailable archive by archiving a later queued file.
    async fn later_file_succeeds(
        &self,
        survey: &Survey,
        failing: &WalFile,
        round: u32,
    ) -> Result<bool, Error> {
        if self.state().hold.is_some() {
            return Ok(false);
        }
        // If the ledger lists the failing segment, it is a duplicate, unless each member has its own archive.
        let ledger = self.state().persistent.ledger.clone();
        let is_listed = number(failing).is_some_and(|number| ledger.segments.contains(number));
        if survey.leads && is_listed && !survey.archive.is_always() {
            return Ok(true);
        }
        let duplicates = self.duplicates(survey);
        let is_new =
            |file: &&WalFile| file.name != failing.name && duplicates.iter().all(|it| it.name != file.name);
        let mut queued = survey
            .pending
            .iter()
            .filter(|file| survey.is_queued(file) && survey.is_admitted(file, &ledger))
            .filter(is_new);
        // Normally test with the next queued segment, which keeps the archive nearly in order. That one may
        // be a duplicate too, so use the newest file in some rounds, and with `archive_mode = always`.
        let prefers_newest = round % ROUNDS == 2 || survey.archive.is_always();
        let later =
            if prefers_newest { queued.next_back() } else { queued.find(|file| number(file).is_some()) };
        if let Some(later) = later
            && self.push_queued(survey, later).await?
        {
            return Ok(true);
        }
        if duplicates.len() < DUPLICATES_MIN || survey.archive.is_readable() {
            return Ok(false);
        }
        // Another standby may have used the name of the previous round.
        let file = duplicates[round as usize % duplicates.len()];
        let by = self.state().push_deadline();
        Ok(survey.archive.push_as_partial(&file.name, by).await.is_ok())
    }

    /// Archives a file in place of PostgreSQL's archiver, and returns whether `archive_command` has accepted it.
    async fn push_queued(&self, survey: &Survey, file: &WalFile) -> Result<bool, Error> {
        // Upload from the spool, because a rewind that begins meanwhile could change the original.
        if survey.spool_room() > 0 {
            survey.archive.spool(&file.name).await?;
        }
        let by = self.state().push_deadline();
        let archived = survey.archive.push(&file.name, by).await.is_ok();
        if self.is_unchanged(survey) {
            if archived {
                self.state().succeeded_at = Some(Instant::now());
                survey.archive.dequeue(&file.name).await?;
            }
            survey.archive.unspool(&file.name).await?;
        }
        Ok(archived)
    }

    fn is_unchanged(&self, survey: &Survey) -> bool {
        self.current().is_some_and(|now| now.data_dir_id == survey.data_dir_id && now.leads == survey.leads)
    }
}
