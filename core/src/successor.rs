//! Decides whether another member should lead in place of this one.
//!
//! The store lists the members that may be elected, but not whether they are running. The agent therefore asks the members named by
//! [`Node::peers_to_query`] for their [`Candidacy`] and passes the answers to [`Node::find_successor`]. The result is an input:
//!
//! - A leader gives up an unresponsive primary only after a successor was found.
//! - A standby with a large replay backlog lets an otherwise equal candidate go first.
//!
//! Safety does not depend on the answers: the election that follows applies all its rules.

use crate::node::Node;
use crate::{Lsn, Name, ProbeResult, Role, Span, Time};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// How long a leader relies on a successor's answer, counted from the query.
pub const ANSWER_LIFETIME: Span = Span::secs(2);

/// A smaller difference in replay backlog, in bytes, does not justify delaying an election.
pub const BACKLOG_MARGIN: u64 = 64 << 20;

/// The status of a running standby that can take part in an election now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Candidacy {
    /// The end of its WAL.
    pub end: Lsn,
    /// Bytes of WAL that it has received but not replayed.
    pub backlog: u64,
    /// An operator has requested a failover to it and accepted data loss.
    pub loss_accepted: bool,
}

impl Candidacy {
    /// A standby whose WAL ends at `end` and is fully replayed.
    pub fn new(end: Lsn) -> Candidacy {
        Candidacy { end, backlog: 0, loss_accepted: false }
    }
}

impl Node {
    /// Declares whether the caller runs the queries of [this module](crate::successor). If not, which is the default, every listed
    /// member counts as live.
    #[must_use]
    pub fn with_peer_queries(mut self, enabled: bool) -> Node {
        self.queries_peers = enabled;
        self
    }

    /// This member's answer to a query, given its replay backlog; `None` if it cannot take part in an election now.
    pub fn candidacy(&self, backlog: u64) -> Option<Candidacy> {
        let available =
            matches!(self.role, Role::Standby | Role::Candidate(_)) && !self.exiting && !self.stale;
        self.right().filter(|_| available)?;
        let end = self.compared(self.instance.data()?).lsn;
        Some(Candidacy { end, backlog, loss_accepted: self.is_allowed(self.view.epoch()) })
    }

    /// The members to ask for their [`Candidacy`] now, given this member's replay backlog. Empty in normal operation.
    pub fn peers_to_query(&self, now: Time, backlog: u64) -> Vec<Name> {
        let needed = match self.role {
            Role::Promoting | Role::Primary(_) => self.hangs(now) && !self.pause.wanted,
            Role::Standby | Role::Candidate(_) => backlog > BACKLOG_MARGIN,
            _ => false,
        };
        self.view.members.keys().filter(|name| needed && **name != self.config.me).cloned().collect()
    }

    /// Evaluates the answers to a query sent at `asked`. If they show a successor, returns the input that reports it: a [`ProbeResult`]
    /// for the next epoch.
    pub fn find_successor(
        &self,
        asked: Time,
        backlog: u64,
        answers: &BTreeMap<Name, Candidacy>,
    ) -> Option<ProbeResult> {
        let found = if self.lease.is_some() {
            answers.values().any(|peer| peer.loss_accepted) || self.can_elect(answers)
        } else {
            let faster = |peer: &Candidacy| backlog.saturating_sub(peer.backlog) > BACKLOG_MARGIN;
            answers.iter().any(|(name, peer)| self.is_listed(name) && self.is_able(name) && faster(peer))
        };
        found.then(|| ProbeResult { epoch: self.view.epoch().next(), asked, answered: true })
    }

    /// Whether these members can elect one of themselves without the leader.
    fn can_elect(&self, answers: &BTreeMap<Name, Candidacy>) -> bool {
        let Some(rule) = &self.view.rule else { return false };
        let voters = || answers.iter().filter(|(name, _)| self.is_listed(name));
        let end = self.end_of(self.view.epoch(), false);
        voters().filter(|(name, _)| self.is_able(name)).any(|(_, peer)| {
            if rule.quorum.acks > 0 {
                voters().filter(|(_, voter)| voter.end <= peer.end).count() >= rule.quorum.seals_needed()
            } else {
                end.0.saturating_sub(peer.end.0) <= self.config.lag_bytes_max
            }
        })
    }

    /// Whether the election quorum lists this member with its current data directory.
    fn is_listed(&self, name: &Name) -> bool {
        let listed = self.view.rule.as_ref().and_then(|rule| rule.quorum.members.get(name));
        self.view.members.get(name).is_some_and(|member| listed == Some(&member.copy))
    }

    /// Records a result of [`find_successor`](Node::find_successor).
    pub(crate) fn note_successor(&mut self, contact: ProbeResult) {
        self.successor_seen = contact.answered.then_some(contact.asked);
    }

    /// Whether a successor has answered recently, and after the primary's health timeout expired.
    pub(crate) fn has_live_successor(&self, now: Time) -> bool {
        if !self.queries_peers {
            return self.may_be_replaced();
        }
        self.successor_seen.is_some_and(|asked| self.hangs(asked) && now < asked + ANSWER_LIFETIME)
    }

    /// Whether a member with a much smaller replay backlog was seen around the election that began at `since`.
    pub(crate) fn has_faster_rival(&self, since: Time) -> bool {
        self.successor_seen.is_some_and(|asked| since < asked + ANSWER_LIFETIME)
    }
}
