//! Connects a standby leader to the upstream of its cluster, and explains why no WAL arrives from it.
//!
//! The upstream is outside the cluster's control and may be the wrong one, so no committed transaction is discarded for its sake.

use crate::config::{Settings, StandbyCluster};
use crate::host::clock::{deadline, now};
use crate::instance::context::Context;
use crate::instance::convert::{data, failure, wal_position};
use crate::instance::timing::probe_deadline;
use crate::telemetry::rate_limit::LogRateLimiter;
use primacy_core::instance::{Data, Failure, Instance};
use primacy_core::policy::standby_cluster::divergence;
use primacy_core::policy::supervision::ReplicationStall;
use primacy_core::{Position, Span, SystemId, Time};
use primacy_postgres::{
    Error, Instant, Postgres, RestoreChoice, SlotChoice, SourceHistory, Upstream, WalSources,
};
use std::cell::{Cell, RefCell};
use std::sync::Arc;
use tokio::task::JoinHandle;

/// The time limit for examining the upstream.
const CHECK_TIMEOUT: Span = Span::secs(60);

/// The time limit for one of several hosts, so that a host that hangs does not hide the others.
const HOST_TIMEOUT: Span = Span::secs(10);

/// How long an inconsistent backup may get no WAL from the archive before that is reported.
const BACKUP_WAIT: Span = Span::secs(10);

/// The pause between two attempts to verify the upstream.
const CHECK_INTERVAL: Span = Span::secs(2);

/// The pause after the first failed rewind. It doubles, because each attempt restarts PostgreSQL.
const REWIND_INTERVAL: Span = Span::secs(15);

/// More diverged WAL than this is assumed to hold commits, and is not read at every check.
const EXAMINED_BYTES_MAX: u64 = 64 << 20;

const NOT_CONFIGURED: &str = "the dynamic configuration has no valid standby_cluster section";

/// The standby leader's connection to the upstream.
pub(super) struct Remote {
    ctx: Context,
    /// The settings that PostgreSQL was last configured from.
    applied: RefCell<Option<Arc<Settings>>>,
    /// The server of those settings that was found to have this cluster's history. PostgreSQL compares only timeline numbers, which
    /// two sites can both have used, and would overwrite the local WAL with that of the other history.
    verified: RefCell<Option<Upstream>>,
    /// The end of the WAL of an inconsistent server, and since when it has been there.
    inconsistent: Cell<Option<(Position, Time)>>,
    stall: RefCell<ReplicationStall>,
    /// Runs in the background, because an unreachable host must not delay probes.
    check: RefCell<Option<JoinHandle<Result<Verdict, String>>>>,
    next_check: Cell<Time>,
    /// The history differs from the upstream's only by WAL without a commit.
    rewindable: Cell<bool>,
    /// The number of rewinds that were proposed since the upstream was last verified, and the earliest time for the next one.
    rewinds: Cell<(u32, Time)>,
    errors: LogRateLimiter,
}

/// How a standby leader can follow its upstream.
enum Verdict {
    Stream(Upstream),
    Rewind,
}

impl Remote {
    pub fn new(ctx: Context) -> Remote {
        let (applied, verified, stall, check, next_check, rewindable, rewinds, errors) = Default::default();
        let inconsistent = Cell::default();
        Remote { ctx, applied, verified, inconsistent, stall, check, next_check, rewindable, rewinds, errors }
    }

    /// Whether a rewind would let this member follow the upstream, and would discard no commit.
    pub fn is_rewindable(&self) -> bool {
        self.rewindable.get()
    }

    /// Makes PostgreSQL replicate from the configured upstream. Streaming begins once that has been verified.
    pub async fn connect(&self, by: Instant) -> Result<(), Failure> {
        let settings = self.ctx.settings();
        let cluster = configured(&settings)?;
        let previous = self.applied.take().and_then(|previous| previous.standby_cluster.clone());
        if previous.is_none_or(|previous| previous.hosts != cluster.hosts) {
            tracing::info!("the upstream of the standby cluster is {}", cluster.describe());
            self.reset();
        }
        let sources = wal_sources(&cluster, &settings, self.verified.borrow().clone());
        self.ctx.postgres.follow_sources(&sources, &Default::default(), by).await.map_err(failure)?;
        self.applied.replace(Some(settings));
        Ok(())
    }

    /// Records that PostgreSQL no longer replicates from the upstream.
    pub fn reset(&self) {
        self.applied.take();
        self.verified.take();
        self.inconsistent.take();
        self.rewindable.set(false);
        self.stall.take();
        self.next_check.take();
        self.forget_problem();
    }

    fn forget_problem(&self) {
        self.check.take().inspect(JoinHandle::abort);
        self.errors.reset();
        self.ctx.status.lock().remote_problem = None;
    }

    /// Whether the next probe may be able to start streaming.
    pub fn is_verifying(&self) -> bool {
        !self.is_verified() && self.check.borrow().is_some()
    }

    fn is_verified(&self) -> bool {
        self.verified.borrow().is_some()
    }

    /// Applies changed settings, verifies the upstream, and reports a stall. Without a `standby_cluster` section the sources stay as
    /// they are, so that the promotion can still fetch the last WAL.
    pub async fn maintain(&self, instance: &Instance) {
        let settings = self.ctx.settings();
        let (Instance::Standby { data, ready, .. }, Some(cluster)) = (instance, &settings.standby_cluster)
        else {
            return;
        };
        let is_applied =
            self.applied.borrow().as_ref().is_some_and(|applied| Arc::ptr_eq(applied, &settings));
        if !is_applied {
            return self.reconnect().await;
        }
        self.stall.borrow_mut().observe(instance, now());
        if cluster.hosts.is_empty() && !ready {
            return self.watch_backup(data.position);
        }
        if cluster.hosts.is_empty() || (self.is_verified() && !self.stall.borrow().is_stalled()) {
            return self.forget_problem();
        }
        let finished = self.check.borrow_mut().take_if(|check| check.is_finished());
        match if let Some(check) = finished { check.await.ok() } else { None } {
            Some(Ok(Verdict::Rewind)) => {
                let attempts = self.rewinds.get().0;
                self.rewinds.set((attempts + 1, now() + Span(REWIND_INTERVAL.0 << attempts.min(12))));
                self.rewindable.set(true);
                return;
            }
            Some(Ok(Verdict::Stream(server))) => {
                self.verified.replace(Some(server));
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
            let check = examine(
                self.ctx.postgres.clone(),
                settings.clone(),
                data.clone(),
                self.verified.borrow().clone(),
                may_rewind,
            );
            self.check.replace(Some(tokio::spawn(check)));
            self.next_check.set(now() + CHECK_INTERVAL);
        }
    }

    /// Reports a restored backup whose WAL has ended at `position` for a while, although the archive is its only source.
    fn watch_backup(&self, position: Position) {
        match self.inconsistent.get().filter(|(known, _)| *known == position) {
            Some((_, since)) if now().since(since) >= BACKUP_WAIT => self.report(format!(
                "the restored backup is not consistent yet, and standby_cluster.restore_command delivers no WAL after \
                 {position}; check that command and its messages in {}",
                self.ctx.postgres.log_path().display()
            )),
            Some(_) => {}
            None => {
                self.inconsistent.set(Some((position, now())));
                self.forget_problem();
            }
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
        self.ctx.status.lock().remote_problem = Some(problem);
    }
}

/// The `standby_cluster` section.
pub fn configured(settings: &Settings) -> Result<StandbyCluster, Failure> {
    settings.standby_cluster.clone().ok_or_else(|| Failure::Other(NOT_CONFIGURED.into()))
}

/// The archive, and streaming once a server has been `verified`. That server is tried first, because libpq may never get past a
/// host that hangs.
fn wal_sources(cluster: &StandbyCluster, settings: &Settings, verified: Option<Upstream>) -> WalSources {
    let mut sources = WalSources::default();
    sources.upstream = verified;
    sources.slot = cluster.slot.clone().map_or(SlotChoice::None, SlotChoice::Named);
    let command = cluster.restore_command.as_ref().or(settings.postgres.restore_command.as_ref());
    sources.restore = RestoreChoice::Unfiltered(command.cloned().unwrap_or_default());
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

fn servers(cluster: &StandbyCluster) -> impl Iterator<Item = Upstream> {
    cluster.hosts.iter().map(|address| Upstream { host: address.host.clone(), port: address.port })
}

/// Finds the server that the cluster replicates from, and checks that it has the system identifier `expected`.
///
/// # Errors
/// Describes the problem and its remedy.
pub async fn find_server(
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
         replication password, and the upstream's pg_hba.conf",
        reasons.join("; ")
    ))
}

/// Checks that the upstream has the history of `own`. If streaming from the `stalled` server should work, it returns the best
/// explanation.
async fn examine(
    postgres: Postgres,
    settings: Arc<Settings>,
    own: Data,
    stalled: Option<Upstream>,
    may_rewind: bool,
) -> Result<Verdict, String> {
    let cluster = settings.standby_cluster.as_ref().ok_or(NOT_CONFIGURED)?;
    let (server, history) = find_server(&postgres, cluster, Some(own.system)).await?;
    let (upstream, remedy) = (
        cluster.describe(),
        format!("to re-clone, run `primacy reinit --accept-loss` for {}", settings.name),
    );
    let theirs = data(history.system_id, history.end, &history.forks);
    if let Some(point) = divergence(&with_ancestors(&own, &theirs), &theirs) {
        if may_rewind && is_lossless(&postgres, &own, point).await {
            return Ok(Verdict::Rewind);
        }
        return Err(format!(
            "this cluster has diverged from the upstream {upstream} at {point}, and may have transactions that the upstream \
             lacks; {remedy}"
        ));
    }
    if stalled.as_ref() != Some(&server) {
        return Ok(Verdict::Stream(server));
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

/// `own`, with the earlier timelines of `source` if it has no history file. Backup tools leave that file out.
fn with_ancestors(own: &Data, source: &Data) -> Data {
    let Position { epoch, lsn } = own.position;
    if own.forks.len() > 1 || source.forks.get(&epoch).is_none_or(|fork| fork.lsn > lsn) {
        return own.clone();
    }
    let forks = source.forks.range(..=epoch).map(|(timeline, fork)| (*timeline, *fork));
    Data { forks: Arc::new(forks.collect()), ..own.clone() }
}

/// Whether the WAL of `own` after `point` is known to hold no commit and no prepared transaction.
pub async fn is_lossless(postgres: &Postgres, own: &Data, point: Position) -> bool {
    if own.position.lsn.0.saturating_sub(point.lsn.0) > EXAMINED_BYTES_MAX {
        return false;
    }
    let loss =
        postgres.measure_loss(wal_position(point), wal_position(own.position), deadline(CHECK_TIMEOUT)).await;
    loss.is_ok_and(|loss| loss.transactions + loss.prepared == 0 && loss.missing.is_empty())
}

/// Whether a member with the data `own` has diverged from its standby leader `source`; false if that is unknown.
pub(super) async fn has_diverged(postgres: &Postgres, source: &Upstream, own: &Data, by: Instant) -> bool {
    let Ok(history) = postgres.source_history(source, by).await else { return false };
    let theirs = data(history.system_id, history.end, &history.forks);
    let point = divergence(&with_ancestors(own, &theirs), &theirs).filter(|_| own.system == theirs.system);
    point
        .inspect(|point| tracing::warn!("this member has diverged from the standby leader at {point}"))
        .is_some()
}

/// Whether a member with the data `own` can never catch up with its standby leader `source`.
///
/// # Errors
/// If the leader cannot be queried.
pub(super) async fn cannot_follow(postgres: Postgres, source: Upstream, own: Data) -> Result<bool, Error> {
    let by = deadline(CHECK_TIMEOUT);
    if has_diverged(&postgres, &source, &own, by).await {
        return Ok(true);
    }
    postgres.source_lacks_wal(&source, &postgres.source_history(&source, by).await?.forks, by).await
}
