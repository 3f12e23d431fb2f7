//! The state of the guard, the separate process that kills PostgreSQL at the kill deadline.

use crate::protocol::timer::{Timer, Timers};
use crate::protocol::visitor::StateVisitor;
use crate::types::{Config, Epoch, NEVER, Time};

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct Fencing {
    /// The epoch and kill deadline that the guard last acknowledged.
    armed: Option<(Epoch, Time)>,
    /// An unacknowledged request to arm the guard is not repeated before this time.
    #[cfg_attr(feature = "serde", serde(rename = "arm_again"))]
    retry_at: Time,
    /// The guard died, and PostgreSQL has not been killed since.
    guard_lost: bool,
    /// When an early suspension began.
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "Option::is_none"))]
    suspended_early: Option<Time>,
}

impl Fencing {
    /// The kill deadline that the guard has acknowledged for this epoch.
    pub(crate) fn deadline_for(&self, epoch: Epoch) -> Option<Time> {
        self.armed.filter(|(armed, _)| *armed == epoch).map(|(_, until)| until)
    }

    /// Whether the guard has acknowledged the unlimited deadline of maintenance mode.
    pub(crate) fn has_no_deadline(&self) -> bool {
        self.armed.is_some_and(|(_, until)| until == NEVER)
    }

    pub(crate) fn is_guard_lost(&self) -> bool {
        self.guard_lost
    }

    pub(crate) fn suspended_early(&self) -> Option<Time> {
        self.suspended_early
    }

    pub(crate) fn set_suspended_early(&mut self, since: Option<Time>) {
        self.suspended_early = since;
    }

    pub(crate) fn should_retry(&self, now: Time) -> bool {
        self.armed.is_none() && !self.guard_lost && now >= self.retry_at
    }

    pub(crate) fn note_request(&mut self, retry_at: Time) {
        if self.armed.is_none() {
            self.retry_at = retry_at;
        }
    }

    pub(crate) fn note_idle(&mut self) {
        self.armed = None;
    }

    /// Acknowledgements can arrive out of order, so a finite deadline never moves back within an epoch.
    pub(crate) fn note_armed(&mut self, epoch: Epoch, until: Time) {
        let known = self.deadline_for(epoch).filter(|known| *known < NEVER);
        self.armed = Some((epoch, known.map_or(until, |known| known.max(until))));
        self.retry_at = Time(0);
    }

    /// Records that the guard process is gone. Returns false if that was already known.
    pub(crate) fn note_lost(&mut self) -> bool {
        self.armed = None;
        !core::mem::replace(&mut self.guard_lost, true)
    }

    pub(crate) fn note_postgres_killed(&mut self) {
        self.guard_lost = false;
    }

    pub(crate) fn timers(&self, timers: &mut Timers) {
        timers.add(self.retry_at, Timer::Retry);
    }

    /// If the guard suspends PostgreSQL, its epoch still matters after the deadline.
    pub(crate) fn visit(&mut self, visitor: &mut dyn StateVisitor, config: &Config) {
        if let Some(since) = &mut self.suspended_early {
            visitor.past(since, config.health_age);
        }
        visitor.due(&mut self.retry_at);
        if let Some((epoch, until)) = &mut self.armed {
            let armed = *epoch;
            visitor.armed(epoch, until);
            if config.suspend_timeout.is_some() {
                *epoch = armed;
            }
        }
    }
}
