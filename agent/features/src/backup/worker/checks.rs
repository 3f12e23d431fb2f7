//! The jobs that show whether the cluster can be recovered.

use super::context::Context;
use super::state::Event;
use super::{REFRESH_INTERVAL, RETRY_DELAY, seconds};
use crate::backup::catalog::BackupSet;
use crate::backup::coverage::{self, Coverage, Expected};
use crate::backup::jobs::{Queue, Record};
use crate::backup::manifest::Unreadable;
use crate::backup::restore::Site;
use crate::backup::schedule;
use anyhow::Context as _;
use primacy_core::archive::Segments;
use primacy_member::log::rate_limit;
use primacy_store::records::member_key::field;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// The pause after a listing of the archive is at least this many times its duration, because the archive can
/// have millions of files.
const LISTING_PAUSE_FACTOR: u32 = 20;

/// The time limit for one listing.
const LISTING_TIMEOUT: Duration = Duration::from_secs(3_600);

/// The state of the primary for which the archive is listed.
#[derive(PartialEq)]
pub(super) struct Listed {
    pub timeline: u32,
    /// The label of the newest backup.
    pub label: String,
}

/// What the archive must have; `None` until this primary has examined its WAL files.
pub(super) fn expected(context: &Context, timeline: u32) -> Option<Expected> {
    let own = context.agent.status.overview().archive.clone()?;
    if own.ledger.timeline.0 != timeline {
        return None;
    }
    let contents = context.agent.directory.get();
    let others = contents.members.values().filter_map(|key| key.get(field::ARCHIVE).known());
    let mut pending = Segments::default();
    for status in others.chain([own.clone()]) {
        for range in status.held.ranges() {
            pending.insert(range);
        }
    }
    Some(Expected { timeline, ledger: own.ledger, pending, now: seconds() })
}

/// Compares the repository with the `expected` WAL, and returns the pause before the next listing. `readable`
/// is the label of the last backup whose manifest has been read.
pub(super) async fn list(context: Context, expected: Expected, mut readable: Option<String>) -> Duration {
    let began = Instant::now();
    let assessed = timeout(LISTING_TIMEOUT, assess(&context, &expected, &mut readable)).await;
    let mut pause = RETRY_DELAY;
    match assessed.context("it has not ended in time").flatten() {
        Ok(Some(coverage)) => {
            context.send(Event::Listed { coverage, found: expected.now, readable });
            pause = REFRESH_INTERVAL;
        }
        Ok(None) => {}
        Err(error) => {
            let error = format!("{error:#}");
            if rate_limit::is_due("backup coverage") {
                tracing::warn!(error, "could not check the backup repository for gaps");
            }
            context.send(Event::ListingFailed(error));
        }
    }
    pause.max(LISTING_PAUSE_FACTOR * began.elapsed())
}

async fn assess(
    context: &Context,
    expected: &Expected,
    readable: &mut Option<String>,
) -> anyhow::Result<Option<Coverage>> {
    let tool = context.tool();
    let stanza = tool.stanza().await?.context("the stanza is missing")?;
    let archive = tool.archive(&stanza).await?;
    let Some(mut coverage) = coverage::assess(&archive, &stanza.backups, expected) else { return Ok(None) };
    let newest = stanza.backups.iter().rfind(|backup| backup.timeline <= expected.timeline);
    if let Some(newest) = newest.filter(|newest| Some(&newest.label) != readable.as_ref()) {
        match tool.load_manifest(&newest.label).await {
            Ok(_) => *readable = Some(newest.label.clone()),
            Err(error) if error.is::<Unreadable>() => coverage.gap = Some(error.to_string()),
            Err(error) => return Err(error),
        }
    }
    Ok(Some(coverage))
}

/// A scheduled job that reads as much as a restore.
#[derive(Clone, Copy)]
pub(super) enum Check {
    /// A verification: restores the newest backup, and runs `pg_amcheck` on it.
    Restore,
    /// Compares all files of the repository with their checksums.
    Checksums,
}

impl Check {
    fn queue(self) -> Queue {
        match self {
            Check::Restore => Queue::Verifications,
            Check::Checksums => Queue::Checks,
        }
    }

    /// Whether this member should claim the job now.
    pub(super) fn is_due(self, context: &Context, taken: &[BackupSet]) -> bool {
        let is_possible = context.settings.standby_cluster.is_none() && !taken.is_empty();
        is_possible
            && is_suitable(context)
            && self.scheduled(context, taken, &context.record(self.queue())).is_some()
    }

    /// The time for which the job was scheduled, if it is due and no other running member has claimed it.
    fn scheduled(self, context: &Context, taken: &[BackupSet], record: &Record) -> Option<i64> {
        if let Some(claim) = &record.claim
            && claim.member != context.settings.name.as_str()
            && context.agent.directory.get().members.contains_key(&claim.member)
        {
            return None;
        }
        match self {
            Check::Restore => schedule::due_verification(&context.backup, record, seconds()),
            Check::Checksums => schedule::due_check(&context.backup, taken, record, seconds()),
        }
    }

    /// Claims the job, runs it, and stores its result. It does nothing if another member was faster.
    pub(super) async fn run(self, context: Context, taken: Vec<BackupSet>) {
        let me = context.settings.name.as_str();
        let claim = |record: &mut Record| {
            let scheduled = self.scheduled(&context, &taken, record)?;
            schedule::claim(record, me, 0, scheduled)
        };
        let Ok(Some(claim)) = self.queue().update(&context.agent.client, claim).await else { return };
        let result = match self {
            Check::Restore => verify(&context).await.with_context(|| format!("on {me}")),
            Check::Checksums => context.tool().verify_checksums().await,
        };
        context.finish(self.queue(), &claim, result).await;
    }
}

/// Whether this member is a running standby, or a primary without one.
fn is_suitable(context: &Context) -> bool {
    let me = context.settings.name.as_str();
    let contents = context.agent.directory.get();
    let is_running = |name: &str| contents.members.get(name).is_some_and(|key| key.state == "running");
    let has_standby = contents.members.keys().any(|name| name != me && is_running(name));
    is_running(me) && contents.leader_name().is_some_and(|leader| leader != me || !has_standby)
}

async fn verify(context: &Context) -> anyhow::Result<String> {
    let contents = context.agent.directory.get();
    let ignore_progress = |_: &str| {};
    Site::new(&context.settings, context.backup.clone(), &contents, &ignore_progress)?.verify().await
}
