//! Keeps a standby receiving the WAL of the leader that the core has told it to follow: from that leader, from another
//! standby or from the archive.

use super::archive_trust::ArchiveTrust;
use super::cascade::Router;
use super::leader_check::LeaderCheck;
use super::receiver_watch::ReceiverWatch;
use super::remote::{self, Remote};
use super::replay_delay::DelayWatch;
use super::restore_watch::RestoreWatch;
use super::wal_search::WalSearch;
use crate::context::Context;
use crate::convert::failure;
use crate::timing::probe_deadline;
use primacy_core::instance::{Failure, Instance};
use primacy_core::policy::standby_cluster::Verdict;
use primacy_core::policy::standby_cluster::{REMOTE, is_standby_cluster};
use primacy_core::policy::supervision::{ReplayPause, ReplicationStall};
use primacy_core::policy::topology::Upstream;
use primacy_core::{Epoch, Name, Node, Span, Time};
use primacy_member::host::clock::now;
use primacy_member::status::Writer;
use primacy_postgres::{Instant, RestoreChoice, WalSources};
use std::cell::{Cell, RefCell};
use std::rc::Rc;

/// How long a standby creates sparse WAL segments at most, if it does not reach the leader's timeline.
const SPARSE_PERIOD: Span = Span::secs(2);

/// The upstream of the local standby, and the state of its replication.
pub(crate) struct Follower {
    ctx: Context,
    /// Written by the check of the source that is in use.
    verdict: Rc<Writer<Option<Verdict>>>,
    /// The leader and epoch being followed. It is `None` after a restart of the agent, which makes the core
    /// issue its instruction to follow again.
    source: RefCell<Option<(Name, Epoch)>>,
    router: Router,
    remote: Remote,
    leader_check: LeaderCheck,
    /// `remote` supplies the WAL of a restored backup, although this member is not the standby leader.
    completes_backup: Cell<bool>,
    archive_trust: ArchiveTrust,
    delay: DelayWatch,
    /// The connection settings have changed since they were last written.
    outdated: Cell<bool>,
    /// Set while the commits of a new primary may be waiting for this standby's first segment on the new timeline.
    sparse_until: Cell<Option<Time>>,
    receiver: ReceiverWatch,
    stall: RefCell<ReplicationStall>,
    problem: Writer<Option<String>>,
    replay: RefCell<ReplayPause>,
    wal_search: WalSearch,
    restore: RefCell<RestoreWatch>,
}

impl Follower {
    /// Forgets the last comparison with the source, after the data directory has been promoted or moved away.
    pub(crate) fn forget_verdict(&self) {
        self.verdict.set(None);
    }

    /// Creates a follower without a source.
    pub(crate) fn new(ctx: Context) -> Follower {
        let verdict = Rc::new(ctx.status.source_verdict.writer());
        Follower {
            router: Router::new(ctx.clone()),
            remote: Remote::new(ctx.clone(), verdict.clone()),
            leader_check: LeaderCheck::new(ctx.clone(), verdict.clone()),
            verdict,
            delay: DelayWatch::new(ctx.clone()),
            problem: ctx.status.stream_problem.writer(),
            ctx,
            source: RefCell::default(),
            archive_trust: ArchiveTrust::default(),
            completes_backup: Cell::new(false),
            outdated: Cell::new(false),
            sparse_until: Cell::new(None),
            receiver: ReceiverWatch::default(),
            stall: RefCell::default(),
            replay: RefCell::default(),
            wal_search: WalSearch::default(),
            restore: RefCell::default(),
        }
    }

    /// The leader and epoch being followed. The WAL may arrive through another standby, or from the archive.
    pub(crate) fn source(&self) -> Option<(Name, Epoch)> {
        self.source.borrow().clone()
    }

    /// Makes the standby receive the WAL of `leader`.
    pub(crate) async fn follow(&self, leader: &Name, epoch: Epoch, by: Instant) -> Result<(), Failure> {
        self.completes_backup.set(false);
        self.leader_check.reset();
        if leader.as_str() == REMOTE {
            self.router.reset();
            self.wal_search.reset();
            self.remote.connect(by).await?;
        } else {
            self.remote.reset();
            let switches = self.ctx.with_node(|node| is_before(node.instance(), epoch)).unwrap_or(false);
            if switches {
                self.archive_trust.enter(epoch);
            }
            self.limit_restore().await;
            let is_awaited = switches && self.ctx.settings().core.acks > 0;
            self.sparse_until.set(is_awaited.then(|| now() + SPARSE_PERIOD));
            self.connect(leader, self.router.choose(leader, epoch, None), by).await?;
        }
        self.source.replace(Some((leader.clone(), epoch)));
        // The leader must learn of a delay before it lists this standby.
        self.delay.query().await;
        Ok(())
    }

    /// Stops maintaining the connection. Call this before any operation after which no WAL may be received.
    pub(crate) fn clear_source(&self) {
        self.source.take();
        self.completes_backup.set(false);
        self.router.reset();
        self.remote.reset();
        self.leader_check.reset();
    }

    /// Before the promotion of a standby cluster: enables the upstream's archive if it continues the local WAL, and returns the command
    /// that reads it.
    pub(crate) async fn open_remote_archive(&self, instance: &Instance) -> Option<String> {
        self.remote.open_archive(instance.data()?).await
    }

    /// Makes the next [`maintain`](Self::maintain) rewrite the connection settings, if there is a source.
    pub(crate) fn settings_changed(&self) {
        self.outdated.set(true);
    }

    /// Whether neither the leader nor the archive has the WAL that the standby needs next. This is never reported while
    /// replay is paused: no WAL arrives then anyway, and a re-clone could destroy rows that an operator is rescuing.
    pub(crate) fn is_wal_missing(&self, streaming: bool, replay_paused: bool) -> bool {
        self.source.borrow().is_some()
            && (self.wal_search.is_wal_missing()
                || self.remote.is_rewindable()
                || self.leader_check.has_failed())
            && !streaming
            && !replay_paused
    }

    /// Whether `restore_command` is running and may have to be suspended soon.
    pub(crate) fn needs_fast_probes(&self) -> bool {
        self.restore.borrow().is_urgent() || self.remote.is_verifying() || self.leader_check.is_running()
    }

    /// Records the result of a probe.
    pub(crate) fn observe(&self, instance: &Instance, replay_paused: bool) {
        self.replay.borrow_mut().observe(replay_paused);
        let mut stall = self.stall.borrow_mut();
        if self.router.upstream() == Upstream::Archive || self.delay.has_local_wal() {
            // No connection is expected. A delayed standby is not re-cloned before it has replayed the WAL that it has.
            *stall = ReplicationStall::default();
            return self.wal_search.reset();
        }
        stall.observe(instance, now());
        if matches!(instance, Instance::Standby { streaming: true, .. }) && !stall.is_stalled() {
            // WAL that was missing during one interruption says nothing about the next one.
            self.wal_search.reset();
            self.problem.set(None);
        }
    }

    /// Repairs replication if necessary. Call this only between operations, because one may be closing the WAL sources.
    pub(crate) async fn maintain(&self, instance: &Instance) {
        self.report_low_limits().await;
        self.delay.refresh(instance).await;
        if self.source().is_some_and(|(leader, _)| leader.as_str() == REMOTE) {
            return self.remote.maintain(instance).await;
        }
        if self.complete_backup(instance).await {
            return;
        }
        self.watch_restore(instance).await;
        let Some((leader, epoch)) = self.source() else { return };
        self.limit_restore().await;
        if self.sparse_until.get().is_some_and(|until| now() >= until || !is_before(instance, epoch)) {
            self.sparse_until.set(None);
            self.settings_changed();
        }
        if self.leader_check.poll(&leader, instance, self.router.upstream() != Upstream::Archive).await
            || self.archive_trust.has_changed(&self.ctx)
        {
            self.settings_changed();
        }
        if let Instance::Standby { streaming, .. } = instance {
            let is_current = self.ctx.is_standby_cluster() || !is_before(instance, epoch);
            self.receiver.maintain(&self.ctx, *streaming && is_current).await;
            let current = self.router.upstream();
            let chosen = self.router.choose(&leader, epoch, Some(instance));
            let result = if chosen != current {
                self.connect(&leader, chosen, probe_deadline()).await
            } else if self.outdated.get() {
                self.configure(&leader, &current, probe_deadline()).await
            } else {
                Ok(())
            };
            if let Err(error) = result {
                tracing::debug!(%error, "could not apply the new replication settings; retrying");
            }
        }
        self.reconnect_if_stalled(&leader, epoch, instance).await;
    }

    /// Lets a restored backup in a standby cluster become consistent with the WAL of the cluster's upstream, while there is no standby
    /// leader to follow. Only a consistent member can become that leader. Returns whether this is in progress.
    async fn complete_backup(&self, instance: &Instance) -> bool {
        let Instance::Standby { data, streaming, ready, .. } = instance else { return false };
        let is_due =
            |node: &Node| lacks_standby_leader(node) && (self.completes_backup.get() || !node.awaits_store());
        if !ready && self.ctx.with_node(is_due) == Some(true) {
            if !self.completes_backup.replace(true) {
                tracing::info!(
                    "PostgreSQL is not consistent yet; fetching WAL from the upstream of the standby cluster"
                );
            }
            let data = data.clone();
            let source = Some((REMOTE.into(), Epoch(0)));
            let following =
                Instance::Standby { data, source, streaming: *streaming, ready: false, starved: false };
            self.remote.maintain(&following).await;
            return true;
        }
        // The upstream's slot is for the standby leader.
        if self.completes_backup.get() && self.ctx.postgres.stop_wal_sources(probe_deadline()).await.is_ok() {
            self.completes_backup.set(false);
            self.remote.reset();
            self.settings_changed();
        }
        false
    }

    /// Changes the upstream, and forgets what was known about the previous connection.
    async fn connect(&self, leader: &Name, upstream: Upstream, by: Instant) -> Result<(), Failure> {
        // If this call fails or is cancelled, the file may describe either upstream.
        self.outdated.set(true);
        self.configure(leader, &upstream, by).await?;
        self.router.connected(leader, upstream);
        self.stall.take();
        self.problem.set(None);
        self.restore.take();
        self.wal_search.reset();
        Ok(())
    }

    async fn configure(&self, leader: &Name, upstream: &Upstream, by: Instant) -> Result<(), Failure> {
        let mut sources = match upstream {
            Upstream::Archive => WalSources::default(),
            Upstream::Member(name) => WalSources::streaming(self.ctx.upstream(name)?),
            _ => WalSources::streaming(self.ctx.upstream(leader)?),
        };
        sources.sparse_segments = self.sparse_until.get().is_some();
        sources.is_watched = true;
        let history = self.archive_trust.history(&self.ctx);
        if self.ctx.is_standby_cluster() {
            // The store has no record of the upstream's timelines.
            let command = self.ctx.settings().postgres.restore_command.clone();
            sources.restore = RestoreChoice::Unfiltered(command.unwrap_or_default());
        } else if *upstream == Upstream::Archive || self.archive_trust.forbids_streaming() {
            sources.upstream = None;
            self.ctx.postgres.bridge_skipped_timelines(&self.ctx.elected_history()).await.map_err(failure)?;
        }
        self.leader_check.restrict(&mut sources);
        self.ctx.postgres.follow_sources(&sources, &history, by).await.map_err(failure)?;
        self.outdated.set(false);
        Ok(())
    }

    /// A failure leaves the earlier limit in place, and streaming does not depend on it.
    async fn limit_restore(&self) {
        if let Err(error) = self.archive_trust.limit(&self.ctx).await {
            tracing::debug!(%error, "could not record the leader's WAL position for restore_command; retrying");
        }
    }

    /// Tells the node of limits that are lower than the primary's, until it restarts the server with the primary's values.
    async fn report_low_limits(&self) {
        if !self.replay.borrow().must_compare_limits(self.ctx.in_maintenance()) {
            return;
        }
        match self.ctx.postgres.has_insufficient_limits(probe_deadline()).await {
            Ok(true) => return self.ctx.status.tell(primacy_core::Input::LimitsTooLow),
            Ok(false) => {}
            Err(error) => tracing::warn!(
                %error,
                "WAL replay is paused, and limits such as max_connections could not be compared with the primary's"
            ),
        }
        self.replay.borrow_mut().limits_compared();
    }

    /// Suspends a slow `restore_command`, and enables it again once the standby streams.
    async fn watch_restore(&self, instance: &Instance) {
        let upstream = self.router.upstream();
        let has_both =
            self.ctx.settings().postgres.restore_command.is_some() && upstream != Upstream::Archive;
        let (Instance::Standby { source: Some((leader, _)), streaming, .. }, true) = (instance, has_both)
        else {
            self.restore.borrow_mut().observe(None, now());
            return;
        };
        let by = probe_deadline();
        if self.restore.borrow_mut().observe(self.ctx.postgres.running_restore(), now()) {
            let member = if let Upstream::Member(name) = &upstream { name } else { leader };
            tracing::warn!("restore_command is slow; interrupting it to try streaming from {member} first");
            if let Err(error) = self.ctx.postgres.suspend_restore(by).await {
                tracing::warn!(%error, "could not interrupt restore_command");
            }
        } else if *streaming
            && !self.stall.borrow().is_stalled()
            && self.restore.borrow().is_suspended()
            && self.configure(leader, &upstream, by).await.is_ok()
        {
            self.restore.take();
        }
    }

    /// Rewrites the connection settings during a stall: the source's address may have changed, or PostgreSQL may have
    /// missed the reload. Another standby that sends no WAL is replaced by the leader, so only WAL that the leader lacks
    /// can cause a re-clone.
    async fn reconnect_if_stalled(&self, leader: &Name, epoch: Epoch, instance: &Instance) {
        let Some(stalled_for) = self.stall.borrow_mut().take_retry(now()) else { return };
        let by = probe_deadline();
        let upstream = self.router.upstream();
        let paused = self.ctx.status.details.get().paused;
        let member = if let Upstream::Member(name) = &upstream { name } else { leader };
        if member != leader {
            if !paused && self.router.give_up(leader, epoch, instance) {
                return;
            }
        } else if let Ok(source) = self.ctx.upstream(leader) {
            let postgres = self.ctx.postgres.clone();
            if self.ctx.is_standby_cluster() {
                self.wal_search.poll_with(remote::lacks_wal(postgres, source)).await;
            } else {
                self.wal_search.poll(postgres, source, self.ctx.elected_history()).await;
            }
        }
        let result = self.configure(leader, &upstream, by).await;
        if !self.stall.borrow_mut().take_warning(now()) {
            return;
        }
        let stalled_s = stalled_for.0 / Span::secs(1).0;
        if paused {
            // PostgreSQL starts no WAL receiver while replay is paused. An operator may be rescuing rows, so the agent
            // does not resume it.
            return tracing::warn!(
                stalled_s,
                "no WAL received from {member} because replay is paused; resume it with pg_wal_replay_resume(), or \
                 restart PostgreSQL if its log reports insufficient parameter settings"
            );
        }
        if self.ctx.postgres.has_recovery_conflict(probe_deadline()).await.unwrap_or(false) {
            self.problem.set(Some(format!("no WAL arrives from {member}, because replay waits for a query")));
            return tracing::warn!(
                stalled_s,
                "no WAL received from {member} because replay waits for a query; PostgreSQL reconnects when the query ends or \
                 max_standby_streaming_delay has passed, and the agent ends it if commits need this standby"
            );
        }
        let postgres_error = if self.receiver.was_unanswered.take() {
            Some("the connection timed out".to_owned())
        } else {
            self.ctx.postgres.last_failure()
        };
        self.problem
            .set(postgres_error.as_ref().map(|error| format!("no WAL arrives from {member}: {error}")));
        let archive_error = self.wal_search.error();
        tracing::warn!(
            stalled_s,
            error = result.err().map(tracing::field::display),
            postgres_error,
            wal_search_error = archive_error,
            postgres_log = %self.ctx.postgres.log_path().display(),
            "no WAL received from {member}; retrying the replication connection"
        );
    }
}

/// Whether the node belongs to a standby cluster that has no leader, or is about to create one.
fn lacks_standby_leader(node: &Node) -> bool {
    let is_new = node.view().highest_epoch().max(node.persistent_state().highest) == Epoch(0);
    let has_leader =
        node.view().lease.as_ref().is_some_and(|it| it.released.is_none() && now() < node.lease_expiry(it));
    node.cluster().standby_cluster && (is_new || is_standby_cluster(node.view())) && !has_leader
}

/// Whether the WAL of `instance` ends on an earlier timeline than that of `epoch`.
fn is_before(instance: &Instance, epoch: Epoch) -> bool {
    instance.data().is_some_and(|data| data.position.epoch < epoch)
}
