//! When a standby restarts to load the copy of a logical slot. PostgreSQL reads slots from disk only at its start.
//!
//! The standbys take turns in the order of their names, so that commits and an election need to do without one at most.
//! A standby on which commits depend does not restart at all.

use crate::protocol::view::View;
use crate::types::{Name, Span, Time};

/// A standby announces its restart for this long, so that it learns of the others that decided at the same time.
const NOTICE: Span = Span::secs(2);

/// The longest wait for other standbys. One that is broken must not leave the slot without any copy.
const TURN_TIMEOUT: Span = Span::secs(60);

/// The pause after a restart that did not help. It doubles each time.
const FIRST_PAUSE: Span = Span::secs(15);
const PAUSE_DOUBLINGS: u32 = 8;

/// Another running member that normally streams.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OtherStandby {
    /// Its name.
    pub name: Name,
    /// It is streaming now.
    pub streaming: bool,
    /// It has announced a restart.
    pub wants_restart: bool,
}

/// Whether commits would wait for the restart of `me`, or would be acknowledged with fewer than the configured `acks`.
pub fn is_indispensable(me: &Name, acks: usize, view: &View, others: &[OtherStandby]) -> bool {
    let confirms = |name: &Name| view.members.get(name).is_some_and(|member| member.may_acknowledge());
    confirms(me) && others.iter().filter(|other| other.streaming && confirms(&other.name)).count() < acks
}

/// The restarts of one standby.
#[derive(Clone, Debug, Default)]
pub struct CopyRestarts {
    wanted_since: Option<Time>,
    /// The restarts since the copies were last complete, and the end of the last one.
    done: Option<(u32, Time)>,
}

impl CopyRestarts {
    /// Whether to restart now. `wanted` says that a copy waits for it, and that this standby streams from a live leader and is
    /// not [indispensable](is_indispensable).
    pub fn is_due(&mut self, now: Time, wanted: bool, me: &Name, others: &[OtherStandby]) -> bool {
        let pause = |count: u32| Span(FIRST_PAUSE.0 << (count - 1).min(PAUSE_DOUBLINGS));
        if !wanted || self.done.is_some_and(|(count, at)| now.since(at) < pause(count)) {
            self.wanted_since = None;
            return false;
        }
        let waited = now.since(*self.wanted_since.get_or_insert(now));
        let is_ahead = |other: &OtherStandby| !other.streaming || other.wants_restart && other.name < *me;
        others.is_empty() || waited >= TURN_TIMEOUT || waited >= NOTICE && !others.iter().any(is_ahead)
    }

    /// Records a restart, whether it succeeded or not.
    pub fn restarted(&mut self, now: Time) {
        let count = self.done.map_or(0, |(count, _)| count).saturating_add(1);
        *self = CopyRestarts { wanted_since: None, done: Some((count, now)) };
    }

    /// Records that all copies work, so that the next restart need not wait.
    pub fn copies_work(&mut self) {
        self.done = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Time {
        Time(Span::secs(seconds).0)
    }

    #[test]
    fn standbys_restart_one_at_a_time() {
        let first_due = |name: &str, streaming, wants_restart| {
            let others = [OtherStandby { name: name.into(), streaming, wants_restart }];
            let mut restarts = CopyRestarts::default();
            (0..100).find(|second| restarts.is_due(at(*second), true, &"b".into(), &others))
        };
        assert_eq!([first_due("c", true, true), first_due("a", true, false)], [Some(2); 2]);
        assert_eq!([first_due("a", true, true), first_due("c", false, false)], [Some(60); 2]);
    }

    #[test]
    fn useless_restarts_become_rare() {
        let mut restarts = CopyRestarts::default();
        let mut times = alloc::vec::Vec::new();
        for second in 0..200 {
            if restarts.is_due(at(second), true, &"b".into(), &[]) {
                restarts.restarted(at(second));
                times.push(second);
            }
        }
        assert_eq!(times, [0, 15, 45, 105]);
        restarts.copies_work();
        assert!(restarts.is_due(at(200), true, &"b".into(), &[]));
    }
}
