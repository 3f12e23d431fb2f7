//! The argument and the result of a decision.

use super::record::{Procedure, Report, Stage};
use crate::node::Node;
use crate::protocol::records::{Key, Record};
use crate::protocol::view::View;
use crate::types::{Name, Revision, Span, Time};
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

/// How long a running member may take for a brief step, or for one that the procedure does not depend on.
pub(super) const ANSWER_TIMEOUT: Span = Span::secs(60);

/// How long a member may take for a long step, such as a shutdown.
pub(super) const STAGE_TIMEOUT: Span = Span::secs(600);

/// What one member knows.
#[derive(Clone, Copy, Debug)]
pub struct Facts<'a> {
    /// Its node.
    pub node: &'a Node,
    /// The time on its clock.
    pub now: Time,
    /// The members whose agents are registered in the store.
    pub running: &'a BTreeSet<Name>,
    /// For how long it has seen the present stage.
    pub age: Span,
    /// The members that an operator has recorded as removed.
    pub removed: &'a [Name],
}

impl<'a> Facts<'a> {
    /// `since` is when the member first saw the present stage.
    pub fn new(node: &'a Node, now: Time, running: &'a BTreeSet<Name>, since: Time) -> Facts<'a> {
        Facts { node, now, running, age: now.since(since), removed: &[] }
    }

    /// The members that are neither running nor removed.
    pub(super) fn down(&self) -> impl Iterator<Item = &Name> {
        let known = self.node.view().members.keys();
        known.filter(|name| !self.running.contains(*name) && !self.removed.contains(name))
    }

    /// A running member that has not reported in the present stage.
    pub(super) fn pending(&self, procedure: &Procedure) -> Option<&Name> {
        self.running.iter().find(|name| !procedure.has_reported(name))
    }

    pub(super) fn me(&self) -> &Name {
        &self.node.config().me
    }
}

/// What a member does next.
#[derive(Clone, Debug, PartialEq, Eq)]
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

/// What the switch to a copy writes.
pub(super) struct Switch {
    pub records: Vec<Record>,
    /// The stage after it.
    pub stage: Stage,
}

/// The reason for refusing a procedure that needs the member `name`.
pub(super) fn not_running(name: &Name) -> String {
    format!("{name} is not running; start it, or run `primacy forget {name}` if it is gone for good")
}

pub(super) fn work_of(member: &Name, facts: &Facts<'_>) -> Step {
    if member == facts.me() { Step::Work } else { Step::Wait }
}

/// The revision of the last write that has begun, renewed or released the lease.
pub(super) fn lease_revision(view: &View) -> Revision {
    view.revision(&Key::Lease).max(view.revision(&Key::Heartbeat))
}

/// This member's work, until it has reported.
pub(super) fn own_work(procedure: &Procedure, facts: &Facts<'_>) -> Step {
    if procedure.has_reported(facts.me()) { Step::Wait } else { Step::Work }
}
