//! How long a standby streams from the leader after its own upstream has failed it.

use crate::types::{Name, Span, Time};

/// Remembers a member that looks healthy in its reports but sends no WAL, because it is unreachable from here or has
/// removed the WAL that is needed.
///
/// Each new attempt interrupts replication until the stall is detected, so attempts back off.
#[derive(Clone, Debug, Default)]
pub struct Fallback {
    /// The member, the time until which it is avoided, and the length of that period.
    last: Option<(Name, Time, Span)>,
}

impl Fallback {
    /// How long a member is avoided after its first failure.
    pub const SHORTEST: Span = Span::secs(10);

    /// The limit for the doubling period. A member that works for this long starts again from [`Self::SHORTEST`].
    pub(crate) const LONGEST: Span = Span::secs(320);

    /// Records that streaming from `member` has stalled, and returns how long it is avoided.
    pub fn failed(&mut self, member: &Name, now: Time) -> Span {
        let recent =
            self.last.take().filter(|(name, until, _)| name == member && now < *until + Self::LONGEST);
        let period = recent.map_or(Self::SHORTEST, |(_, _, period)| period.times(2).min(Self::LONGEST));
        self.last = Some((member.clone(), now + period, period));
        period
    }

    /// The member to avoid at `now`, if any.
    pub fn avoided(&self, now: Time) -> Option<&Name> {
        self.last.as_ref().filter(|(_, until, _)| now < *until).map(|(name, ..)| name)
    }
}
