//! Invariant I24: the agent intervenes in its PostgreSQL server exactly when necessary.
//!
//! - Outside maintenance mode no managed server keeps running without a guard, and no other server is ever killed.
//! - A stalled standby is reconnected at regular intervals; one that streams or has no source never is.
//! - A standby whose limits are too low is restarted at the first opportunity, but never in maintenance mode.
//! - An operation on a hung server is aborted; a kill, a clone, or a flush on slow storage is not.
//! - A rewind is abandoned after five minutes of failed recovery, and not earlier.
//!
//! The decisions of [`primacy_core::policy::supervision`] are checked against the state of each host. The faults that
//! the world does not model are drawn here: broken replication connections, raised limits and failed recoveries.

use crate::rng::Rng;
use crate::world::World;
use crate::world::host::Host;
use crate::world::postgres::Process;
use primacy_core::instance::{Instance, Op};
use primacy_core::policy::supervision::{
    CrashRecovery, RecoveryActivity, ReplayPause, ReplicationStall, RewindRecovery, Unguarded,
    handle_unguarded, hang_timeout, write_timeout,
};
use primacy_core::{Config, Span, Time};

/// The state of the checks for each host.
#[derive(Clone, Debug, Default)]
pub(super) struct Check {
    hosts: Vec<(Stall, Limits, Rewind)>,
}

impl Check {
    pub(super) fn advance(&mut self, world: &World, rng: &mut Rng) -> Result<(), String> {
        self.hosts.resize_with(world.hosts.len(), Default::default);
        for (host, (stall, limits, rewind)) in world.hosts.iter().zip(&mut self.hosts) {
            let Some(node) = host.running() else { continue };
            check_unguarded(host, rng)
                .and_then(|()| check_hang(host, node.config(), rng))
                .and_then(|()| check_crash_recovery(node.config(), rng))
                .and_then(|()| stall.check(Time(world.now), node.instance(), rng))
                .and_then(|()| limits.check(host, rng))
                .and_then(|()| rewind.check(rng))
                .map_err(|violation| format!("{} {violation}", node.config().me))?;
        }
        Ok(())
    }
}

/// Checks what would happen to the running server if the agent and its guard died now and the agent restarted.
fn check_unguarded(host: &Host, rng: &mut Rng) -> Result<(), &'static str> {
    if host.postgres.process == Process::Down {
        return Ok(());
    }
    let is_managed = !rng.permille(100);
    let survives = handle_unguarded(is_managed, host.paused) != Unguarded::Kill;
    match (survives, is_managed && !host.paused) {
        (true, true) => Err("would leave PostgreSQL running without fencing"),
        (false, false) => Err("would kill a server that an operator started"),
        _ => Ok(()),
    }
}

/// Checks the operation in progress, with a test write that is delayed by up to 25 s if the operation flushes buffers.
fn check_hang(host: &Host, config: &Config, rng: &mut Rng) -> Result<(), &'static str> {
    let Some((_, operation)) = &host.order else { return Ok(()) };
    let (op, age) = (&operation.op, config.health_age);
    let watched = hang_timeout(op, age);
    if age == Span::ZERO || *op == Op::Kill || op.replaces_data() {
        return watched.map_or(Ok(()), |_| Err("would abort an operation that must not be aborted"));
    }
    let blocks_failover = matches!(op, Op::Promote | Op::CloseSources | Op::Stop | Op::StartInPlace);
    if blocks_failover && host.postgres.hangs() && watched.is_none_or(|timeout| timeout > age) {
        return Err("waits for a hung server for longer than health_age");
    }
    if matches!(op, Op::Checkpoint | Op::Stop) && Span::secs(rng.between(0, 25)) > write_timeout(op, age) {
        return Err("aborts a checkpoint because it keeps the storage busy");
    }
    Ok(())
}

/// Checks one probe of a crash recovery that advanced until some time, and has been idle since.
fn check_crash_recovery(config: &Config, rng: &mut Rng) -> Result<(), &'static str> {
    const STALL_TIMEOUT: Span = Span::secs(20);
    let (busy, idle) = (Span::secs(rng.between(0, 400)), Span::secs(rng.between(0, 40)));
    let mut recovery = CrashRecovery::new(Time(0), STALL_TIMEOUT);
    recovery.observe(Time(0) + busy, RecoveryActivity::Advanced, config);
    let mut signals = recovery.observe(Time(0) + busy + idle, RecoveryActivity::Idle, config);
    signals.server_replied = true;
    let allowed = if config.restarts_max == 0 { Span::ZERO } else { config.start_timeout };
    match (signals.is_working(), idle < STALL_TIMEOUT && busy + idle < allowed) {
        (true, false) => Err("keeps waiting for a crash recovery that has stalled or is overdue"),
        (false, true) => Err("gives up on a crash recovery that is making progress in time"),
        _ => Ok(()),
    }
}

/// A standby's replication connection.
#[derive(Clone, Debug, Default)]
struct Stall {
    policy: ReplicationStall,
    /// This check has injected a broken connection, even if the simulated world shows the standby as
    /// streaming.
    broken: bool,
    /// Since when every probe has found the standby not streaming, without a reconnection.
    unattended_since: Option<Time>,
}

impl Stall {
    fn check(&mut self, now: Time, instance: &Instance, rng: &mut Rng) -> Result<(), &'static str> {
        self.broken ^= rng.permille(150);
        let mut instance = instance.clone();
        if let Instance::Standby { streaming, .. } = &mut instance {
            *streaming &= !self.broken;
        }
        self.policy.observe(&instance, now);
        let reconnected = self.policy.take_retry(now).is_some();
        if !matches!(instance, Instance::Standby { source: Some(_), streaming: false, .. }) {
            self.unattended_since = None;
            // A reconnection after a failed probe is allowed, because the standby may still be stalled.
            let needless = reconnected && instance != Instance::Unknown;
            return if needless {
                Err("reconnects a server that streams or must receive no WAL")
            } else {
                Ok(())
            };
        }
        let since =
            *self.unattended_since.insert(self.unattended_since.filter(|_| !reconnected).unwrap_or(now));
        if now.since(since) >= Span::secs(5) { Err("does not reconnect a stalled standby") } else { Ok(()) }
    }
}

/// A standby whose limits, such as `max_connections`, may be lower than the primary's.
#[derive(Clone, Debug, Default)]
struct Limits {
    policy: ReplayPause,
    too_low: bool,
}

impl Limits {
    fn check(&mut self, host: &Host, rng: &mut Rng) -> Result<(), &'static str> {
        let is_standby = matches!(host.postgres.process, Process::Recovery(_));
        self.too_low = is_standby && (self.too_low || rng.permille(100));
        self.policy.observe(self.too_low);
        // The probe that follows an operation observes the pause, but the agent acts only between operations.
        if host.order.is_some() || rng.permille(200) {
            return Ok(());
        }
        if self.policy.must_compare_limits(host.paused) {
            if host.paused {
                return Err("restarts a standby in maintenance mode");
            }
            self.policy.limits_compared();
            // The restart applies the primary's limits, and the next probe finds replay running.
            self.too_low = false;
            self.policy.observe(false);
        }
        if self.too_low && !host.paused {
            Err("leaves a standby paused with limits that are too low")
        } else {
            Ok(())
        }
    }
}

/// Attempts at the recovery before a rewind, on a clock of their own: a whole run is shorter than the timeout.
#[derive(Clone, Debug, Default)]
struct Rewind {
    policy: RewindRecovery,
    now: Time,
    /// The time since the first of the current consecutive failures.
    failing_for: Option<Span>,
}

impl Rewind {
    fn check(&mut self, rng: &mut Rng) -> Result<(), &'static str> {
        let pause = Span::secs(rng.between(1, 120));
        self.now = self.now + pause;
        if rng.permille(150) {
            self.policy.succeeded();
            self.failing_for = None;
            return Ok(());
        }
        let failing_for = self.failing_for.map_or(Span::ZERO, |before| before + pause);
        let abandoned = self.policy.failed(self.now);
        self.failing_for = (!abandoned).then_some(failing_for);
        match (abandoned, failing_for >= Span::secs(300)) {
            (true, false) => Err("re-clones although recovery has not been failing for five minutes"),
            (false, true) => Err("keeps retrying a rewind whose recovery has been failing for five minutes"),
            _ => Ok(()),
        }
    }
}
