//! What the leader tells the proxies that run a pooler, and what they conclude from it.

use super::Member;
use crate::Node;
use crate::types::{Epoch, Span, Time};

/// Asks each pooler to pause, and to wait for its open transactions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct DrainRequest {
    /// Differs from that of every earlier request, also from those of other agents.
    pub id: u64,
    /// Set if the transactions that outlast this time postpone the switchover. Otherwise the shutdown aborts those that
    /// outlast `drain_timeout`.
    pub limit: Option<Span>,
}

impl DrainRequest {
    /// Creates a request.
    pub fn new(id: u64, limit: Option<Span>) -> DrainRequest {
        DrainRequest { id, limit }
    }
}

/// The state of the leader, as far as it concerns a pooler.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Announcement {
    /// The last activated epoch.
    pub epoch: Epoch,
    /// The member admits clients, and no planned shutdown has begun.
    pub serves: bool,
    /// The request for which a shutdown waits.
    pub drain: Option<DrainRequest>,
}

impl Announcement {
    /// The announcement of the member with this `node`.
    pub fn of(node: &Node, now: Time, drain: Option<DrainRequest>) -> Announcement {
        let member = Member::default().following_node(node, now);
        let leads = member.primary_since.is_some() || node.is_standby_leader(now);
        Announcement { epoch: member.epoch, serves: leads && !member.is_stopping, drain }
    }
}

/// What a proxy's [router](crate::policy::routing) knows about the leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Route {
    /// The epoch of the newest known leader.
    pub epoch: Epoch,
    /// That leader gets new sessions.
    pub is_open: bool,
    /// A procedure keeps the cluster without a primary.
    pub is_held: bool,
}

impl Member {
    /// The next state of the member with this `node`.
    #[must_use]
    pub fn following_node(&self, node: &Node, now: Time) -> Member {
        let is_stopping = node.is_stopping_postgres() || node.is_restarting() || node.is_exiting();
        // A load balancer needs time after a restart in place too, even if no reading has seen the server down.
        let since = if is_stopping || !self.is_stopping { self.primary_since } else { None };
        let is_alone = matches!(node.instance(), crate::instance::Instance::Primary { followers, .. } if followers.is_empty());
        Member {
            primary_since: node.is_primary(now).then(|| since.unwrap_or(now)),
            is_stopping,
            is_last: node.is_exiting() && is_alone,
            is_held: node.is_held(),
            epoch: node.view().quorum_record.as_ref().map(|record| record.epoch).unwrap_or_default(),
        }
    }

    /// The next state of the leader, as a proxy sees it. `announcement` is the last one, unless its sender has become
    /// unreachable. It does not apply to a later leader, so a pause ends as soon as that has a route.
    ///
    /// The leader is never [the last](Member::is_last), because the proxy can end a pause without any agent.
    #[must_use]
    pub fn following_route(&self, route: Route, announcement: Option<&Announcement>, now: Time) -> Member {
        let current = announcement.filter(|announcement| announcement.epoch >= route.epoch);
        Member {
            primary_since: route.is_open.then(|| self.primary_since.unwrap_or(now)),
            is_stopping: current.is_some_and(|announcement| !announcement.serves),
            is_last: false,
            is_held: route.is_held,
            epoch: route.epoch,
        }
    }
}
