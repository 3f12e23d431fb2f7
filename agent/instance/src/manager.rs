//! Connects the components of the instance layer to the driver.

use crate::context::{CloneRequest, Context};
use crate::datadir::{kept_wal, last_seen, losses, retention, state_file, volume};
use crate::fencing::{self, GuardClient};
use crate::monitor::Monitor;
use crate::operations::{Executor, examine};
use crate::reconfigure::Reconfigurer;
use crate::replication::{Follower, SlotManager, member_addresses, reconnection, replay_check};
use crate::timing::{RETRY_INTERVAL, probe_deadline};
use crate::{adapter, archive, former_primary, freshness, manual_start};
use anyhow::Context as _;
use primacy_core::inquiry::{Answer, Inquiry};
use primacy_core::instance::{
    Failure, Instance, Observation, Op, Operation, OperationResult, PersistentState,
};
use primacy_core::rebuild::LastSeen;
use primacy_core::{Epoch, Guard, Lsn, Node, Span, Time};
use primacy_guard::client::Location;
use primacy_guard::server::Options;
use primacy_member::host::clock::{sleep, sleep_until};
use primacy_member::host::tasks::spawn_permanent;
use primacy_member::settings::live::LiveSettings;
use primacy_member::status::StatusHandle;
use primacy_postgres::Postgres;
use primacy_store::records::directory::Directory;
use std::path::PathBuf;
use std::rc::Rc;

/// The local PostgreSQL instance, as the driver sees it.
pub struct InstanceManager {
    ctx: Context,
    guard: Rc<GuardClient>,
    follower: Rc<Follower>,
    slots: Rc<SlotManager>,
    monitor: Rc<Monitor>,
    executor: Executor,
    reconfigurer: Reconfigurer,
}

impl InstanceManager {
    /// Takes over whatever the previous agent left running, and starts the background tasks. After a live upgrade, the lease
    /// is still extended for the `absence` of the agent.
    ///
    /// # Errors
    /// If PostgreSQL's programs, this program's executable or `/proc` cannot be found.
    pub async fn start(
        live: LiveSettings,
        run_dir: PathBuf,
        status: StatusHandle,
        directory: Directory,
        absence: Option<Span>,
    ) -> anyhow::Result<InstanceManager> {
        let settings = live.get();
        let data_dir = settings.postgres.data_dir.clone();
        let program = primacy_guard::client::program().context("could not find the primacy executable")?;
        let options = Options {
            run_dir: run_dir.clone(),
            data_dir: data_dir.clone(),
            watchdog: settings.watchdog.clone(),
        };
        let guard = Rc::new(GuardClient::new(Location { program, options }).context("could not open /proc")?);
        guard.set_watchdog_timing(&settings.core.clone().for_absence(absence), settings.watchdog_policy);
        let postgres = adapter::create(&settings, run_dir.clone())?;
        let clone_request = CloneRequest::new(&status.space_wait);
        let ctx = Context { live, data_dir, run_dir, status, directory, postgres, clone_request };

        let archiver = archive::start(&ctx);
        losses::publish_existing(&ctx);
        spawn_permanent(former_primary::run(ctx.clone()));
        spawn_permanent(freshness::run(ctx.clone()));
        spawn_permanent(manual_start::run(ctx.clone()));

        spawn_permanent(kept_wal::run(ctx.clone()));
        spawn_permanent(replay_check::run(ctx.clone()));
        spawn_permanent(reconnection::release_slots(ctx.clone()));
        spawn_permanent(reconnection::end_conflicts(ctx.clone()));
        spawn_permanent(retention::run(ctx.clone()));
        let live = ctx.live.clone();
        spawn_permanent(primacy_member::log::log_rotation::run_forwarding(
            ctx.postgres.log_path(),
            move || live.get().forwards_postgres_log,
        ));
        let unmanaged = fencing::take_over(&ctx, &guard).await;

        let follower = Rc::new(Follower::new(ctx.clone()));
        let slots = Rc::new(SlotManager::new(ctx.clone()));
        let monitor = Rc::new(Monitor::new(ctx.clone(), guard.clone(), follower.clone(), unmanaged));
        let executor = Executor::start(
            ctx.clone(),
            guard.clone(),
            monitor.clone(),
            follower.clone(),
            slots.clone(),
            archiver,
        )
        .await;
        member_addresses::track(ctx.clone());
        let reconfigurer = Reconfigurer::new(ctx.clone(), guard.clone(), follower.clone(), settings);
        Ok(InstanceManager { ctx, guard, follower, slots, monitor, executor, reconfigurer })
    }

    /// The PostgreSQL adapter, for work that is not an operation of the core, such as a configuration reload.
    pub fn postgres(&self) -> Postgres {
        self.ctx.postgres.clone()
    }

    /// Receives the options of the re-clones that the node accepts.
    pub fn clone_request(&self) -> CloneRequest {
        self.ctx.clone_request.clone()
    }

    /// The connection to the guard, for a live upgrade.
    pub fn guard_client(&self) -> &GuardClient {
        &self.guard
    }

    /// Loads the state that the core starts from.
    ///
    /// # Errors
    /// If a state file cannot be read.
    pub fn persistent_state(&self) -> anyhow::Result<PersistentState> {
        Ok(state_file::load(&self.ctx.data_dir, &self.ctx.run_dir)?)
    }

    /// The newest state of the store that an earlier agent has seen.
    pub fn last_seen(&self) -> Option<LastSeen> {
        last_seen::read(&self.ctx.data_dir)
    }

    /// Before the agent exits: dismisses the guard, and saves that state within `limit`.
    pub async fn close(&self, limit: std::time::Duration) {
        self.guard.dismiss().await;
        // The storage may hang if the last probe has failed.
        if self.monitor.last().data().is_some() {
            let _ = tokio::time::timeout(limit, last_seen::save(self.ctx.clone())).await;
            if !self.guard.has_processes().await {
                self.ctx.postgres.remove_stale_pid_file();
            }
        }
    }

    async fn run(&self, operation: &Operation) -> Result<(), Failure> {
        // Apply reloaded settings first, except before a stop or a kill: fencing must not wait for a server
        // that may be hung.
        if !matches!(operation.op, Op::Stop | Op::Kill) {
            self.reconfigurer.apply().await;
        }
        if matches!(operation.op, Op::Clone(_) | Op::Rewind(_) | Op::StartStandby) {
            self.slots.configure(&self.monitor.last()).await;
        }
        self.executor.run(operation).await
    }

    async fn probe(&self) -> Observation {
        let observation = self.monitor.probe().await;
        self.executor.observe(&observation.instance);
        volume::record(&self.ctx, &observation.instance);
        // The node must learn of a reverted primary first, or it would drop the standbys that cannot stream from it.
        tokio::task::yield_now().await;
        observation
    }

    /// Waits while PostgreSQL is suspended. A probe would find it hung and its standbys silent.
    async fn await_resumption(&self) {
        while self.ctx.status.node_is(Node::is_suspended) {
            self.monitor.mark_changed();
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Starts the periodic checks of the superuser role and the agent's sessions, without waiting for them.
    fn check_sessions(&self, is_primary: bool) {
        let postgres = self.postgres();
        let check_login = is_primary && !self.ctx.in_maintenance();
        if postgres.has_session_checks_due(check_login) {
            tokio::spawn(async move { postgres.check_sessions(check_login, probe_deadline()).await });
        }
    }
}

impl primacy_driver::Postgres for InstanceManager {
    async fn perform(&self, operation: Operation) -> OperationResult {
        self.executor.operation_ended();
        let _activity = self.executor.publish_activity(&operation.op);
        self.monitor.operation_began(&operation.op);
        let failure = tokio::select! {
            biased;
            result = self.run(&operation) => result.err(),
            () = sleep_until(operation.until) => Some(Failure::TimedOut),
            // The server hangs. Return without the usual probe, which would hang as well.
            () = self.monitor.wait_for_hang(&operation.op) => {
                return OperationResult { failure: Some(Failure::TimedOut), found: Observation::NOTHING, recovered_to: None };
            }
        };
        let observation = tokio::select! {
            biased;
            observation = self.probe() => observation,
            // A slow disk must not turn a successful kill into a timeout.
            () = sleep_until(operation.until), if operation.op == Op::Kill && failure.is_none() => Observation::NOTHING,
        };
        self.monitor.operation_ended(&operation.op);
        let wrong_timeline = operation.op == Op::Promote
            && matches!(&observation.instance, Instance::Primary { data, .. } if data.position.epoch != operation.epoch);
        let failure = failure.map(|failure| if wrong_timeline { Failure::WrongTimeline } else { failure });
        let mut recovered_to = None;
        if operation.op == Op::StartInPlace && failure.is_none() {
            // Crash recovery ends with a checkpoint. A later one only makes this position too high.
            recovered_to = self.ctx.postgres.redo_lsn(probe_deadline()).await.ok().map(Lsn);
        }
        OperationResult { failure, found: observation, recovered_to }
    }

    async fn report(&self) -> Observation {
        self.executor.operation_ended();
        tokio::select! {
            biased;
            () = self.guard.postmaster_exit() => self.monitor.mark_changed(),
            () = self.reconfigurer.changed() => {}
            () = self.monitor.wait() => {}
        }
        self.await_resumption().await;
        self.reconfigurer.apply().await;
        let observation = self.probe().await;
        self.executor.note_idle();
        let is_primary = matches!(observation.instance, Instance::Primary { .. });
        if self.monitor.interval() > RETRY_INTERVAL {
            self.check_sessions(is_primary);
        }
        if self.slots.configure(&observation.instance).await {
            self.follower.settings_changed();
        }
        self.follower.maintain(&observation.instance).await;
        self.slots.maintain(&observation.instance, is_primary);
        observation
    }

    async fn examine(&self, inquiry: Inquiry) -> Answer {
        examine(&self.ctx, inquiry).await.unwrap_or_else(|error| {
            tracing::warn!(%error, "could not examine the data directory after the crash");
            Answer::Unknown
        })
    }

    async fn arm(&self, epoch: Epoch, until: Time) -> Guard {
        self.reconfigurer.update_watchdog();
        self.guard.allow_suspension(
            self.ctx.with_node(|node| node.config().suspend_timeout.is_some()) == Some(true),
        );
        self.guard.arm(epoch, until).await
    }

    async fn suspend(&self, epoch: Epoch, until: Time) -> Guard {
        self.guard.suspend(epoch, until).await
    }

    async fn suspend_early(&self, is_suspended: bool) {
        self.guard.suspend_early(is_suspended).await;
    }

    fn busy_guard(&self) -> Option<Guard> {
        self.guard.state_if_busy()
    }

    async fn guard(&self) -> Guard {
        self.guard.next_state().await
    }
}
