//! The argument and the result of a decision.

use super::record::{Report, Stage};
use crate::node::Node;
use crate::types::{Name, Span, Time};
use alloc::collections::BTreeSet;

/// What one member knows.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Facts<'a> {
    /// Its node.
    pub node: &'a Node,
    /// The time on its clock.
    pub now: Time,
    /// The members whose agents are registered in the store.
    pub running: &'a BTreeSet<Name>,
    /// For how long it has seen the present stage.
    pub age: Span,
}

impl<'a> Facts<'a> {
    /// `since` is when the member first saw the present stage.
    pub fn new(node: &'a Node, now: Time, running: &'a BTreeSet<Name>, since: Time) -> Facts<'a> {
        Facts { node, now, running, age: now.since(since) }
    }

    pub(super) fn me(&self) -> &Name {
        &self.node.config().me
    }
}

/// What a member does next.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Step {
    /// Nothing. Any work in progress is cancelled.
    Wait,
    /// Do this member's work of the stage, and store its [`Report`].
    Work,
    /// Store this report.
    Report(Report),
    /// Store the next stage.
    Enter(Stage),
    /// Send the transaction of [`switch`](super::switch).
    Switch,
}

pub(super) fn work_of(member: &Name, facts: &Facts<'_>) -> Step {
    if member == facts.me() { Step::Work } else { Step::Wait }
}
