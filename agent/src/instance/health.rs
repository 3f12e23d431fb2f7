//! Collects the signals from which the core's [`Signals::is_working`] decides whether PostgreSQL hangs.

use super::{BUSY, InstanceManager};
use crate::host::clock::{BootClock, instant, now};
use primacy_core::instance::Op;
use primacy_core::signals::Signals;
use primacy_core::{Span, Time};
use primacy_driver::Clock;
use primacy_postgres::{Activity, Error, Instant, Position, Probe};

/// The interval between test connections while the sessions answer and the postmaster looks normal.
const PING_INTERVAL: Span = Span::secs(60);

/// The interval between two samples of the WAL position, and between test connections during an operation.
const SAMPLE: Span = Span::millis(500);

/// How long crash recovery may stand still.
const RECOVERY_STALL: Span = Span::secs(primacy_postgres::STALL.as_secs());

/// How long a test write may take while a checkpoint or recovery keeps the storage busy.
const FLUSHING: Span = Span::secs(30);

/// What earlier probes have observed.
#[derive(Default)]
pub(super) struct History {
    position: Option<Position>,
    /// When the last test connection succeeded; `None` if it failed.
    pinged: Option<Time>,
    recovery: Option<Recovery>,
}

/// A period in which a primary rejects all connections.
struct Recovery {
    began: Time,
    advanced: Time,
    activity: Activity,
}

impl InstanceManager {
    /// Fails if a server that has answered the probe is nevertheless not working.
    pub(super) async fn check_health(&self, standing: &Probe, by: Instant) -> Result<(), Error> {
        let History { position, mut pinged, .. } = self.health.take();
        let mut signals = self.storage_signals(&Op::Look);
        signals.session_answered = true;
        // A standby cannot be promoted without its postmaster, however much WAL it receives.
        signals.wal_advanced =
            !standing.in_recovery && position.is_some_and(|before| before < standing.position);
        let due = pinged.is_none_or(|at| now().since(at) >= PING_INTERVAL);
        if !signals.wal_advanced && (due || self.postgres.postmaster_is_blocked()) {
            signals.postmaster_stalled =
                !self.postgres.answers(by.min(instant(now() + SAMPLE.times(2)))).await;
            pinged = (!signals.postmaster_stalled).then(now);
        }
        self.health.replace(History { position: Some(standing.position), pinged, recovery: None });
        self.verdict(signals)
    }

    /// Fails if a server whose probe has failed with this error shows no other sign of working.
    pub(super) async fn check_health_without_sql(&self, error: &Error, by: Instant) -> Result<(), Error> {
        let mut signals = self.storage_signals(&Op::Look);
        if error.is_starting() && !self.settings.postgres.data_dir.join("standby.signal").exists() {
            signals = self.recovery_signals();
        }
        let replied = async {
            signals.server_replied = error.is_starting() || self.postgres.ping(by).await.is_ok();
            signals.is_working()
        };
        let advanced = tokio::select! {
            true = replied => false,
            advanced = self.wal_advances(by) => advanced,
        };
        signals.wal_advanced = advanced;
        self.verdict(signals)
    }

    /// Whether a primary's WAL files grow before the deadline.
    async fn wal_advances(&self, by: Instant) -> bool {
        let mut first = None;
        while Instant::now() < by && self.postgres.postmaster().is_some() {
            tokio::time::sleep_until(by.min(instant(now() + BUSY))).await;
            if let Ok(observed) = self.postgres.observe(by).await
                && !observed.in_recovery
                && *first.get_or_insert(observed.position) < observed.position
            {
                return true;
            }
        }
        false
    }

    /// Rejections count as replies until recovery has stalled or has exceeded `primary_start_timeout`.
    fn recovery_signals(&self) -> Signals {
        let (activity, mut history) = (self.postgres.activity(), self.health.borrow_mut());
        let begin = || Recovery { began: now(), advanced: now(), activity: activity.clone() };
        let recovery = history.recovery.get_or_insert_with(begin);
        let advanced = activity.advanced_since(&recovery.activity);
        if advanced || activity.waits_for_disk() {
            (recovery.advanced, recovery.activity) = (now(), activity);
        }
        let config = &self.settings.core;
        let overdue = config.restarts_max == 0 || now().since(recovery.began) >= config.start_patience;
        let mut signals = self.storage_signals(&Op::StartInPlace);
        signals.recovering = overdue || now().since(recovery.advanced) >= RECOVERY_STALL;
        signals.recovery_advanced = advanced && !overdue;
        signals
    }

    fn storage_signals(&self, op: &Op) -> Signals {
        let mut signals = Signals::default();
        signals.storage_stalled =
            self.storage.hangs(longest_write(op, self.settings.core.health_age)).is_some();
        signals
    }

    fn verdict(&self, signals: Signals) -> Result<(), Error> {
        if signals.is_working() {
            return Ok(());
        }
        Err(Error::Unfit(if signals.storage_stalled {
            format!("a test write to {} hangs; check the storage", self.settings.postgres.data_dir.display())
        } else if signals.recovering {
            "crash recovery has stalled or has exceeded primary_start_timeout".to_owned()
        } else {
            "the postmaster does not reply to connections, and no WAL is written".to_owned()
        }))
    }

    /// Returns when the server has shown no sign of working for `health_age` during this operation.
    pub(super) async fn hangs(&self, op: &Op) {
        let age = self.settings.core.health_age;
        if age == Span::ZERO || !(op.needs_running_server() || *op == Op::StartInPlace) {
            return std::future::pending().await;
        }
        // Most operations are done by then.
        BootClock.sleep_until(now() + BUSY).await;
        loop {
            self.storage.look(true);
            let (mut signals, by) = (self.storage_signals(op), instant(now() + age));
            let replied = async {
                signals.server_replied = self.postgres.answers(by).await;
                signals.is_working()
            };
            let advanced = tokio::select! {
                biased;
                true = replied => (false, false),
                true = self.wal_advances(by) => (true, false),
                advanced = self.activity_advances(by) => (false, advanced),
            };
            (signals.wal_advanced, signals.recovery_advanced) = advanced;
            if let Err(why) = self.verdict(signals) {
                return tracing::warn!("could not {op}: {why}");
            }
            BootClock.sleep_until(now() + SAMPLE).await;
        }
    }

    /// Whether recovery or a checkpoint makes progress before the deadline.
    async fn activity_advances(&self, by: Instant) -> bool {
        let mut first = None;
        while Instant::now() < by {
            tokio::time::sleep_until(by.min(instant(now() + BUSY))).await;
            let activity = self.postgres.activity();
            if activity.advanced_since(first.get_or_insert_with(|| activity.clone())) {
                return true;
            }
        }
        false
    }
}

/// How long a test write may take during this operation. An operation that writes a lot delays other writes.
fn longest_write(op: &Op, health_age: Span) -> Span {
    let usual = health_age.times(2);
    let flushes = matches!(op, Op::Checkpoint | Op::Require(_) | Op::Stop | Op::StartInPlace);
    if flushes { FLUSHING.max(usual) } else { usual }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stop_that_keeps_the_storage_busy_is_no_hang() {
        let (age, busy) = (Span::secs(3), Span::secs(20));
        assert!(longest_write(&Op::Stop, age) > busy && longest_write(&Op::Checkpoint, age) > busy);
        assert!(longest_write(&Op::Promote, age) < busy);
        assert_eq!(longest_write(&Op::Stop, Span::secs(60)), Span::secs(120), "never less than usual");
    }
}
