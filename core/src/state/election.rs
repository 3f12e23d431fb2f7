//! The facts outside the store that decide when this member may take part in an election.

use super::backoff::Backoff;
use crate::protocol::peer::ANSWER_LIFETIME;
use crate::protocol::visitor::StateVisitor;
use crate::types::{Config, Epoch, Lsn, Span, Time};

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct ElectionState {
    /// The leader failed a direct probe and has sent no heartbeat since.
    #[cfg_attr(feature = "serde", serde(rename = "silent"))]
    leader_unresponsive: bool,
    /// When the last probe that the leader answered was sent.
    #[cfg_attr(feature = "serde", serde(rename = "reached"))]
    leader_reached: Time,
    #[cfg_attr(feature = "serde", serde(rename = "bound"))]
    grant: Option<GivenGrant>,
    /// Delays this member's next candidacy after a failed promotion, because each attempt uses up a timeline number.
    #[cfg_attr(feature = "serde", serde(rename = "rest"))]
    promotion_backoff: Option<Backoff>,
    /// When the last query that found a successor was sent.
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "Option::is_none"))]
    successor_seen: Option<Time>,
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "Option::is_none"))]
    wait_for_leader: Option<WaitForLeader>,
}

/// The time that a member leaves to the leader after it has itself been cut off from the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct WaitForLeader {
    /// When the member reached the store again.
    pub since: Time,
    pub until: Time,
}

/// A failsafe grant that this member gave to a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct GivenGrant {
    /// The leader's epoch.
    pub epoch: Epoch,
    /// This member neither seals its WAL nor claims the lease before this time.
    pub until: Time,
    /// The end of the leader's WAL according to its request.
    pub end: Lsn,
}

impl ElectionState {
    pub(crate) fn is_leader_unresponsive(&self) -> bool {
        self.leader_unresponsive
    }

    pub(crate) fn leader_reached(&self) -> Time {
        self.leader_reached
    }

    pub(crate) fn grant(&self) -> Option<GivenGrant> {
        self.grant
    }

    pub(crate) fn backoff_until(&self) -> Option<Time> {
        self.promotion_backoff.as_ref().map(Backoff::until)
    }

    pub(crate) fn successor_seen(&self) -> Option<Time> {
        self.successor_seen
    }

    pub(crate) fn set_leader_unresponsive(&mut self, unresponsive: bool) {
        self.leader_unresponsive = unresponsive;
    }

    pub(crate) fn wait_for_leader(&self) -> Option<WaitForLeader> {
        self.wait_for_leader
    }

    pub(crate) fn set_wait_for_leader(&mut self, wait: Option<WaitForLeader>) {
        self.wait_for_leader = wait;
    }

    /// Ends the wait if the leader has failed a probe that was sent during it.
    pub(crate) fn end_wait_for_leader(&mut self, asked: Time) {
        if let Some(wait) = self.wait_for_leader.as_mut().filter(|wait| asked >= wait.since) {
            wait.until = wait.since;
        }
    }

    pub(crate) fn note_leader_reached(&mut self, asked: Time) {
        self.leader_reached = self.leader_reached.max(asked);
    }

    pub(crate) fn note_successor(&mut self, asked: Option<Time>) {
        self.successor_seen = asked;
    }

    /// Records a grant without shortening an earlier one.
    pub(crate) fn add_grant(&mut self, grant: GivenGrant) {
        let previous = self.grant.unwrap_or(grant);
        let end = if previous.epoch == grant.epoch { grant.end.max(previous.end) } else { grant.end };
        self.grant = Some(GivenGrant { epoch: grant.epoch, until: grant.until.max(previous.until), end });
    }

    /// Doubles the delay before the next candidacy, up to 20 times `retry_longest`.
    pub(crate) fn note_promotion_failed(&mut self, now: Time, config: &Config) {
        let first = config.retry_longest;
        if first > config.retry_after {
            self.promotion_backoff =
                Some(Backoff::after(self.promotion_backoff.take(), first, first.times(20), now));
        }
    }

    pub(crate) fn note_promotion_succeeded(&mut self) {
        self.promotion_backoff = None;
    }

    pub(crate) fn visit(&mut self, visitor: &mut dyn StateVisitor, config: &Config) {
        if let Some(backoff) = &mut self.promotion_backoff {
            backoff.visit(visitor);
        }
        if config.suspect_after > Span::ZERO {
            visitor.past(&mut self.leader_reached, config.suspect_after);
        }
        if let Some(wait) = &mut self.wait_for_leader {
            visitor.past(&mut wait.since, config.ttl);
            visitor.due(&mut wait.until);
        }
        if let Some(grant) = &mut self.grant {
            visitor.due(&mut grant.until);
        }
        if let Some(asked) = &mut self.successor_seen {
            visitor.past(asked, ANSWER_LIFETIME);
        }
    }
}
