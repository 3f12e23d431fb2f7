//! Verifies that a server or an archive continues the local WAL, before PostgreSQL may read from it.
//!
//! PostgreSQL compares only timeline numbers and switch points. Two sites can have both in common, and it would then overwrite
//! the local WAL with that of the other history.

use crate::archive;
use crate::context::Context;
use crate::convert::{data, wal_position};
use crate::fencing::environment;
use primacy_core::instance::Data;
use primacy_core::policy::standby_cluster::{self, Contents, Verdict, common_end, divergence};
use primacy_core::{Epoch, Lsn, Position, Span, Time};
use primacy_member::host::clock::{deadline, now};
use primacy_member::log::rate_limit::LogRateLimiter;
use primacy_postgres::archive::Archive;
use primacy_postgres::{Error, LocalSegment, Postgres, Upstream};
use std::cell::{Cell, RefCell};
use std::sync::Arc;
use tokio::task::JoinHandle;

/// The time limit for one step of a check.
pub(super) const CHECK_TIMEOUT: Span = Span::secs(60);

/// The pause between two checks.
pub(super) const CHECK_INTERVAL: Span = Span::secs(2);

/// The pause after a check has found another history. Each check may transfer a segment.
pub(super) const DIVERGED_INTERVAL: Span = Span::secs(15);

/// The local WAL, which a source has to continue.
#[derive(Clone)]
pub(crate) struct LocalHistory {
    pub postgres: Postgres,
    pub data: Data,
    /// This cluster has written the last timeline.
    wrote: bool,
    /// Reads the archive, which may still have a segment that a server has removed.
    restore_command: Option<String>,
}

impl LocalHistory {
    /// Describes the data directory with the WAL of `data`.
    pub(crate) fn new(ctx: &Context, data: &Data) -> LocalHistory {
        let wrote = ctx.with_node(|node| standby_cluster::has_written(node.view(), data)).unwrap_or(true);
        // A backup has no WAL of its own that a source could lack.
        let wrote = wrote && !*ctx.status.is_fresh_backup.get();
        let settings = ctx.settings();
        let upstream = settings.standby_cluster.as_ref().and_then(|cluster| cluster.restore_command.clone());
        let restore_command = upstream.or_else(|| settings.postgres.restore_command.clone());
        LocalHistory { postgres: ctx.postgres.clone(), data: data.clone(), wrote, restore_command }
    }

    /// Compares this WAL with that of another member.
    ///
    /// # Errors
    /// If that member cannot be read, or belongs to another database system.
    pub(crate) async fn check_member(&self, member: &Upstream) -> Result<Verdict, Error> {
        let history = self.postgres.source_history(member, deadline(CHECK_TIMEOUT)).await?;
        if history.system_id != self.data.system.0 {
            return Err(Error::Unfit("the leader belongs to another database system".to_owned()));
        }
        self.check_server(member, &data(history.system_id, history.end, &history.forks)).await
    }

    /// Compares this WAL with that of `server`, which has the history `theirs`.
    ///
    /// # Errors
    /// If either WAL cannot be read.
    pub(crate) async fn check_server(&self, server: &Upstream, theirs: &Data) -> Result<Verdict, Error> {
        let own = with_ancestors(&self.data, theirs);
        let end = common_end(&own, theirs);
        let by = deadline(CHECK_TIMEOUT);
        let decide = |contents| standby_cluster::verdict(&own, theirs, self.wrote, contents);
        let markers = match self.postgres.epoch_marker(None, by).await.filter(|_| end.epoch > Epoch(1)) {
            Some(ours) => Some(ours).zip(self.postgres.epoch_marker(Some(server), by).await),
            None => None,
        };
        // The markers still differ after the WAL has been overwritten with that of the other history.
        let marked = markers.filter(|(ours, theirs)| ours.0 == theirs.0 && ours.0 <= end.epoch.0);
        if marked.is_some_and(|(ours, theirs)| ours != theirs) {
            return Ok(decide(Contents::Different));
        }
        if decide(Contents::Same) == Verdict::Behind {
            return Ok(Verdict::Behind);
        }
        if let Some(local) = self.segment_before(&own, end).await? {
            let other = match self.postgres.source_segment(server, wal_position(end), by).await? {
                Some(segment) => Some(segment),
                None => self.archived_continuation(theirs, end).await,
            };
            if let Some(other) = other {
                return Ok(decide(compare(&local, &other)));
            }
        }
        let is_marked = marked.is_some_and(|(ours, _)| ours.0 == end.epoch.0);
        Ok(decide(if is_marked { Contents::Same } else { Contents::Unknown }))
    }

    /// The archived segment before `end`, if a later timeline of `theirs` begins in it. Any other may be this cluster's own.
    async fn archived_continuation(&self, theirs: &Data, end: Position) -> Option<Vec<u8>> {
        let archive = self.archive(self.restore_command.as_ref()?).await.ok()?;
        let (_, name) =
            Some(segment_of(&archive, theirs, end)).filter(|(timeline, _)| *timeline > end.epoch)?;
        archive.read(&name, deadline(CHECK_TIMEOUT)).await.ok()?
    }

    /// Compares this WAL with the archive that `command` reads.
    ///
    /// # Errors
    /// If the local WAL or the configuration cannot be read.
    pub(crate) async fn check_archive(&self, command: &str) -> Result<Verdict, Error> {
        let archive = self.archive(command).await?;
        let by = deadline(CHECK_TIMEOUT);
        let own = &self.data;
        let endless = |epoch| Position { epoch, lsn: Lsn(u64::MAX) };
        let latest = archive::latest_history(&archive, own.position.epoch, by).await;
        let latest =
            latest.map(|(epoch, file)| data(own.system.0, wal_position(endless(epoch)), &file.forks));
        // Recovery ignores a later timeline that does not continue its WAL, such as that of a restore drill. But nothing else can
        // continue a timeline of this cluster.
        let is_relevant = |latest: &Data| {
            self.wrote
                || latest.position.epoch == own.position.epoch
                || divergence(&with_ancestors(own, latest), latest).is_none()
        };
        let unchanged = || Data { position: endless(own.position.epoch), ..own.clone() };
        let theirs = latest.filter(is_relevant).unwrap_or_else(unchanged);
        let own = with_ancestors(own, &theirs);
        if let Some(point) = divergence(&own, &theirs) {
            return Ok(Verdict::Diverged(point));
        }
        let end = common_end(&own, &theirs);
        let decide = |contents| standby_cluster::verdict(&own, &theirs, self.wrote, contents);
        let Some(local) = self.segment_before(&own, end).await? else { return Ok(decide(Contents::Unknown)) };
        let (timeline, name) = segment_of(&archive, &theirs, end);
        let is_complete = end.lsn.0.is_multiple_of(archive.segment_size());
        // As for recovery, any failure of the command means that the file is missing.
        Ok(match archive.read(&name, by).await.ok().flatten() {
            // A demotion has archived this file, and the other site may still replace it.
            Some(other) if self.wrote && timeline == end.epoch && !is_complete && local.equals(&other) => {
                Verdict::Behind
            }
            Some(other) => decide(compare(&local, &other)),
            None if !self.wrote && (is_complete || end.epoch == Epoch(1)) => Verdict::Continues,
            None => Verdict::Behind,
        })
    }

    /// Compares this WAL with the newest timeline in the archive that `command` reads. The result is never final.
    ///
    /// # Errors
    /// If the configuration cannot be read.
    pub(crate) async fn check_latest_timeline(&self, command: &str) -> Result<Verdict, Error> {
        let archive = self.archive(command).await?;
        let own = &self.data;
        let latest = archive::latest_history(&archive, own.position.epoch, deadline(CHECK_TIMEOUT)).await;
        let point = latest.filter(|(epoch, _)| *epoch > own.position.epoch).and_then(|(epoch, file)| {
            let theirs =
                data(own.system.0, wal_position(Position { epoch, lsn: Lsn(u64::MAX) }), &file.forks);
            divergence(&with_ancestors(own, &theirs), &theirs)
        });
        Ok(point.map_or(Verdict::Behind, Verdict::Diverged))
    }

    /// Lets recovery pass the timeline numbers that a promotion has skipped. The result is never final.
    ///
    /// # Errors
    /// If the archive that `command` reads is unavailable.
    pub(crate) async fn bridge_placeholders(self, command: String) -> Result<Verdict, Error> {
        let archive = self.archive(&command).await?;
        archive.bridge_placeholders(wal_position(self.data.position), deadline(CHECK_TIMEOUT)).await?;
        Ok(Verdict::Behind)
    }

    /// Compares this WAL with the archive that `command` reads, and bridges the placeholders before recovery may read it.
    ///
    /// # Errors
    /// As [`LocalHistory::check_archive`].
    pub(crate) async fn check_and_bridge(self, command: String) -> Result<Verdict, Error> {
        let verdict = self.check_archive(&command).await?;
        if verdict == Verdict::Continues {
            // After a failure, recovery fetches them itself.
            let _ = self.bridge_placeholders(command).await;
        }
        Ok(verdict)
    }

    async fn archive(&self, command: &str) -> Result<Archive, Error> {
        Ok(self.postgres.archive(environment(), deadline(CHECK_TIMEOUT)).await?.read_with(command))
    }

    async fn segment_before(&self, own: &Data, end: Position) -> Result<Option<LocalSegment>, Error> {
        let timelines = own.forks.range(end.epoch..).map(|(timeline, _)| timeline.0).collect();
        self.postgres.local_segment(end.lsn.0, timelines, deadline(CHECK_TIMEOUT)).await
    }
}

/// Whether this member, with the WAL `own`, has to compare that with its leader's.
pub(crate) fn must_verify(ctx: &Context, own: &Data) -> bool {
    let me = &ctx.settings().name;
    ctx.with_node(|node| standby_cluster::must_verify(node.view(), me, node.persistent_state().copy, own))
        .unwrap_or(false)
}

fn compare(local: &LocalSegment, other: &[u8]) -> Contents {
    if local.is_continued_by(other) { Contents::Same } else { Contents::Different }
}

/// The timeline and name of the file from which recovery along `history` reads the byte before `end`.
fn segment_of(archive: &Archive, history: &Data, end: Position) -> (Epoch, String) {
    let size = archive.segment_size();
    let last = end.lsn.0.saturating_sub(1);
    let owner = history.forks.iter().rfind(|(_, fork)| fork.lsn.0 / size <= last / size);
    let timeline = owner.map_or(end.epoch, |(timeline, _)| *timeline);
    (timeline, archive.segment_name(timeline.0, last / size))
}

/// `own`, with the earlier timelines of `source` if it has no history file. Backup tools leave that file out.
fn with_ancestors(own: &Data, source: &Data) -> Data {
    let Position { epoch, lsn } = own.position;
    if own.forks.len() > 1 || source.forks.get(&epoch).is_none_or(|fork| fork.lsn > lsn) {
        return own.clone();
    }
    let forks = source.forks.range(..=epoch).map(|(timeline, fork)| (*timeline, *fork));
    Data { forks: Arc::new(forks.collect()), ..own.clone() }
}

/// The position after which a source lacks the WAL `own`, if `verdict` names one.
pub(crate) fn parting_point(verdict: Verdict, own: &Data) -> Option<Position> {
    match verdict {
        Verdict::Rewindable(point) | Verdict::Diverged(point) => Some(point),
        Verdict::Reused(timeline) => own.forks.get(&timeline).copied(),
        _ => None,
    }
}

/// How the local WAL differs from that of a source, as the end of a sentence; `None` if it does not.
pub(crate) fn difference(verdict: Verdict) -> Option<String> {
    match verdict {
        Verdict::Rewindable(point) | Verdict::Diverged(point) => Some(format!("at {point}")),
        Verdict::Reused(timeline) => Some(format!("on timeline {timeline}, whose number both have used")),
        Verdict::Unverified => {
            Some("or cannot be compared with it, because it has removed the last common WAL".into())
        }
        _ => None,
    }
}

/// Repeats a check in the background until the source has passed it. A source may answer slowly, and probes must not wait.
#[derive(Default)]
pub(super) struct SourceCheck {
    task: RefCell<Option<JoinHandle<Result<Verdict, Error>>>>,
    verdict: Cell<Option<Verdict>>,
    next: Cell<Time>,
    errors: LogRateLimiter,
}

impl SourceCheck {
    /// The last result; `None` if there is none.
    pub(super) fn verdict(&self) -> Option<Verdict> {
        self.verdict.get()
    }

    pub(super) fn has_passed(&self) -> bool {
        self.verdict() == Some(Verdict::Continues)
    }

    pub(super) fn has_failed(&self) -> bool {
        self.verdict().is_some_and(Verdict::needs_repair)
    }

    /// Whether the first result is awaited.
    pub(super) fn is_running(&self) -> bool {
        self.verdict().is_none() && self.task.borrow().is_some()
    }

    /// Whether any result is awaited.
    pub(super) fn is_busy(&self) -> bool {
        self.task.borrow().is_some()
    }

    pub(super) fn reset(&self) {
        self.task.take().inspect(JoinHandle::abort);
        self.verdict.take();
        self.next.take();
    }

    /// Collects a result, or starts `check` if that is due. Returns whether the verdict has changed.
    pub(super) async fn poll(
        &self,
        check: impl Future<Output = Result<Verdict, Error>> + Send + 'static,
    ) -> bool {
        let finished = self.task.borrow_mut().take_if(|task| task.is_finished());
        let Some(task) = finished else {
            if !self.has_passed() && now() >= self.next.get() {
                self.task.borrow_mut().get_or_insert_with(|| tokio::spawn(check));
            }
            return false;
        };
        let before = self.verdict();
        match task.await {
            Ok(Ok(verdict)) => self.verdict.set(Some(verdict)),
            Ok(Err(error)) if self.errors.is_due(now(), &error.to_string()).is_some() => {
                tracing::warn!(%error, "could not compare the local WAL with that of its source; retrying");
            }
            Ok(Err(_)) | Err(_) => {}
        }
        self.next.set(now() + if self.has_failed() { DIVERGED_INTERVAL } else { CHECK_INTERVAL });
        before != self.verdict()
    }

    /// Runs `check` now, in place of one in the background.
    pub(super) async fn run(&self, check: impl Future<Output = Result<Verdict, Error>>) {
        self.reset();
        self.verdict.set(check.await.ok());
    }

    /// Like [`poll`](Self::poll), for the archive that `command` reads. Without a command, nothing is checked.
    pub(crate) async fn poll_archive(&self, local: LocalHistory, command: Option<String>) -> bool {
        let Some(command) = command else { return false };
        self.poll(async move { local.check_archive(&command).await }).await
    }

    /// For the check of an archive: whether PostgreSQL may read it. A verified server is enough while the archive has nothing to
    /// compare, and that is then not checked again.
    pub(crate) fn admits_archive(&self, has_verified_server: bool) -> bool {
        if has_verified_server && self.verdict() == Some(Verdict::Behind) {
            self.verdict.set(Some(Verdict::Continues));
        }
        self.has_passed()
    }
}
