//! Tracks when the primary last showed that it works, and switchovers caused by a full disk or an unfit server.

use super::backoff::Backoff;
use crate::protocol::visitor::StateVisitor;
use crate::types::{Config, Span, Time};

/// The time allowed for one probe after the agent was suspended.
pub(crate) const PROBE_GRACE: Span = Span::secs(1);

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct PrimaryHealth {
    #[cfg_attr(feature = "serde", serde(rename = "health"))]
    liveness: Liveness,
    /// Delays the next switchover for a full disk, in case no standby took over after the last one.
    #[cfg_attr(feature = "serde", serde(rename = "offered"))]
    disk_full_backoff: Option<Backoff>,
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "Option::is_none"))]
    unfit: Option<UnfitPrimary>,
}

/// What became of the last start of an unfit server as the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
enum UnfitPrimary {
    /// It hands over to a fitter standby that is ready before this time.
    YieldsUntil(Time),
    HasYielded,
}

/// The timestamps from which a hung primary is detected. They are not updated while the health check is
/// disabled, which keeps the model checker's state space small.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
struct Liveness {
    #[cfg_attr(feature = "serde", serde(rename = "proved"))]
    last_healthy: Time,
    /// The timeout was already extended once since `last_healthy`.
    #[cfg_attr(feature = "serde", serde(rename = "excused"))]
    extended: bool,
    #[cfg_attr(feature = "serde", serde(rename = "heard"))]
    last_input: Time,
}

impl PrimaryHealth {
    pub(crate) fn last_healthy(&self) -> Time {
        self.liveness.last_healthy
    }

    pub(crate) fn next_disk_full_switchover(&self) -> Option<Time> {
        self.disk_full_backoff.as_ref().map(Backoff::until)
    }

    /// Restarts the health timeout.
    pub(crate) fn note_healthy(&mut self, now: Time, config: &Config) {
        if config.health_age > Span::ZERO {
            self.liveness.last_healthy = now;
            self.liveness.extended = false;
        }
    }

    /// Leaves out a suspension that has lasted from `since` until `now`. Restarting the timeout instead would let repeated suspensions
    /// hide a hung server.
    pub(crate) fn skip_suspension(&mut self, since: Time, now: Time, config: &Config) {
        if config.health_age == Span::ZERO {
            return;
        }
        self.liveness.last_healthy = now.min(self.liveness.last_healthy + now.since(since));
        if self.can_extend() {
            self.extend(now, config);
        }
    }

    /// Records the time of an input and returns that of the previous one.
    pub(crate) fn note_input(&mut self, now: Time) -> Time {
        core::mem::replace(&mut self.liveness.last_input, now)
    }

    pub(crate) fn can_extend(&self) -> bool {
        !self.liveness.extended
    }

    /// Leaves time for one more probe before the health timeout expires.
    pub(crate) fn extend(&mut self, now: Time, config: &Config) {
        self.liveness.last_healthy = self.liveness.last_healthy.max(now - (config.health_age - PROBE_GRACE));
        self.liveness.extended = true;
    }

    pub(crate) fn note_disk_full_switchover(&mut self, now: Time, config: &Config) {
        let previous = self.disk_full_backoff.take();
        self.disk_full_backoff = Some(Backoff::after(previous, config.ttl.times(6), Span::MAX, now));
    }

    pub(crate) fn reset_disk_full_backoff(&mut self) {
        self.disk_full_backoff = None;
    }

    pub(crate) fn yields_until(&self) -> Option<Time> {
        if let Some(UnfitPrimary::YieldsUntil(until)) = self.unfit { Some(until) } else { None }
    }

    pub(crate) fn set_yields_until(&mut self, until: Option<Time>) {
        self.unfit = until.map(UnfitPrimary::YieldsUntil);
    }

    pub(crate) fn has_yielded(&self) -> bool {
        self.unfit == Some(UnfitPrimary::HasYielded)
    }

    pub(crate) fn note_yielded(&mut self) {
        self.unfit = Some(UnfitPrimary::HasYielded);
    }

    pub(crate) fn visit(&mut self, visitor: &mut dyn StateVisitor, config: &Config) {
        if let Some(UnfitPrimary::YieldsUntil(until)) = &mut self.unfit {
            visitor.due(until);
        }
        if let Some(backoff) = &mut self.disk_full_backoff {
            backoff.visit(visitor);
        }
        if config.health_age > Span::ZERO {
            visitor.past(&mut self.liveness.last_healthy, config.health_age);
            visitor.past(&mut self.liveness.last_input, config.health_age);
        }
    }
}
