//! Connects a standby leader to the upstream of its cluster, and explains why no WAL arrives from it.
//!
//! The upstream is outside the cluster's control and may be the wrong one, so no committed transaction is discarded for its sake.

use super::history_check::{
    CHECK_INTERVAL, CHECK_TIMEOUT, DIVERGED_INTERVAL, LocalHistory, SourceCheck, difference, parting_point,
};
use crate::context::Context;
use crate::convert::{data, failure, wal_position};
use crate::timing::probe_deadline;
use primacy_core::instance::{Data, Failure, Instance};
use primacy_core::policy::standby_cluster::Verdict;
use primacy_core::policy::supervision::ReplicationStall;
use primacy_core::{Position, Span, SystemId, Time};
use primacy_member::host::clock::{deadline, now};
use primacy_member::log::rate_limit::LogRateLimiter;
use primacy_member::settings::{Settings, StandbyCluster};
use primacy_member::status::Writer;
use primacy_postgres::{
    Error, Instant, Loss, Postgres, RestoreChoice, SlotChoice, SourceHistory, Upstream, WalSources,
};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use tokio::task::JoinHandle;

/// The time limit for one of several hosts, so that a host that hangs does not hide the others.
const HOST_TIMEOUT: Span = Span::secs(10);

/// How long a server may get no WAL from the archive before the cause is looked for.
const ARCHIVE_WAIT: Span = Span::secs(10);

/// The pause after the first failed rewind. It doubles, because each attempt restarts PostgreSQL.
const REWIND_INTERVAL: Span = Span::secs(15);

/// More diverged WAL than this is assumed to hold commits, and is not read at every check.
const EXAMINED_BYTES_MAX: u64 = 64 << 20;

const NOT_CONFIGURED: &str = "the dynamic configuration has no valid standby_cluster section";

/// The standby leader's connection to the upstream.
pub(super) struct Remote {
    ctx: Context,
    verdict: Rc<Writer<Option<Verdict>>>,
    problem: Writer<Option<String>>,
    /// The settings that PostgreSQL was last configured from.
    applied: RefCell<Option<Arc<Settings>>>,
    /// The server of those settings that was found to have this cluster's history. PostgreSQL compares only timeline numbers, which
    /// two sites can both have used, and would overwrite the local WAL with that of the other history.
    verified: RefCell<Option<Upstream>>,
    /// The end of the WAL of a server that has only the archive, and since when it has been there.
    replayed: Cell<Option<(Position, Time)>>,
    /// The last check of a server has found another history.
    diverged: Cell<bool>,
    archive: SourceCheck,
    /// Whether the newest timeline in the archive has left this cluster behind.
    branch: SourceCheck,
    /// Spares recovery from fetching a placeholder for each skipped timeline.
    bridge: SourceCheck,
    stall: RefCell<ReplicationStall>,
    /// Runs in the background, because an unreachable host must not delay probes.
    check: RefCell<Option<JoinHandle<Result<Finding, String>>>>,
    next_check: Cell<Time>,
    /// The history differs from the upstream's only by WAL without a commit.
    rewindable: Cell<bool>,
    /// The number of rewinds that were proposed since the upstream was last verified, and the earliest time for the next one.
    rewinds: Cell<(u32, Time)>,
    errors: LogRateLimiter,
}

/// How a standby leader can follow its upstream.
enum Finding {
    Stream(Upstream),
    Rewind,
    /// Not yet, because the upstream has no further WAL.
    Wait,
    /// Not at all, for this reason.
    Diverged(Verdict, String),
}

impl Remote {
    pub(super) fn new(ctx: Context, verdict: Rc<Writer<Option<Verdict>>>) -> Remote {
        let (applied, verified, stall, check, next_check, rewindable, rewinds, errors) = Default::default();
        let (replayed, diverged, archive, branch, bridge) = Default::default();
        Remote {
            problem: ctx.status.remote_problem.writer(),
            verdict,
            ctx,
            applied,
            verified,
            replayed,
            branch,
            bridge,
            diverged,
            archive,
            stall,
            check,
            next_check,
            rewindable,
            rewinds,
            errors,
        }
    }

    /// Whether a rewind would let this member follow the upstream, and would discard no commit.
    pub(crate) fn is_rewindable(&self) -> bool {
        self.rewindable.get()
    }

    /// Makes PostgreSQL replicate from the configured upstream. It reads a server or the archive only once that has been verified.
    pub(super) async fn connect(&self, by: Instant) -> Result<(), Failure> {
        let settings = self.ctx.settings();
        let cluster = configured(&settings)?;
        let previous = self.applied.take();
        if previous.as_deref().and_then(restore_command) != restore_command(&settings) {
            self.archive.reset();
        }
        if previous.and_then(|it| it.standby_cluster.clone()).is_none_or(|it| it.hosts != cluster.hosts) {
            tracing::info!("the upstream of the standby cluster is {}", cluster.describe());
            self.reset_server();
        }
        self.apply(settings, by).await
    }

    async fn apply(&self, settings: Arc<Settings>, by: Instant) -> Result<(), Failure> {
        let mut sources = wal_sources(&configured(&settings)?, self.verified.borrow().clone());
        let is_admitted = self.archive.admits_archive(self.is_verified()) && !self.diverged.get();
        sources.restore =
            RestoreChoice::Unfiltered(restore_command(&settings).filter(|_| is_admitted).unwrap_or_default());
        self.ctx.postgres.follow_sources(&sources, &Default::default(), by).await.map_err(failure)?;
        self.applied.replace(Some(settings));
        Ok(())
    }

    /// Records that PostgreSQL no longer replicates from the upstream.
    pub(super) fn reset(&self) {
        self.applied.take();
        self.archive.reset();
        self.bridge.reset();
        self.reset_server();
    }

    /// Completes the check of the archive, so that a promotion fetches the last WAL from it. Returns the command that reads it.
    pub(crate) async fn open_archive(&self, own: &Data) -> Option<String> {
        let settings = self.applied.borrow().clone()?;
        let command = restore_command(&settings)?;
        if !self.archive.has_passed() {
            self.archive.run(LocalHistory::new(&self.ctx, own).check_archive(&command)).await;
            if let Err(error) = self.apply(settings, probe_deadline()).await {
                tracing::warn!(%error, "could not enable restore_command");
            }
        }
        Some(command)
    }

    fn reset_server(&self) {
        self.verified.take();
        self.diverged.take();
        self.replayed.take();
        self.rewindable.set(false);
        self.stall.take();
        self.next_check.take();
        self.forget_problem();
    }

    fn forget_problem(&self) {
        self.check.take().inspect(JoinHandle::abort);
        self.errors.reset();
        self.problem.set(None);
    }

    /// Whether the next probe may be able to start streaming.
    pub(crate) fn is_verifying(&self) -> bool {
        !self.is_verified() && self.check.borrow().is_some() || self.archive.is_busy()
    }

    fn is_verified(&self) -> bool {
        self.verified.borrow().is_some()
    }

    /// Applies changed settings, verifies the upstream, and reports a stall. Without a `standby_cluster` section the sources stay as
    /// they are, so that the promotion can still fetch the last WAL.
    pub(super) async fn maintain(&self, instance: &Instance) {
        let settings = self.ctx.settings();
        let (Instance::Standby { data, ready, .. }, Some(cluster)) = (instance, &settings.standby_cluster)
        else {
            return;
        };
        let is_applied =
            self.applied.borrow().as_ref().is_some_and(|applied| Arc::ptr_eq(applied, &settings));
        let local = LocalHistory::new(&self.ctx, data);
        if !is_applied {
            return self.reconnect().await;
        }
        if let Some(command) = restore_command(&settings)
            && self.archive.poll(local.clone().check_and_bridge(command)).await
        {
            self.reconnect().await;
        }
        if let Some(how) = self.archive.verdict().and_then(difference).filter(|_| cluster.hosts.is_empty()) {
            self.verdict.set(self.archive.verdict());
            return self.report(diverged(&settings, "archive", &how, None));
        }
        self.bridge_placeholders(&local, &settings).await;
        self.stall.borrow_mut().observe(instance, now());
        if cluster.hosts.is_empty() && !ready {
            return self.watch_backup(data.position);
        }
        if cluster.hosts.is_empty() {
            return self.watch_archive(local, &settings).await;
        }
        if self.is_verified() && !self.stall.borrow().is_stalled() {
            return self.forget_problem();
        }
        let finished = self.check.borrow_mut().take_if(|check| check.is_finished());
        match if let Some(check) = finished { check.await.ok() } else { None } {
            Some(Ok(Finding::Rewind)) => {
                let attempts = self.rewinds.get().0;
                self.rewinds.set((attempts + 1, now() + Span(REWIND_INTERVAL.0 << attempts.min(12))));
                self.rewindable.set(true);
                return;
            }
            Some(Ok(Finding::Wait)) => {
                self.verdict.set(None);
                self.forget_problem();
            }
            Some(Ok(Finding::Diverged(verdict, problem))) => {
                self.verdict.set(Some(verdict));
                self.next_check.set(now() + DIVERGED_INTERVAL);
                self.verified.take();
                if !self.diverged.replace(true) {
                    self.reconnect().await;
                }
                self.report(problem);
            }
            Some(Ok(Finding::Stream(server))) => {
                self.verdict.set(None);
                self.verified.replace(Some(server));
                self.diverged.set(false);
                self.rewindable.set(false);
                self.rewinds.take();
                self.forget_problem();
                self.next_check.set(now() + ReplicationStall::RETRY_INTERVAL);
                self.reconnect().await;
            }
            Some(Err(problem)) => self.report(problem),
            None => {}
        }
        let is_due = !self.is_verified() || self.stall.borrow_mut().take_retry(now()).is_some();
        if is_due && self.check.borrow().is_none() && now() >= self.next_check.get() {
            let may_rewind = settings.core.rewind && *ready && now() >= self.rewinds.get().1;
            if may_rewind {
                self.rewinds.set((self.rewinds.get().0, now() + REWIND_INTERVAL));
            }
            let check = examine(local, settings.clone(), self.verified.borrow().clone(), may_rewind);
            self.check.replace(Some(tokio::spawn(check)));
            self.next_check.set(now() + CHECK_INTERVAL);
        }
    }

    /// Recovery asks for a second history file only if the archive has the first.
    async fn bridge_placeholders(&self, local: &LocalHistory, settings: &Settings) {
        if self.ctx.postgres.requested_history() > Some(local.data.position.epoch.next().0)
            && let Some(command) = restore_command(settings)
        {
            self.bridge.poll(local.clone().bridge_placeholders(command)).await;
        }
    }

    /// Reports a restored backup whose WAL has ended at `position` for a while, although the archive is its only source.
    fn watch_backup(&self, position: Position) {
        match self.replayed.get().filter(|(known, _)| *known == position) {
            Some((_, since)) if now().since(since) >= ARCHIVE_WAIT => self.report(format!(
                "the restored backup is not consistent yet, and standby_cluster.restore_command delivers no WAL after \
                 {position}; check that command and its messages in {}",
                self.ctx.postgres.log_path().display()
            )),
            Some(_) => {}
            None => {
                self.replayed.set(Some((position, now())));
                self.forget_problem();
            }
        }
    }

    /// Reports a later timeline in the archive that recovery cannot follow, once no WAL has arrived for a while.
    async fn watch_archive(&self, local: LocalHistory, settings: &Settings) {
        let position = local.data.position;
        let Some((_, since)) = self.replayed.get().filter(|(known, _)| *known == position) else {
            self.replayed.set(Some((position, now())));
            self.branch.reset();
            return self.forget_problem();
        };
        let Some(command) = restore_command(settings).filter(|_| now().since(since) >= ARCHIVE_WAIT) else {
            return;
        };
        self.branch.poll(async move { local.check_latest_timeline(&command).await }).await;
        match self.branch.verdict().and_then(difference) {
            Some(how) => self.report(format!(
                "this cluster may have diverged from the upstream: no WAL arrives, and the newest timeline in the archive \
                 branches off {how}, before this cluster's position. Unless a restore drill has archived that timeline, this \
                 cluster cannot continue; {}",
                remedy(settings)
            )),
            None => self.forget_problem(),
        }
    }

    async fn reconnect(&self) {
        if let Err(error) = self.connect(probe_deadline()).await {
            self.report(format!("could not configure replication from the upstream: {error}"));
        }
    }

    fn report(&self, problem: String) {
        if self.errors.is_due(now(), &problem).is_some() {
            tracing::error!("{problem}");
        }
        self.problem.set(Some(problem));
    }
}

/// The `standby_cluster` section.
pub(crate) fn configured(settings: &Settings) -> Result<StandbyCluster, Failure> {
    settings.standby_cluster.clone().ok_or_else(|| Failure::Other(NOT_CONFIGURED.into()))
}

/// Streaming once a server has been `verified`. That server is tried first, because libpq may never get past a
/// host that hangs.
fn wal_sources(cluster: &StandbyCluster, verified: Option<Upstream>) -> WalSources {
    let mut sources = WalSources {
        upstream: verified,
        slot: cluster.slot.clone().map_or(SlotChoice::None, SlotChoice::Named),
        ..WalSources::default()
    };
    if cluster.hosts.len() > 1 {
        let mut servers: Vec<_> = servers(cluster).collect();
        servers.sort_by_key(|server| Some(server) != sources.upstream.as_ref());
        let (hosts, ports): (Vec<_>, Vec<_>) =
            servers.into_iter().map(|it| (it.host, it.port.to_string())).unzip();
        let primary = ("target_session_attrs", "primary".to_owned());
        sources.connection = vec![("host", hosts.join(",")), ("port", ports.join(",")), primary];
    }
    sources
}

fn restore_command(settings: &Settings) -> Option<String> {
    let cluster = settings.standby_cluster.as_ref()?;
    cluster.restore_command.clone().or_else(|| settings.postgres.restore_command.clone())
}

/// Reports that this cluster differs from `upstream` as `how` says, by `loss` if that was measured.
fn diverged(settings: &Settings, upstream: &str, how: &str, loss: Option<Loss>) -> String {
    let loss = loss.map(|loss| format!(" ({loss})")).unwrap_or_default();
    format!(
        "this cluster has diverged from the upstream {upstream} {how}, and may have transactions that the upstream lacks{loss}; \
         copy out the rows that you need first; {}",
        remedy(settings)
    )
}

fn remedy(settings: &Settings) -> String {
    format!("to re-clone, run `primacy reinit --accept-loss` for {}", settings.name)
}

fn servers(cluster: &StandbyCluster) -> impl Iterator<Item = Upstream> {
    cluster.hosts.iter().map(|address| Upstream { host: address.host.clone(), port: address.port })
}

/// Finds the server that the cluster replicates from, and checks that it has the system identifier `expected`.
///
/// # Errors
/// Describes the problem and its remedy.
pub(crate) async fn find_server(
    postgres: &Postgres,
    cluster: &StandbyCluster,
    expected: Option<SystemId>,
) -> Result<(Upstream, SourceHistory), String> {
    let mut reasons = Vec::new();
    for (server, address) in servers(cluster).zip(&cluster.hosts) {
        let usable = match cluster.hosts.len() {
            1 => Ok(true),
            _ => postgres.is_source_primary(&server, deadline(HOST_TIMEOUT)).await,
        };
        let history = match usable {
            Ok(true) => postgres.source_history(&server, deadline(CHECK_TIMEOUT)).await,
            Ok(false) => Err(Error::Unfit("it is not a primary".to_owned())),
            Err(error) => Err(error),
        };
        match (history, expected) {
            (Ok(history), Some(expected)) if history.system_id != expected.0 => {
                return Err(format!(
                    "the upstream {address} belongs to another database system: its system identifier is {}, and this \
                     cluster's is {expected}; correct standby_cluster.host and port with `primacy edit-config`",
                    history.system_id
                ));
            }
            (Ok(history), _) => return Ok((server, history)),
            (Err(error), _) => reasons.push(format!("{address}: {error}")),
        }
    }
    Err(format!(
        "could not connect to the upstream of the standby cluster: {}; check standby_cluster.host and port, the \
         replication password, the upstream's pg_hba.conf, and that sslrootcert in postgresql.authentication has the upstream's CA",
        reasons.join("; ")
    ))
}

/// Checks that the upstream continues the `local` WAL. If streaming from the `stalled` server should work, it returns the best
/// explanation.
async fn examine(
    local: LocalHistory,
    settings: Arc<Settings>,
    stalled: Option<Upstream>,
    may_rewind: bool,
) -> Result<Finding, String> {
    let postgres = &local.postgres;
    let cluster = settings.standby_cluster.as_ref().ok_or(NOT_CONFIGURED)?;
    let (server, history) = find_server(postgres, cluster, Some(local.data.system)).await?;
    let upstream = cluster.describe();
    let remedy = remedy(&settings);
    let verdict = local.check_server(&server, &data(history.system_id, history.end, &history.forks)).await;
    let verdict = verdict.map_err(|error| {
        format!("could not compare this cluster's WAL with that of the upstream {upstream}: {error}")
    })?;
    if let Verdict::Rewindable(point) = verdict
        && may_rewind
        && is_lossless(postgres, &local.data, point).await
    {
        return Ok(Finding::Rewind);
    }
    if let Some(how) = difference(verdict) {
        let loss = match parting_point(verdict, &local.data) {
            Some(point) => measure(postgres, &local.data, point).await,
            None => None,
        };
        return Ok(Finding::Diverged(verdict, diverged(&settings, &upstream, &how, loss)));
    }
    if verdict == Verdict::Behind && stalled.is_none() {
        return Ok(Finding::Wait);
    }
    if stalled.as_ref() != Some(&server) {
        return Ok(Finding::Stream(server));
    }
    let lacks_wal = postgres.source_lacks_wal(&server, &history.forks, deadline(CHECK_TIMEOUT)).await;
    if cluster.restore_command.is_none() && lacks_wal.is_ok_and(|lacks| lacks) {
        return Err(format!(
            "the upstream {upstream} has removed WAL that this cluster needs; set standby_cluster.restore_command or, {remedy}"
        ));
    }
    let cause = postgres.last_failure().unwrap_or_else(|| format!("see {}", postgres.log_path().display()));
    postgres.retry_streaming();
    Err(format!("not streaming from the upstream {upstream}: {cause}"))
}

/// Whether the WAL of `own` after `point` is known to hold no commit and no prepared transaction.
pub(crate) async fn is_lossless(postgres: &Postgres, own: &Data, point: Position) -> bool {
    let loss = measure(postgres, own, point).await;
    loss.is_some_and(|loss| loss.transactions + loss.prepared == 0 && loss.missing.is_empty())
}

/// The transactions in the WAL of `own` after `point`, unless that is too long or unreadable.
async fn measure(postgres: &Postgres, own: &Data, point: Position) -> Option<Loss> {
    if own.position.lsn.0.saturating_sub(point.lsn.0) > EXAMINED_BYTES_MAX {
        return None;
    }
    postgres.measure_loss(wal_position(point), wal_position(own.position), deadline(CHECK_TIMEOUT)).await.ok()
}

/// Whether the standby leader `source` has removed the WAL that this member needs next.
///
/// # Errors
/// If the leader cannot be queried.
pub(super) async fn lacks_wal(postgres: Postgres, source: Upstream) -> Result<bool, Error> {
    let by = deadline(CHECK_TIMEOUT);
    postgres.source_lacks_wal(&source, &postgres.source_history(&source, by).await?.forks, by).await
}
