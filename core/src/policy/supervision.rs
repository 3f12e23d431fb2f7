//! When the agent intervenes in the local PostgreSQL server without an operation from the core.
//!
//! | situation | decision |
//! |---|---|
//! | PostgreSQL runs without a guard when the agent starts | [`handle_unguarded`] |
//! | a standby receives no WAL from its source | [`ReplicationStall`] |
//! | a standby's WAL replay is paused | [`ReplayPause`] |
//! | a standby delays its WAL replay | [`ReplayDelay`] |
//! | the server may be hung during an operation | [`hang_timeout`], [`write_timeout`], [`CrashRecovery`] |
//! | crash recovery before a rewind keeps failing | [`RewindRecovery`] |
//!
//! The agent collects the observations and supplies the time.

use super::signals::Signals;
use crate::protocol::instance::Instance;
use crate::protocol::operation::Op;
use crate::types::{Config, Lsn, Span, Time};

/// What to do with a PostgreSQL server that is running without a guard when the agent starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unguarded {
    /// Do not touch the server: its data directory does not belong to Primacy.
    LeaveAlone,
    /// Keep the server running under a new guard: an operator started it in maintenance mode.
    StartGuard,
    /// Kill the server: it may be writable, and nothing would stop it when its lease expires.
    Kill,
}

/// Decides about an unguarded server. `is_managed` means that its data directory has Primacy's state file.
pub fn handle_unguarded(is_managed: bool, in_maintenance: bool) -> Unguarded {
    if !is_managed {
        Unguarded::LeaveAlone
    } else if in_maintenance {
        Unguarded::StartGuard
    } else {
        Unguarded::Kill
    }
}

/// Decides when to reconnect a standby that has a source but does not stream from it.
#[derive(Clone, Debug, Default)]
pub struct ReplicationStall {
    /// When the stall began.
    since: Option<Time>,
    /// Since when the standby has been streaming again, while that is too short to end the stall.
    streaming_since: Option<Time>,
    last_retry: Option<Time>,
    last_warning: Option<Time>,
}

impl ReplicationStall {
    /// The time until the first reconnection, and between later ones.
    pub const RETRY_INTERVAL: Span = Span::secs(5);

    /// Streaming must last this long to end a stall. A source that has removed the WAL accepts the connection, too, and
    /// then closes it.
    const STABLE_AFTER: Span = Span::secs(1);

    /// The interval between two warnings about one stall.
    const WARNING_INTERVAL: Span = Span::secs(60);

    /// Records the result of a probe.
    pub fn observe(&mut self, instance: &Instance, now: Time) {
        match instance {
            Instance::Standby { source: Some(_), streaming: false, .. } => {
                self.since = self.since.or(Some(now));
                self.streaming_since = None;
            }
            Instance::Standby { source: Some(_), .. } if self.since.is_some() => {
                if now.since(*self.streaming_since.get_or_insert(now)) >= Self::STABLE_AFTER {
                    *self = ReplicationStall::default();
                }
            }
            // A failed probe says nothing about replication.
            Instance::Unknown => {}
            Instance::Standby { .. }
            | Instance::Primary { .. }
            | Instance::Stopped { .. }
            | Instance::Absent
            | Instance::Incomplete
            | Instance::Foreign(_) => *self = ReplicationStall::default(),
        }
    }

    /// Whether a stall has begun and streaming has not been stable since.
    pub fn is_stalled(&self) -> bool {
        self.since.is_some()
    }

    /// If a reconnection is due, records it and returns the duration of the stall.
    pub fn take_retry(&mut self, now: Time) -> Option<Span> {
        let since = self.since?;
        if self.streaming_since.is_some() {
            return None;
        }
        if now.since(self.last_retry.unwrap_or(since)) < Self::RETRY_INTERVAL {
            return None;
        }
        self.last_retry = Some(now);
        Some(now.since(since))
    }

    /// If a warning is due, records it and returns `true`.
    pub fn take_warning(&mut self, now: Time) -> bool {
        let due = self.last_warning.is_none_or(|at| now.since(at) >= Self::WARNING_INTERVAL);
        if due {
            self.last_warning = Some(now);
        }
        due
    }
}

/// Decides when to check whether a standby's replay is paused because of its limits.
///
/// PostgreSQL pauses replay when the primary raises a limit such as `max_connections` above the standby's, and the
/// standby would then shut down on promotion. The agent compares the limits once per pause, and restarts a standby whose
/// limits are too low. Any other pause was requested by an operator and is left alone.
#[derive(Clone, Debug, Default)]
pub struct ReplayPause {
    paused: bool,
    compared: bool,
}

impl ReplayPause {
    /// Records whether a probe found replay paused.
    pub fn observe(&mut self, paused: bool) {
        self.compared &= paused;
        self.paused = paused;
    }

    /// Whether the limits must be compared now. In maintenance mode that is postponed, because no restart is allowed.
    pub fn must_compare_limits(&self, in_maintenance: bool) -> bool {
        self.paused && !self.compared && !in_maintenance
    }

    /// Records that the limits have been compared for the current pause.
    pub fn limits_compared(&mut self) {
        self.compared = true;
    }
}

/// Decides whether `recovery_min_apply_delay` explains why a standby does not stream.
///
/// PostgreSQL starts a WAL receiver only when replay has run out of local WAL. After a restart or a failover, a delayed
/// standby therefore stays disconnected for up to its delay. That is no stall, and no reason to re-clone it.
#[derive(Clone, Debug, Default)]
pub struct ReplayDelay {
    configured: bool,
    has_local_wal: bool,
    replayed: Option<Lsn>,
}

impl ReplayDelay {
    /// Records whether a delay is set, whether replay is waiting for it to pass, and the replay position.
    pub fn observe(&mut self, configured: bool, waiting: bool, replayed: Lsn) {
        let advanced = self.replayed.replace(replayed).is_some_and(|before| before != replayed);
        self.configured = configured;
        self.has_local_wal = configured && (waiting || advanced);
    }

    /// Whether a delay is set.
    pub fn is_configured(&self) -> bool {
        self.configured
    }

    /// Whether delayed replay is still working through WAL that the standby already has.
    pub fn has_local_wal(&self) -> bool {
        self.has_local_wal
    }
}

/// How long the server may show no sign of working during `op` before the operation is aborted. `None` means never:
/// hang detection is off, or the operation does not depend on a responsive server.
pub fn hang_timeout(op: &Op, health_age: Span) -> Option<Span> {
    let depends_on_server = op.needs_running_server() || *op == Op::StartInPlace;
    if depends_on_server && health_age > Span::ZERO { Some(health_age) } else { None }
}

/// How long a test write may take during `op` before the storage counts as hung. An operation that flushes many buffers
/// delays all other writes, so it gets more time.
pub fn write_timeout(op: &Op, health_age: Span) -> Span {
    const WHILE_FLUSHING: Span = Span::secs(30);
    let usual = health_age.times(2);
    let flushes = matches!(op, Op::Checkpoint | Op::Require(_) | Op::Stop | Op::StartInPlace);
    if flushes { WHILE_FLUSHING.max(usual) } else { usual }
}

/// What a recovering server has done since the previous probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecoveryActivity {
    /// Recovery has made measurable progress.
    Advanced,
    /// There is no progress, but a process is waiting for the disk.
    WaitsForDisk,
    /// There is no sign of work.
    Idle,
}

/// Decides how long a primary that rejects connections during crash recovery still counts as working.
#[derive(Clone, Debug)]
pub struct CrashRecovery {
    began: Time,
    last_active: Time,
    stall_timeout: Span,
}

impl CrashRecovery {
    /// Starts to track a recovery, which has stalled once it has been idle for `stall_timeout`.
    pub fn new(now: Time, stall_timeout: Span) -> CrashRecovery {
        CrashRecovery { began: now, last_active: now, stall_timeout }
    }

    /// Records a probe and returns the recovery's signals. The server's rejections count as replies until recovery has
    /// stalled or has exceeded `primary_start_timeout`.
    pub fn observe(&mut self, now: Time, activity: RecoveryActivity, config: &Config) -> Signals {
        if activity != RecoveryActivity::Idle {
            self.last_active = now;
        }
        let overdue = config.restarts_max == 0 || now.since(self.began) >= config.start_timeout;
        Signals {
            recovering: overdue || now.since(self.last_active) >= self.stall_timeout,
            recovery_advanced: activity == RecoveryActivity::Advanced && !overdue,
            ..Signals::default()
        }
    }
}

/// Decides when to abandon a rewind because the crash recovery that must precede it keeps failing.
///
/// The cause may be temporary, such as a full disk or a lack of memory, and would then make a clone fail as well. So the
/// recovery is retried for a while before the data directory is re-cloned.
#[derive(Clone, Debug, Default)]
pub struct RewindRecovery {
    failing_since: Option<Time>,
}

impl RewindRecovery {
    /// How long recovery may keep failing.
    pub const TIMEOUT: Span = Span::secs(300);

    /// Records a failed recovery. Returns whether to abandon the rewind.
    pub fn failed(&mut self, now: Time) -> bool {
        let abandon = now.since(*self.failing_since.get_or_insert(now)) >= Self::TIMEOUT;
        if abandon {
            self.failing_since = None;
        }
        abandon
    }

    /// Records that the data directory has recovered, so that earlier failures no longer count.
    pub fn succeeded(&mut self) {
        self.failing_since = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::instance::Data;
    use crate::types::{Epoch, Position, SystemId};
    use alloc::vec;
    use alloc::vec::Vec;

    fn at(second: u64) -> Time {
        Time(0) + Span::secs(second)
    }

    fn standby(streaming: bool) -> Instance {
        let data = Data { system: SystemId(1), position: Position::default(), forks: Default::default() };
        Instance::Standby {
            data,
            source: Some(("a".into(), Epoch(1))),
            streaming,
            ready: true,
            starved: false,
        }
    }

    /// The seconds of the retries and of the warnings, for a standby that is probed once a second.
    fn seconds(streams: impl Fn(u64) -> bool) -> (Vec<u64>, Vec<u64>) {
        let mut stall = ReplicationStall::default();
        let mut retried = Vec::new();
        let mut warned = Vec::new();
        for second in 0..=70 {
            let now = Time(0) + Span::secs(second);
            stall.observe(&standby(streams(second)), now);
            if stall.take_retry(now).is_some() {
                retried.push(second);
                if stall.take_warning(now) {
                    warned.push(second);
                }
            }
        }
        (retried, warned)
    }

    #[test]
    fn stall_is_retried_every_5_seconds_and_logged_once_a_minute() {
        let (retried, warned) = seconds(|_| false);
        assert_eq!(retried, (1..=14).map(|n| n * 5).collect::<Vec<_>>());
        assert_eq!(warned, [5, 65]);
    }

    #[test]
    fn streaming_ends_a_stall() {
        assert_eq!(seconds(|_| true), (vec![], vec![]));
        assert_eq!(seconds(|second| second % 5 > 2), (vec![], vec![]));
        assert_eq!(seconds(|second| second < 63).0, [68]);
    }

    #[test]
    fn stall_lasts_until_streaming_is_stable() {
        let mut stall = ReplicationStall::default();
        let on = [(0, false), (1, true), (2, true)].map(|(second, streams)| {
            stall.observe(&standby(streams), Time(0) + Span::secs(second));
            stall.is_stalled()
        });
        assert_eq!(on, [true, true, false]);
    }

    #[test]
    fn brief_streaming_does_not_end_a_stall() {
        let (retried, warned) = seconds(|second| second % 2 == 1);
        assert_eq!((retried[0], warned[0]), (6, 6));
    }

    #[test]
    fn standby_without_a_source_is_not_stalled() {
        let mut stall = ReplicationStall::default();
        stall.observe(&standby(false), Time(0));
        let Instance::Standby { data, .. } = standby(false) else { unreachable!() };
        stall.observe(
            &Instance::Standby { data, source: None, streaming: false, ready: true, starved: false },
            Time(0) + Span::secs(4),
        );
        assert_eq!(stall.take_retry(Time(0) + Span::secs(9)), None);
    }

    #[test]
    fn kills_only_a_managed_server_outside_maintenance_mode() {
        assert_eq!(handle_unguarded(true, false), Unguarded::Kill);
        assert_eq!(handle_unguarded(true, true), Unguarded::StartGuard);
        assert_eq!([false, true].map(|paused| handle_unguarded(false, paused)), [Unguarded::LeaveAlone; 2]);
    }

    #[test]
    fn limits_are_compared_once_per_pause_however_late() {
        let mut replay = ReplayPause::default();
        assert!(!replay.must_compare_limits(false));
        // The first probe to see the pause may follow an operation, or fall into maintenance mode.
        replay.observe(true);
        assert!(!replay.must_compare_limits(true));
        replay.observe(true);
        assert!(replay.must_compare_limits(false));
        replay.limits_compared();
        replay.observe(true);
        assert!(!replay.must_compare_limits(false));
        replay.observe(false);
        replay.observe(true);
        assert!(replay.must_compare_limits(false));
    }

    #[test]
    fn delayed_replay_has_local_wal_while_it_waits_or_advances() {
        let mut delay = ReplayDelay::default();
        let probes = [(true, true, 1), (true, false, 2), (true, false, 2), (false, false, 3)];
        let found = probes.map(|(configured, waiting, replayed)| {
            delay.observe(configured, waiting, Lsn(replayed));
            delay.has_local_wal()
        });
        assert_eq!(found, [true, true, false, false]);
    }

    #[test]
    fn only_operations_that_need_the_server_are_aborted() {
        let age = Span::secs(3);
        assert_eq!(
            [Op::Promote, Op::Stop, Op::StartInPlace].map(|op| hang_timeout(&op, age)),
            [Some(age); 3]
        );
        assert_eq!(
            [Op::Kill, Op::StartStandby, Op::Clone("a".into())].map(|op| hang_timeout(&op, age)),
            [None; 3]
        );
        assert_eq!(hang_timeout(&Op::Promote, Span::ZERO), None);
    }

    #[test]
    fn a_stop_that_keeps_the_storage_busy_is_no_hang() {
        let age = Span::secs(3);
        let busy = Span::secs(20);
        assert!(write_timeout(&Op::Stop, age) > busy && write_timeout(&Op::Checkpoint, age) > busy);
        assert!(write_timeout(&Op::Promote, age) < busy);
        assert_eq!(write_timeout(&Op::Stop, Span::secs(60)), Span::secs(120), "never less than usual");
    }

    #[test]
    fn crash_recovery_works_until_it_stalls_or_is_overdue() {
        use RecoveryActivity::{Advanced, Idle, WaitsForDisk};
        let mut config = Config { start_timeout: Span::secs(100), ..Config::new("a".into(), Span::secs(5)) };
        let mut recovery = CrashRecovery::new(at(0), Span::secs(10));
        let mut works = |second, activity, config: &Config| {
            Signals { server_replied: true, ..recovery.observe(at(second), activity, config) }.is_working()
        };
        let probes = [(9, Idle), (10, Idle), (20, WaitsForDisk), (29, Idle), (99, Advanced), (100, Advanced)];
        assert_eq!(
            probes.map(|(second, it)| works(second, it, &config)),
            [true, false, true, true, true, false]
        );
        config.restarts_max = 0;
        assert!(CrashRecovery::new(at(0), Span::secs(10)).observe(at(0), Advanced, &config).recovering);
    }

    #[test]
    fn rewind_is_abandoned_after_five_minutes_of_failures() {
        let mut recovery = RewindRecovery::default();
        assert_eq!([0, 299, 300, 301].map(|second| recovery.failed(at(second))), [false, false, true, false]);
        recovery.succeeded();
        assert_eq!([700, 999, 1_000].map(|second| recovery.failed(at(second))), [false, false, true]);
    }
}
