//! The work that shows whether the cluster can be recovered.

use super::{POLL_INTERVAL, REFRESH_INTERVAL, RETRY_DELAY, Worker, seconds};
use crate::backup::coverage::{self, Coverage, Expected};
use crate::backup::manifest::Unreadable;
use crate::backup::restore::Site;
use crate::backup::schedule;
use crate::store::jobs::{Claim, Queue, Record};
use crate::store::member_key::field;
use anyhow::Context as _;
use primacy_core::archive::Segments;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// The pause after a listing of the archive is at least this many times its duration, because the archive can have millions of files.
const LISTING_PAUSE_FACTOR: u32 = 20;

/// The time limit for one listing.
const LISTING_TIMEOUT: Duration = Duration::from_secs(3_600);

impl Worker<'_> {
    pub(super) async fn run_checks(&self) {
        tokio::join!(self.watch_coverage(), self.verify(), self.check_checksums());
    }

    /// On the primary, compares the repository with the archived WAL: at intervals, after each backup and after a promotion.
    async fn watch_coverage(&self) {
        let mut readable = None;
        loop {
            sleep(POLL_INTERVAL).await;
            let version =
                || (self.term(), self.state.borrow().taken.last().map(|backup| backup.label.clone()));
            let before = version();
            let (Some(timeline), Some(_)) = &before else {
                self.record_coverage(Coverage::default(), 0);
                continue;
            };
            let began = Instant::now();
            let found = seconds();
            let pause = match timeout(LISTING_TIMEOUT, self.assess(*timeline, &mut readable)).await {
                _ if version() != before => continue,
                Ok(Ok(Some(coverage))) => {
                    self.record_coverage(coverage, found);
                    REFRESH_INTERVAL
                }
                Ok(Err(error)) => {
                    if crate::telemetry::rate_limit::is_due("backup coverage") {
                        tracing::warn!(
                            error = format!("{error:#}"),
                            "could not check the backup repository for gaps"
                        );
                    }
                    self.state.borrow_mut().report.listing_error = Some(format!("{error:#}"));
                    RETRY_DELAY
                }
                Err(_) => {
                    self.state.borrow_mut().report.listing_error =
                        Some("it has not ended in time".to_owned());
                    RETRY_DELAY
                }
                Ok(Ok(None)) => RETRY_DELAY,
            };
            let until = Instant::now() + pause.max(LISTING_PAUSE_FACTOR * began.elapsed());
            while Instant::now() < until && version() == before {
                sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// `readable` is the label of the last backup whose manifest has been read.
    async fn assess(&self, timeline: u32, readable: &mut Option<String>) -> anyhow::Result<Option<Coverage>> {
        let Some(expected) = self.expected(timeline) else { return Ok(None) };
        let tool = self.tool();
        let stanza = tool.stanza().await?.context("the stanza is missing")?;
        let archive = tool.archive(&stanza).await?;
        let Some(mut coverage) = coverage::assess(&archive, &stanza.backups, &expected) else {
            return Ok(None);
        };
        let newest = stanza.backups.iter().rfind(|backup| backup.timeline <= timeline);
        if let Some(newest) = newest.filter(|it| Some(&it.label) != readable.as_ref()) {
            match tool.load_manifest(&newest.label).await {
                Ok(_) => *readable = Some(newest.label.clone()),
                Err(error) if error.is::<Unreadable>() => coverage.gap = Some(error.to_string()),
                Err(error) => return Err(error),
            }
        }
        Ok(Some(coverage))
    }

    /// `None` until this primary has examined its WAL files.
    fn expected(&self, timeline: u32) -> Option<Expected> {
        let own = self.agent.status.overview().archive.clone()?;
        let contents = self.agent.directory.get();
        let others = contents.members.values().filter_map(|key| key.get(field::ARCHIVE).known());
        let mut pending = Segments::default();
        for status in others.chain([own.clone()]) {
            status.held.ranges().for_each(|range| pending.insert(range));
        }
        (own.ledger.timeline.0 == timeline).then_some(Expected {
            timeline,
            ledger: own.ledger,
            pending,
            now: seconds(),
        })
    }

    /// `found` is when the repository was read.
    fn record_coverage(&self, coverage: Coverage, found: i64) {
        let mut state = self.state.borrow_mut();
        if coverage.gap != state.report.gap {
            state.gap_found = coverage.gap.as_ref().map(|_| found);
            if let Some(gap) = &coverage.gap {
                tracing::warn!(
                    gap,
                    "the newest commits cannot be recovered from the backups; taking a backup"
                );
            }
        }
        if let Some(evidence) = coverage.other_writer.as_ref().filter(|_| state.report.other_writer.is_none())
        {
            tracing::warn!(evidence, "another cluster writes to this cluster's stanza; see `primacy doctor`");
        }
        state.report.other_writer = coverage.other_writer;
        state.report.listing_error = None;
        state.report.gap = coverage.gap;
        state.report.recoverable = coverage.periods;
    }

    /// Waits until this member has claimed a job of `queue`. A standby is preferred, because such a job reads as much as a restore.
    async fn claim(&self, queue: Queue, scheduled: impl Fn(&Record) -> Option<i64>) -> Claim {
        loop {
            sleep(4 * POLL_INTERVAL).await;
            let (settings, contents) = (self.agent.settings.get(), self.agent.directory.get());
            let me = settings.name.as_str();
            let is_ready =
                |name: &str| contents.members.get(name).is_some_and(|member| member.state == "running");
            let has_standby = contents.members.keys().any(|name| name != me && is_ready(name));
            let is_suitable =
                is_ready(me) && contents.leader_name().is_some_and(|leader| leader != me || !has_standby);
            let due = |record: &Record| {
                let is_free = record
                    .claim
                    .as_ref()
                    .is_none_or(|it| it.member == me || !contents.members.contains_key(&it.member));
                scheduled(record).filter(|_| is_free)
            };
            let is_possible =
                is_suitable && settings.standby_cluster.is_none() && !self.state.borrow().taken.is_empty();
            if !is_possible || due(&self.record(queue)).is_none() {
                continue;
            }
            let claim = |record: &mut Record| {
                due(record).and_then(|scheduled| schedule::claim(record, me, 0, scheduled))
            };
            if let Ok(Some(claim)) = queue.update(&self.agent.client, claim).await {
                return claim;
            }
        }
    }

    /// Runs the scheduled verifications.
    async fn verify(&self) {
        loop {
            let due = |record: &Record| schedule::due_verification(&self.backup.borrow(), record, seconds());
            let claim = self.claim(Queue::Verifications, due).await;
            let (settings, contents) = (self.agent.settings.get(), self.agent.directory.get());
            let (progress, backup) = (|_: &str| {}, self.backup.borrow().clone());
            let result = async { Site::new(&settings, backup, &contents, &progress)?.verify().await }.await;
            self.finish(Queue::Verifications, &claim, result.with_context(|| format!("on {}", claim.member)))
                .await;
        }
    }

    /// Runs the scheduled checks of the checksums.
    async fn check_checksums(&self) {
        loop {
            let due = |record: &Record| {
                schedule::due_check(&self.backup.borrow(), &self.state.borrow().taken, record, seconds())
            };
            let claim = self.claim(Queue::Checks, due).await;
            let result = self.tool().verify_checksums().await;
            self.finish(Queue::Checks, &claim, result).await;
        }
    }
}
