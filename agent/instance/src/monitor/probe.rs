//! Probes the local instance, by SQL if possible and otherwise through its files and processes.

use super::checksums::ChecksumWatch;
use super::coverage::CoverageWatch;
use super::exits::Exits;
use super::health::HealthCheck;
use super::lost_sites::LostSites;
use super::replay::ReplayWatch;
use super::space::SpaceCheck;
use super::workload::WorkloadWatch;
use super::{address, observation, progress, remote_apply};
use crate::adapter;
use crate::context::Context;
use crate::convert::data;
use crate::datadir::state_file;
use crate::fencing::GuardClient;
use crate::replication::{Follower, cascade, replay_check};
use crate::timing::{
    ADMISSION_PROBE_INTERVAL, FAST_PROBE_INTERVAL, PROBE_TIMEOUT, RETRY_INTERVAL, probe_deadline,
};
use primacy_core::instance::{Foreign, Instance, Observation, Op};
use primacy_core::quorum::SyncStandbys;
use primacy_core::{Lsn, Name, Span, Time};
use primacy_member::host::clock::{deadline, duration, now, sleep, tick};
use primacy_member::host::tasks::spawn_permanent;
use primacy_member::log::rate_limit::LogRateLimiter;
use primacy_member::status::wait_reason::wait_reason;
use primacy_member::status::{Details, Writer};
use primacy_os::pidfd::has_exited;
use primacy_postgres::{Error, ServerStatus};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;
use tokio::io::unix::AsyncFd;
use tokio::sync::Notify;

/// The longest interval between probes of a running server; `loop_wait` can shorten it.
const IDLE_INTERVAL: Span = Span::secs(1);

/// How long probes stay frequent after the instance has changed.
const FAST_PERIOD: Span = Span::secs(5);

/// How long a primary that rejects clients is probed at [`ADMISSION_PROBE_INTERVAL`].
const ADMISSION_PERIOD: Span = Span::millis(500);

/// The longest interval between two of those probes while no standby streams.
const FIRST_STANDBY_WAIT: Span = Span::millis(100);

/// The interval between probes while PostgreSQL is stopped, when only the data directory can change.
const STOPPED_INTERVAL: Span = Span::secs(10);

/// The timeout for reading the files of a known primary. The core treats a late report as a hang.
const REFRESH_TIMEOUT: Span = Span::millis(500);

/// How long a probe waits for the processes of a postmaster that has exited.
const CRASH_WAIT: Span = Span::secs(1);

/// Probes the instance and remembers the last result.
pub(crate) struct Monitor {
    ctx: Context,
    guard: Rc<GuardClient>,
    follower: Rc<Follower>,
    health: HealthCheck,
    space: SpaceCheck,
    checksums: ChecksumWatch,
    coverage: CoverageWatch,
    workload: WorkloadWatch,
    replay: ReplayWatch,
    details: Writer<Details>,
    start_error: Writer<Option<String>>,
    exits: RefCell<Exits>,
    /// The WAL writer of a primary, or the WAL receiver of a standby that streams.
    wal_process: RefCell<Option<Rc<AsyncFd<OwnedFd>>>>,
    /// Notified when an operation begins.
    operations: Arc<Notify>,
    last: RefCell<Instance>,
    /// An operation may have changed the synchronous standbys or the role since `last` was observed.
    last_is_outdated: Cell<bool>,
    lost_sites: LostSites,
    /// When the instance last changed, or an operation began or ended.
    changed_at: Cell<Time>,
    /// A server that Primacy does not manage was running on the data directory when the agent started.
    unmanaged: Cell<bool>,
    warnings: LogRateLimiter,
    sql_warnings: LogRateLimiter,
}

impl Monitor {
    /// Creates a monitor that has not probed yet, and starts publishing the progress of operations.
    pub(crate) fn new(
        ctx: Context,
        guard: Rc<GuardClient>,
        follower: Rc<Follower>,
        unmanaged: bool,
    ) -> Monitor {
        let operations = Arc::new(Notify::new());
        spawn_permanent(progress::publish(ctx.postgres.clone(), ctx.status.clone(), Arc::clone(&operations)));
        spawn_permanent(address::watch(ctx.clone()));
        Monitor {
            operations,
            health: HealthCheck::new(ctx.clone()),
            space: SpaceCheck::start(ctx.clone()),
            checksums: ChecksumWatch::new(&ctx),
            coverage: CoverageWatch::new(&ctx),
            workload: WorkloadWatch::new(&ctx),
            replay: ReplayWatch::new(&ctx),
            details: ctx.status.details.writer(),
            start_error: ctx.status.start_error.writer(),
            ctx,
            guard,
            follower,
            exits: RefCell::default(),
            wal_process: RefCell::default(),
            last: RefCell::new(Instance::Unknown),
            last_is_outdated: Cell::new(false),
            lost_sites: LostSites::default(),
            changed_at: Cell::new(now()),
            unmanaged: Cell::new(unmanaged),
            warnings: LogRateLimiter::default(),
            sql_warnings: LogRateLimiter::default(),
        }
    }

    /// The result of the last probe.
    pub(crate) fn last(&self) -> Instance {
        self.last.borrow().clone()
    }

    /// The earliest time for the next start of a standby that keeps exiting.
    pub(crate) fn restart_at(&self) -> Option<Time> {
        self.exits.borrow().restart_at()
    }

    /// Makes probes frequent for a while.
    pub(crate) fn mark_changed(&self) {
        self.changed_at.set(now());
    }

    /// Records that `op` begins.
    pub(crate) fn operation_began(&self, op: &Op) {
        self.mark_changed();
        self.operations.notify_one();
        self.space.operation_began(op);
        let stops = matches!(op, Op::Stop | Op::Kill);
        if stops {
            self.exits.borrow_mut().expect();
        }
        if stops || op.enables_writes() || matches!(op, Op::Require(_)) {
            self.last_is_outdated.set(true);
        }
    }

    /// Records that `op` has ended and the instance has been probed since.
    pub(crate) fn operation_ended(&self, op: &Op) {
        if *op == Op::Kill {
            // The probe may have taken the killed processes for a running server, so mark their exit as
            // expected again.
            self.exits.borrow_mut().expect();
        }
        self.mark_changed();
    }

    /// Records that every process on the data directory has been killed, including those of an unmanaged server.
    pub(crate) fn all_killed(&self) {
        self.unmanaged.set(false);
    }

    /// Returns when the server has shown no sign of working for `health_age` during `op`.
    pub(crate) async fn wait_for_hang(&self, op: &Op) {
        self.health.wait_for_hang(op).await;
    }

    /// The time until the next probe, unless the postmaster exits or an operation begins earlier.
    pub(crate) fn interval(&self) -> Span {
        let last = self.last.borrow();
        if !last.is_running() && *last != Instance::Unknown && !self.ctx.in_maintenance() {
            STOPPED_INTERVAL
        } else if now().since(self.changed_at.get()) < FAST_PERIOD || self.follower.needs_fast_probes() {
            // A new synchronous primary blocks commits until a probe shows that a standby has caught up.
            let blocked =
                matches!(&*last, Instance::Primary { acks, .. } if *acks == SyncStandbys::block_commits());
            match blocked {
                true if now().since(self.changed_at.get()) < ADMISSION_PERIOD => ADMISSION_PROBE_INTERVAL,
                true => RETRY_INTERVAL,
                false => FAST_PROBE_INTERVAL,
            }
        } else {
            let loop_wait = u64::try_from(self.ctx.settings().loop_wait.as_micros()).unwrap_or(u64::MAX);
            let watched = self.lost_sites.interval().filter(|_| matches!(*last, Instance::Primary { .. }));
            Span(loop_wait).min(watched.unwrap_or(IDLE_INTERVAL))
        }
    }

    /// Sleeps until the next probe is due.
    pub(crate) async fn wait(&self) {
        let due = async {
            match self.interval() {
                IDLE_INTERVAL => tick(duration(IDLE_INTERVAL)).await,
                ADMISSION_PROBE_INTERVAL => self.wait_for_first_standby().await,
                interval => sleep(interval).await,
            }
        };
        tokio::select! {
            () = due => {}
            () = self.lost_sites.found() => {}
            Some(()) = self.wal_process_exit() => self.mark_changed(),
        }
    }

    /// Waits briefly until a standby streams. Probes at such short intervals would take the CPU from the standby's WAL sender.
    async fn wait_for_first_standby(&self) {
        let postgres = &self.ctx.postgres;
        let end = now() + FIRST_STANDBY_WAIT;
        loop {
            sleep(ADMISSION_PROBE_INTERVAL).await;
            let found = postgres.has_streaming_standby(postgres.brief_deadline(probe_deadline())).await;
            if !matches!(found, Ok(false)) || now() >= end {
                return;
            }
        }
    }

    /// Waits for the first sign of a primary's crash, here or upstream. The guard reports it only once all processes have exited, and
    /// the primary restarts only once it knows the standbys' final positions.
    async fn wal_process_exit(&self) -> Option<()> {
        if self.wal_process.borrow().is_none() {
            let process = match *self.last.borrow() {
                Instance::Primary { .. } => self.ctx.postgres.wal_writer()?,
                Instance::Standby { streaming: true, .. } => self.ctx.postgres.wal_receiver()?,
                _ => return None,
            };
            // SAFETY: the descriptor is open, and owned by the `AsyncFd` from here on.
            self.wal_process.replace(unsafe { AsyncFd::register(process) }.ok().map(Rc::new));
        }
        let process = self.wal_process.borrow().clone()?;
        drop(process.readable().await);
        self.wal_process.take().map(drop)
    }

    /// Probes the instance. Returns what the core needs, and publishes the details in the status.
    pub(crate) async fn probe(&self) -> Observation {
        let (mut instance, details) = self.examine().await.unwrap_or_else(|error| {
            self.warn(&format!("the health check of PostgreSQL failed: {error}"));
            (Instance::Unknown, Details::default())
        });
        let state = state_file::load(&self.ctx.data_dir, &self.ctx.run_dir);
        match &state {
            Err(error) if instance != Instance::Unknown => {
                self.warn(&format!("could not load the state of the data directory: {error}"));
                instance = Instance::Unknown;
            }
            Ok(state) if state.rewinding => instance = observation::during_rewind(instance),
            Ok(_) | Err(_) => {}
        }
        if instance != Instance::Unknown {
            let prefix = &self.ctx.settings().prefix;
            match self.ctx.with_node(|node| wait_reason(node, now(), prefix)).flatten() {
                Some(reason) => self.warn(&reason),
                None => self.warnings.reset(),
            }
        }
        self.health.check_storage(&instance);
        self.coverage.observe(&self.ctx, &instance);
        self.checksums.observe(&self.ctx, &instance);
        self.workload.observe(&self.ctx, &instance);
        self.replay.observe(&self.ctx, &instance, &details);
        self.follower.observe(&instance, details.paused);
        let postmaster =
            instance.is_running().then(|| details.postmaster.or_else(|| self.postmaster())).flatten();
        self.details.set(Details { guard_weak: self.guard.degradation(), postmaster, ..details });
        if !observation::same_state(&self.last.replace(instance.clone()), &instance) {
            self.mark_changed();
        }
        self.last_is_outdated.set(false);
        self.space.report();
        Observation { instance, saved: state.ok() }
    }

    /// The process ID of the postmaster. It is read from the data directory only once for each start.
    fn postmaster(&self) -> Option<i32> {
        let known = self.details.get().postmaster;
        known.filter(|pid| !has_exited(*pid)).or_else(|| self.ctx.postgres.postmaster_pid())
    }

    /// The known process ID of the postmaster, if the server that has answered `probe` is the same one.
    fn unchanged_postmaster(&self, probe: &ServerStatus) -> Option<i32> {
        let known = self.details.get();
        known.postmaster.filter(|_| known.postmaster_start_time.as_ref() == Some(&probe.started))
    }

    fn warn(&self, message: &str) {
        if let Some(suppressed) = self.warnings.is_due(now(), message) {
            tracing::warn!(suppressed = (suppressed > 0).then_some(suppressed), "{message}");
        }
    }

    async fn examine(&self) -> Result<(Instance, Details), Error> {
        let postgres = &self.ctx.postgres;
        let by = probe_deadline();
        let query = || postgres.probe(postgres.brief_deadline(by));
        // A query is cheaper than a search of the process table, so try it first if the server was running.
        let was_running = self.last.borrow().is_running();
        let answer = if was_running { Some(query().await) } else { None };
        let answered = matches!(answer, Some(Ok(_)));
        if !answered && self.has_ended().await {
            self.report_exit();
            let found = postgres.inspect(by).await?;
            let is_new = self.last.borrow().data().is_some() || *self.last.borrow() == Instance::Unknown;
            // Without `base`, the directory was emptied, and the state file only escaped that.
            let is_managed = postgres.identity().is_some() && self.ctx.data_dir.join("base").exists();
            let instance = observation::stopped(found, &self.ctx.data_dir, is_managed, is_new);
            return Ok((instance, Details::default()));
        }
        if answered || postgres.postmaster_pid().is_some() {
            self.exits.borrow_mut().running();
        }
        let answer = match answer {
            Some(answer) => answer,
            None => query().await,
        };
        match answer {
            Ok(mut probe) => {
                self.health.check(&probe, by).await?;
                replay_check::compare_followers(&self.ctx, &probe, by).await;
                remote_apply::use_replay_positions(&self.ctx, &mut probe, by).await;
                self.sql_warnings.reset();
                let postmaster = self.unchanged_postmaster(&probe);
                Ok((self.running(&probe), Details { postmaster, ..observation::details(&probe) }))
            }
            Err(error) => {
                self.health.check_without_sql(&error, by).await?;
                self.examine_without_sql(&error).await
            }
        }
    }

    /// Whether no process can change the data directory any more. Those of a crashed server get a moment to end.
    async fn has_ended(&self) -> bool {
        let postgres = &self.ctx.postgres;
        let end = now() + CRASH_WAIT;
        let leads = self.ctx.with_node(|node| node.lease().is_some() && !node.is_paused()) == Some(true);
        let is_killed = leads && postgres.end_crashed_postmaster();
        while self.guard.has_running_processes().await {
            // After a kill by the agent, the release of the lease needs no more than the signals.
            let has_crashed =
                is_killed || postgres.postmaster_pid().is_none() && !self.last_is_outdated.get();
            if !has_crashed || now() >= end {
                return false;
            }
            sleep(RETRY_INTERVAL).await;
        }
        true
    }

    /// Publishes why PostgreSQL does not start or must not run, if there is a reason. Returns whether there was one before.
    pub(crate) fn record_start_error(&self, error: Option<String>) -> bool {
        self.start_error.set(error).is_some()
    }

    fn report_exit(&self) {
        if let Some(delay) = self.exits.borrow_mut().stopped(now()) {
            let cause = self.ctx.postgres.last_failure().map(|line| format!("; its last error was: {line}"));
            if delay > Span::ZERO {
                let error = format!("it keeps exiting{}", cause.as_deref().unwrap_or_default());
                self.start_error.set(Some(error));
            }
            tracing::warn!(
                postgres_log = %self.ctx.postgres.log_path().display(),
                "PostgreSQL has exited{}", cause.unwrap_or_default()
            );
        }
    }

    fn running(&self, probe: &ServerStatus) -> Instance {
        if self.unmanaged.get() {
            return Instance::Foreign(Foreign::RunsElsewhere);
        }
        let data = data(probe.system_id, probe.position, &probe.forks);
        if probe.in_recovery {
            let source = self.follower.source();
            let streaming = probe.streaming;
            let starved = self.follower.is_wal_missing(streaming, probe.paused);
            return Instance::Standby { data, source, streaming, ready: true, starved };
        }
        let followers = probe.followers.iter().map(|(name, lsn)| (Name::from(name.as_str()), Lsn(*lsn)));
        let checkpointed = probe.checkpoint == probe.position.timeline;
        let acks = self.sync_standbys(probe.acks.as_ref());
        let mut connected = followers.collect();
        self.lost_sites.filter(&self.ctx, &mut connected, &acks, data.position.lsn);
        let followers = cascade::followers(&self.ctx, connected.clone(), acks.needed > 0);
        let left_out = connected.into_keys().filter(|name| !followers.contains_key(name)).collect();
        Instance::Primary { data, followers, left_out, checkpointed, acks }
    }

    /// The synchronous standbys, if the agent has set them. Outside synchronous mode, a `synchronous_standby_names` that
    /// the user has set may look the same, but the core must not rely on it.
    fn sync_standbys(&self, setting: Option<&primacy_postgres::SyncStandbys>) -> SyncStandbys {
        let is_ours = || adapter::is_synchronous(&self.ctx.settings(), &self.ctx.data_dir);
        let standbys = setting.filter(|acks| acks.needed > 0 && is_ours()).map(|acks| SyncStandbys {
            members: acks.members.iter().map(|name| Name::from(name.as_str())).collect(),
            needed: acks.needed,
        });
        standbys.unwrap_or_default()
    }

    /// Describes a working server whose SQL probe has failed with `error`, from its files and processes.
    async fn examine_without_sql(&self, error: &Error) -> Result<(Instance, Details), Error> {
        if self.unmanaged.get() {
            return Ok((Instance::Foreign(Foreign::RunsElsewhere), Details::default()));
        }
        if !error.is_starting() && self.sql_warnings.is_due(now(), "").is_some() {
            tracing::warn!(%error, "PostgreSQL is running, but the agent cannot query it; using its files and processes");
        }
        let postgres = &self.ctx.postgres;
        let mut details = Details { postmaster: None, ..Details::clone(&self.details.get()) };
        details.rejects_connections = error.is_starting() || !postgres.is_ready();
        // If reading the files fails, a primary's last observation can be reused, but not after a change of
        // the synchronous standbys: the core relies on the first WAL position reported after such a change.
        let reusable =
            matches!(*self.last.borrow(), Instance::Primary { .. }) && !self.last_is_outdated.get();
        let observed = match postgres
            .observe(deadline(if reusable { REFRESH_TIMEOUT } else { PROBE_TIMEOUT }))
            .await
        {
            Err(_) if reusable && postgres.postmaster_pid().is_some() => return Ok((self.last(), details)),
            observed => observed?,
        };
        let data = data(observed.system_id, observed.position, &observed.forks);
        if observed.in_recovery {
            details.received = Some(data.position.lsn);
            details.replayed = details.replayed.max(observed.replaying.map(Lsn));
            let source = self.follower.source();
            let streaming = observed.streaming;
            let ready = observed.consistent;
            let starved = self.follower.is_wal_missing(streaming, details.paused);
            return Ok((Instance::Standby { data, source, streaming, ready, starved }, details));
        }
        let details =
            Details { received: None, replayed: None, replayed_timestamp: None, paused: false, ..details };
        let acks = self.sync_standbys(observed.acks.as_ref());
        let checkpointed = observed.checkpoint == observed.position.timeline;
        let followers = if observed.has_senders { self.assumed_followers(&acks) } else { BTreeMap::new() };
        Ok((Instance::Primary { data, followers, left_out: Vec::new(), checkpointed, acks }, details))
    }

    /// The standbys of a primary that cannot be queried or reached. They are assumed to stay connected, so that commits keep
    /// waiting for them, but not to advance.
    fn assumed_followers(&self, acks: &SyncStandbys) -> BTreeMap<Name, Lsn> {
        let unconfirmed = |name: &Name| (name.clone(), Lsn(0));
        match &*self.last.borrow() {
            Instance::Primary { followers, .. } if self.last_is_outdated.get() => {
                followers.keys().map(unconfirmed).collect()
            }
            Instance::Primary { followers, .. } => followers.clone(),
            _ => acks.members.iter().map(unconfirmed).collect(),
        }
    }
}
