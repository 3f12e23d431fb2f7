//! The inquiries that have not been answered yet.

use crate::protocol::inquiry::{Inquiry, Question};
use crate::protocol::timer::{Timer, Timers};
use crate::protocol::visitor::StateVisitor;
use crate::types::{OpId, Time};
use alloc::vec::Vec;

/// The decision that needs an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) enum Purpose {
    Comparison,
    Crash,
    CutOff,
    Drain,
    EarlyFailover,
    Failsafe,
    RemoteStandby,
    Successor,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct Inquiries(Vec<(Purpose, Inquiry)>);

/// The caller needs time beyond the timeout, to resolve a name and to report that the timeout has passed.
fn expiry(inquiry: &Inquiry) -> Time {
    inquiry.asked + inquiry.timeout.times(2)
}

impl Inquiries {
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Inquiry> {
        self.0.iter().map(|(_, inquiry)| inquiry)
    }

    pub(crate) fn awaits(&self, wanted: Purpose) -> bool {
        self.0.iter().any(|(purpose, _)| *purpose == wanted)
    }

    pub(crate) fn open(&mut self, purpose: Purpose, inquiry: Inquiry) {
        self.0.push((purpose, inquiry));
    }

    pub(crate) fn close(&mut self, id: OpId) -> Option<(Purpose, Inquiry)> {
        Some(self.0.remove(self.0.iter().position(|(_, inquiry)| inquiry.id == id)?))
    }

    pub(crate) fn cancel(&mut self, unwanted: Purpose) {
        self.0.retain(|(purpose, _)| *purpose != unwanted);
    }

    pub(crate) fn first_expired(&self, now: Time) -> Option<OpId> {
        self.iter().find(|inquiry| now >= expiry(inquiry)).map(|inquiry| inquiry.id)
    }

    pub(crate) fn timers(&self, timers: &mut Timers) {
        for inquiry in self.iter() {
            timers.add(expiry(inquiry), Timer::Retry);
        }
    }

    pub(crate) fn visit(&mut self, visitor: &mut dyn StateVisitor) {
        for (_, inquiry) in &mut self.0 {
            visitor.op(&mut inquiry.id);
            visitor.past(&mut inquiry.asked, inquiry.timeout.times(3));
            match &mut inquiry.question {
                Question::Inventory(quorum, _) => quorum.members.values_mut().for_each(|id| visitor.copy(id)),
                Question::Grant { nonce, .. } => visitor.nonce(nonce),
                Question::ReplayBytes(_)
                | Question::Liveness(..)
                | Question::Candidacy(_)
                | Question::WalEnd(_)
                | Question::Drain { .. }
                | Question::StoreAccess(_) => {}
                Question::Release(_, release) => visitor.nonce(&mut release.nonce),
            }
        }
    }
}
