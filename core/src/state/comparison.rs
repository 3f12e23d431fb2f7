//! What a member has found out about the other members' WAL since its server has stopped uncleanly.

use crate::protocol::visitor::StateVisitor;
use crate::types::{Position, Span, Time};

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct Comparison {
    /// The server has stopped uncleanly, and has neither been a primary nor caught up with one since.
    is_required: bool,
    /// The lease has been renewed while the server was streaming.
    has_seen_leader: bool,
    /// The furthest position that another member has reported.
    furthest: Position,
    query: Option<Query>,
}

/// The last query of a series, in which all members are asked again for as long as one is worth waiting for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct Query {
    /// When the first query of the series was sent.
    pub began: Time,
    /// When this query was sent.
    pub asked: Time,
    /// For how long after `began` the answers to this query justify waiting.
    pub wait: Span,
}

impl Comparison {
    pub(crate) fn is_required(&self) -> bool {
        self.is_required
    }

    pub(crate) fn furthest(&self) -> Position {
        self.furthest
    }

    pub(crate) fn query(&self) -> Option<Query> {
        self.query
    }

    pub(crate) fn require(&mut self) {
        self.is_required = true;
        self.has_seen_leader = false;
    }

    pub(crate) fn has_seen_leader(&self) -> bool {
        self.has_seen_leader
    }

    pub(crate) fn note_leader(&mut self) {
        self.has_seen_leader = true;
    }

    pub(crate) fn end(&mut self) {
        *self = Comparison::default();
    }

    pub(crate) fn begin_query(&mut self, began: Time, asked: Time) {
        self.query = Some(Query { began, asked, wait: Span::ZERO });
    }

    pub(crate) fn note_position(&mut self, position: Position) {
        self.furthest = self.furthest.max(position);
    }

    pub(crate) fn wait_for(&mut self, wait: Span) {
        if let Some(query) = &mut self.query {
            query.wait = query.wait.max(wait);
        }
    }

    pub(crate) fn visit(&mut self, visitor: &mut dyn StateVisitor, ttl: Span) {
        if let Some(query) = &mut self.query {
            visitor.past(&mut query.began, ttl.times(2));
            visitor.past(&mut query.asked, ttl);
        }
    }
}
