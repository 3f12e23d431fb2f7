//! Exponential backoff.

use crate::types::{Span, Time};

/// The wait before a failed attempt is repeated.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(super) struct Backoff {
    #[cfg_attr(feature = "serde", serde(rename = "pause"))]
    delay: Span,
    until: Time,
}

impl Backoff {
    /// A delay of `first`, or of twice the previous delay, limited to `longest`.
    pub(super) fn after(previous: Option<Backoff>, first: Span, longest: Span, now: Time) -> Backoff {
        let delay = previous.map_or(first, |previous| previous.delay.times(2)).min(longest);
        Backoff { delay, until: now + delay }
    }

    pub(super) fn until(&self) -> Time {
        self.until
    }

    pub(super) fn visit(&mut self, visitor: &mut dyn crate::protocol::visitor::StateVisitor) {
        visitor.due(&mut self.until);
    }
}
