//! Decides when a scheduled switchover, a scheduled restart or the end of maintenance mode is due, late or cancelled.
//!
//! Operators give these times on the wall clock, which can be stepped. No lease or fencing decision depends on it.

use crate::types::Span;

/// A scheduled switchover or restart that is overdue by more than this is cancelled, because it would interrupt clients
/// outside the window that the operator planned for.
pub const MAX_DELAY: Span = Span::secs(30);

/// A wall-clock time in microseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WallTime(pub i64);

impl WallTime {
    /// The time elapsed since `earlier`, or zero if `earlier` is in the future.
    fn since(self, earlier: WallTime) -> Span {
        if self > earlier { Span(self.0.abs_diff(earlier.0)) } else { Span::ZERO }
    }
}

/// The action to take for a scheduled request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Keep the request and evaluate it again later.
    Wait,
    /// Execute the request.
    Run,
    /// Discard the request and report the reason.
    Cancel(CancelReason),
}

/// Why a scheduled request is discarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CancelReason {
    /// It is overdue by more than [`MAX_DELAY`].
    Overdue,
    /// The switchover names a leader other than the current one.
    LeaderChanged,
    /// PostgreSQL was restarted after the restart was scheduled.
    AlreadyRestarted,
    /// The cluster is in maintenance mode.
    Paused,
    /// A condition of the restart, such as the role, does not hold.
    ConditionNotMet,
}

/// A switchover request found in the store.
#[derive(Clone, Copy, Debug)]
pub struct Switchover<'a> {
    /// The leader that is to hand over; `None` means any leader.
    pub leader: Option<&'a str>,
    /// The scheduled time; `None` means immediately.
    pub at: Option<WallTime>,
    /// How long this agent has known the request. It measures the delay of a request without a time.
    pub age: Span,
}

impl Switchover<'_> {
    /// Decides for the member `me`. Only a primary outside maintenance mode (`is_active_primary`) runs or cancels a
    /// switchover. It cancels one that names another leader at once, so that a later failback cannot revive it.
    pub fn decide(&self, me: &str, is_active_primary: bool, now: WallTime) -> Decision {
        if !is_active_primary {
            Decision::Wait
        } else if self.leader.is_some_and(|leader| leader != me) {
            Decision::Cancel(CancelReason::LeaderChanged)
        } else if self.at.is_some_and(|at| now < at) {
            Decision::Wait
        } else if self.at.map_or(self.age, |at| now.since(at)) > MAX_DELAY {
            Decision::Cancel(CancelReason::Overdue)
        } else {
            Decision::Run
        }
    }
}

/// A scheduled restart, together with the member's current state.
#[derive(Clone, Copy, Debug)]
pub struct Restart {
    /// The scheduled time.
    pub at: WallTime,
    /// PostgreSQL has reported everything that the other fields depend on. False shortly after the agent starts.
    pub state_known: bool,
    /// The postmaster's start time differs from the one recorded with the request.
    pub already_restarted: bool,
    /// The cluster is in maintenance mode.
    pub paused: bool,
    /// The request's conditions on role, version and pending settings hold.
    pub conditions_met: bool,
}

impl Restart {
    /// Decides whether to restart PostgreSQL at `now`.
    pub fn decide(&self, now: WallTime) -> Decision {
        if now.since(self.at) > MAX_DELAY {
            Decision::Cancel(CancelReason::Overdue)
        } else if now < self.at || !self.state_known {
            Decision::Wait
        } else if self.already_restarted {
            Decision::Cancel(CancelReason::AlreadyRestarted)
        } else if self.paused {
            Decision::Cancel(CancelReason::Paused)
        } else if !self.conditions_met {
            Decision::Cancel(CancelReason::ConditionNotMet)
        } else {
            Decision::Run
        }
    }
}

/// The maintenance mode keys of the dynamic configuration.
#[derive(Clone, Copy, Debug)]
pub struct Pause {
    /// `pause` is true.
    pub enabled: bool,
    /// The value of `pause_until`, if it is present and valid.
    pub until: Option<WallTime>,
    /// `pause_until` or `pause_reason` is present.
    pub has_details: bool,
}

impl Pause {
    /// Whether to remove the keys: maintenance mode has expired, however long ago, or it was ended by a tool such as
    /// `patronictl` that leaves the details behind.
    pub fn should_clear(&self, now: WallTime) -> bool {
        if self.enabled { self.until.is_some_and(|until| until <= now) } else { self.has_details }
    }
}

#[cfg(test)]
mod tests {
    use super::CancelReason::{AlreadyRestarted, ConditionNotMet, LeaderChanged, Overdue, Paused};
    use super::Decision::{Cancel, Run, Wait};
    use super::*;

    const AT: WallTime = WallTime(1_000_000_000);

    /// The times just before, at the start of, at the end of and just after the window that begins at [`AT`].
    fn around_window() -> [WallTime; 4] {
        [-1, 0, 30_000_000, 30_000_001].map(|offset| WallTime(AT.0 + offset))
    }

    #[test]
    fn switchover_runs_within_its_window_on_the_named_leader() {
        let request = Switchover { leader: Some("a"), at: Some(AT), age: Span::secs(9_999) };
        let decisions = |me, is_primary| around_window().map(|now| request.decide(me, is_primary, now));
        assert_eq!(decisions("a", true), [Wait, Run, Run, Cancel(Overdue)]);
        assert_eq!(decisions("b", true), [Cancel(LeaderChanged); 4]);
        assert_eq!((decisions("a", false), decisions("b", false)), ([Wait; 4], [Wait; 4]));
    }

    #[test]
    fn immediate_switchover_expires_by_age() {
        let decide = |age| Switchover { leader: None, at: None, age }.decide("a", true, WallTime(i64::MIN));
        assert_eq!([Span::ZERO, MAX_DELAY, MAX_DELAY + Span(1)].map(decide), [Run, Run, Cancel(Overdue)]);
    }

    #[test]
    fn restart_runs_within_its_window_if_nothing_prevents_it() {
        let ready = Restart {
            at: AT,
            state_known: true,
            already_restarted: false,
            paused: false,
            conditions_met: true,
        };
        for (restart, in_window) in [
            (ready, Run),
            (Restart { state_known: false, conditions_met: false, ..ready }, Wait),
            (Restart { already_restarted: true, ..ready }, Cancel(AlreadyRestarted)),
            (Restart { paused: true, ..ready }, Cancel(Paused)),
            (Restart { conditions_met: false, ..ready }, Cancel(ConditionNotMet)),
        ] {
            let expected = [Wait, in_window, in_window, Cancel(Overdue)];
            assert_eq!(around_window().map(|now| restart.decide(now)), expected, "{restart:?}");
        }
    }

    #[test]
    fn pause_is_cleared_once_expired_or_ended() {
        let cleared = |enabled, until, has_details| {
            around_window().map(|now| Pause { enabled, until, has_details }.should_clear(now))
        };
        assert_eq!(cleared(true, Some(AT), true), [false, true, true, true]);
        assert_eq!((cleared(true, None, true), cleared(false, None, false)), ([false; 4], [false; 4]));
        assert_eq!(cleared(false, Some(AT), true), [true; 4]);
    }
}
