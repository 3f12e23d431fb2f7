//! Collects the signals from which the core's [`Signals::is_working`] decides whether PostgreSQL hangs.

use super::storage::StorageCheck;
use crate::context::Context;
use crate::timing::FAST_PROBE_INTERVAL;
use primacy_core::instance::{Instance, Op};
use primacy_core::policy::supervision::{CrashRecovery, RecoveryActivity, hang_timeout, write_timeout};
use primacy_core::signals::Signals;
use primacy_core::{Input, Span, Time};
use primacy_member::host::clock::{deadline, now, sleep};
use primacy_member::log::standing;
use primacy_postgres::{Activity, Error, Instant, Position, ServerStatus, names};
use std::cell::{Cell, RefCell};

/// The interval between test connections while the sessions answer and the postmaster looks normal.
const PING_INTERVAL: Span = Span::secs(60);

/// The timeout of such a test connection.
const PING_TIMEOUT: Span = Span::secs(1);

/// The interval between health checks during an operation.
const OPERATION_CHECK_INTERVAL: Span = Span::millis(500);

/// How long crash recovery may make no progress.
const RECOVERY_STALL: Span = Span::secs(primacy_postgres::STALL_TIMEOUT.as_secs());

/// The health signals of earlier probes.
#[derive(Default)]
struct History {
    position: Option<Position>,
    /// When the last test connection succeeded; `None` if it failed.
    pinged: Option<Time>,
    /// The crash recovery in progress, and the server's activity when it last advanced.
    recovery: Option<(CrashRecovery, Activity)>,
}

/// Checks whether a running server and its storage are working.
pub(super) struct HealthCheck {
    ctx: Context,
    storage: StorageCheck,
    volumes: StorageCheck,
    /// Whether the node has been told that the storage fails.
    has_fault: Cell<bool>,
    history: RefCell<History>,
}

impl HealthCheck {
    /// Starts the storage checks' threads.
    pub(super) fn new(ctx: Context) -> HealthCheck {
        let storage = StorageCheck::start(ctx.data_dir.clone());
        let volumes = StorageCheck::of_volumes(ctx.data_dir.clone());
        HealthCheck { ctx, storage, volumes, has_fault: Cell::default(), history: RefCell::default() }
    }

    /// Requests test writes if hang detection is on, and tells the node whether the last ones have failed.
    pub(crate) fn check_storage(&self, instance: &Instance) {
        let is_enabled = self.ctx.settings().core.health_age > Span::ZERO;
        if is_enabled && instance.is_running() {
            self.volumes.request_round();
            if matches!(instance, Instance::Primary { .. }) || self.storage.fault().is_some() {
                self.storage.request_round();
            }
        }
        let fault = self.storage.fault().or_else(|| self.volumes.fault()).filter(|_| is_enabled);
        if self.has_fault.replace(fault.is_some()) == fault.is_some() {
            return;
        }
        self.ctx.status.tell(Input::StorageFails(fault.is_some()));
        let Some(fault) = fault else { return standing::resolve("storage") };
        tracing::error!(
            standing = "storage",
            "could not write to {fault}; check the kernel's log, stop the agent, and repair the file system"
        );
    }

    /// Fails if a server that has answered the probe is nevertheless not working.
    pub(super) async fn check(&self, probe: &ServerStatus, by: Instant) -> Result<(), Error> {
        let History { position, mut pinged, .. } = self.history.take();
        let mut signals = self.storage_signals(&Op::Probe);
        signals.session_answered = true;
        // Advancing WAL counts as a sign of health only on a primary. A standby can keep receiving WAL while
        // its postmaster hangs, but could not be promoted.
        signals.wal_advanced = !probe.in_recovery && position.is_some_and(|before| before < probe.position);
        let due = pinged.is_none_or(|at| now().since(at) >= PING_INTERVAL);
        if !signals.wal_advanced && (due || self.ctx.postgres.postmaster_is_blocked()) {
            signals.postmaster_stalled =
                !self.ctx.postgres.is_responsive(by.min(deadline(PING_TIMEOUT))).await;
            pinged = (!signals.postmaster_stalled).then(now);
        }
        self.history.replace(History { position: Some(probe.position), pinged, recovery: None });
        self.verdict(signals)
    }

    /// Fails if a server whose probe has failed with `error` shows no other sign of working.
    pub(crate) async fn check_without_sql(&self, error: &Error, by: Instant) -> Result<(), Error> {
        let in_crash_recovery =
            error.is_starting() && !self.ctx.data_dir.join(names::STANDBY_SIGNAL).exists();
        let mut signals =
            if in_crash_recovery { self.recovery_signals() } else { self.storage_signals(&Op::Probe) };
        signals.waits_for_cpu = self.ctx.postgres.waits_for_cpu();
        if signals.is_working() {
            return Ok(());
        }
        let replied = async {
            signals.server_replied = error.is_starting() || self.ctx.postgres.ping(by).await.is_ok();
            signals.is_working()
        };
        let advanced = tokio::select! {
            true = replied => false,
            advanced = self.wal_advances(by) => advanced,
        };
        signals.wal_advanced = advanced;
        self.verdict(signals)
    }

    /// Returns when the server has shown no sign of working for `health_age` during `op`.
    pub(crate) async fn wait_for_hang(&self, op: &Op) {
        // Most operations finish before the first check.
        sleep(FAST_PROBE_INTERVAL).await;
        loop {
            // The timeout is read for each check, because a reload can enable or change it during a long operation.
            if let Some(timeout) = hang_timeout(op, self.ctx.settings().core.health_age)
                && let Err(error) = self.check_during(op, deadline(timeout)).await
            {
                return tracing::warn!("PostgreSQL is hung; aborting the attempt to {op}: {error}");
            }
            sleep(OPERATION_CHECK_INTERVAL).await;
        }
    }

    async fn check_during(&self, op: &Op, by: Instant) -> Result<(), Error> {
        self.storage.request_round();
        let mut signals = self.storage_signals(op);
        let replied = async {
            signals.server_replied = self.ctx.postgres.is_responsive(by).await;
            signals.is_working()
        };
        let advanced = tokio::select! {
            biased;
            true = replied => (false, false),
            true = self.wal_advances(by) => (true, false),
            advanced = self.activity_advances(by) => (false, advanced),
        };
        (signals.wal_advanced, signals.recovery_advanced) = advanced;
        self.verdict(signals)
    }

    /// Whether a primary's WAL files grow before the deadline.
    async fn wal_advances(&self, by: Instant) -> bool {
        let mut first = None;
        while Instant::now() < by && self.ctx.postgres.postmaster_pid().is_some() {
            tokio::time::sleep_until(by.min(deadline(FAST_PROBE_INTERVAL))).await;
            if let Ok(observed) = self.ctx.postgres.observe(by).await
                && !observed.in_recovery
                && *first.get_or_insert(observed.position) < observed.position
            {
                return true;
            }
        }
        false
    }

    /// Whether recovery or a checkpoint makes progress before the deadline.
    async fn activity_advances(&self, by: Instant) -> bool {
        let mut first = None;
        while Instant::now() < by {
            tokio::time::sleep_until(by.min(deadline(FAST_PROBE_INTERVAL))).await;
            let activity = self.ctx.postgres.activity();
            if activity.advanced_since(first.get_or_insert_with(|| activity.clone())) {
                return true;
            }
        }
        false
    }

    /// The signals of a primary that rejects connections during crash recovery.
    fn recovery_signals(&self) -> Signals {
        let current = self.ctx.postgres.activity();
        let mut history = self.history.borrow_mut();
        let (recovery, previous) = history
            .recovery
            .get_or_insert_with(|| (CrashRecovery::new(now(), RECOVERY_STALL), current.clone()));
        let activity = if current.advanced_since(previous) {
            RecoveryActivity::Advanced
        } else if current.waits_for_disk() {
            RecoveryActivity::WaitsForDisk
        } else {
            RecoveryActivity::Idle
        };
        if activity != RecoveryActivity::Idle {
            *previous = current;
        }
        let mut signals = recovery.observe(now(), activity, &self.ctx.settings().core);
        signals.storage_stalled = self.storage_signals(&Op::StartInPlace).storage_stalled;
        signals
    }

    fn storage_signals(&self, op: &Op) -> Signals {
        let mut signals = Signals::default();
        let timeout = write_timeout(op, self.ctx.settings().core.health_age);
        signals.storage_stalled = self.storage.stalled_write(timeout).is_some();
        signals
    }

    fn verdict(&self, mut signals: Signals) -> Result<(), Error> {
        // This reads the state of every backend, so an ordinary probe skips it.
        signals.waits_for_cpu = !signals.is_working() && self.ctx.postgres.waits_for_cpu();
        if signals.is_working() {
            return Ok(());
        }
        Err(Error::Unfit(if signals.storage_stalled {
            format!("a test write to {} hangs; check the storage", self.ctx.data_dir.display())
        } else if signals.recovering {
            "crash recovery has stalled or has exceeded primary_start_timeout".to_owned()
        } else {
            "the postmaster does not reply to connections, and no WAL is written".to_owned()
        }))
    }
}
