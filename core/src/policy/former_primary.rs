//! When a former primary ends its client sessions.
//!
//! A Service, a DNS name or a virtual address can still lead to a member that has become a standby. A writer that connects
//! then keeps its read-only session, and looks like a reader. The member therefore waits until the routes have had time to
//! move, and ends the sessions that began before that *cutoff*. Later sessions have chosen a standby.

use super::schedule::WallTime;
use crate::Node;
use crate::types::{Epoch, Span, Time};

/// The member that serves writers, as one agent sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Serving {
    /// The agent's own member.
    Here,
    /// The leader of this epoch or, in a standby cluster, another site.
    Elsewhere(Epoch),
    /// No member is known to, so the routes may have nowhere to move.
    Unknown,
}

impl Serving {
    /// What `node` knows at `now`.
    pub fn seen_by(node: &Node, now: Time) -> Serving {
        if node.is_primary(now) {
            return Serving::Here;
        }
        let status = node.status(now);
        let epoch = node.view().epoch();
        let activation = node.view().quorum_record.as_ref().filter(|record| record.epoch == epoch);
        let is_replaced = activation.is_some_and(|record| record.leader != node.config().me);
        let is_alive = !status.is_unlocked && (status.is_leader_current || status.is_streaming);
        if (is_replaced && is_alive) || status.is_standby_leader {
            Serving::Elsewhere(epoch)
        } else {
            Serving::Unknown
        }
    }
}

/// The state that must survive a restart of the agent. Store it before acting on it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Stage {
    /// No writer is on this member.
    #[default]
    Clear,
    /// Routes for writers may lead to this member.
    Routed,
    /// The sessions that began before this cutoff must end.
    Ending(WallTime),
}

/// Follows one member through its promotions and demotions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tracker {
    stage: Stage,
    /// The successor's epoch, and when it was first seen serving. Losing this only restarts the timeout.
    successor: Option<(Epoch, Time)>,
}

impl Tracker {
    /// Continues from the stored stage.
    pub fn resume(stage: Stage) -> Tracker {
        Tracker { stage, successor: None }
    }

    /// Returns the present stage. `timeout` is the time that routes need to reach a new primary; zero ends no session.
    pub fn advance(&mut self, now: Time, wall: WallTime, serving: Serving, timeout: Span) -> Stage {
        match (serving, self.stage) {
            (Serving::Here, _) => *self = Tracker::resume(Stage::Routed),
            _ if timeout == Span::ZERO => *self = Tracker::default(),
            (Serving::Elsewhere(epoch), Stage::Routed) => {
                // An earlier successor may have failed before it moved the routes.
                let since =
                    self.successor.filter(|(known, _)| *known == epoch).map_or(now, |(_, since)| since);
                self.successor = Some((epoch, since));
                if now.since(since) >= timeout {
                    self.stage = Stage::Ending(wall);
                }
            }
            (Serving::Unknown, _) | (Serving::Elsewhere(_), Stage::Clear | Stage::Ending(_)) => {}
        }
        self.stage
    }

    /// Records that no session from before the cutoff is left.
    pub fn sessions_ended(&mut self) {
        if matches!(self.stage, Stage::Ending(_)) {
            *self = Tracker::default();
        }
    }
}
