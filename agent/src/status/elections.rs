//! Records on which grounds this member became the leader, for `primacy history`.

use super::{Notes, StatusHandle};
use primacy_core::event::Eligibility;
use primacy_core::{Epoch, Event};
use serde_json::json;
use std::cell::Cell;

/// Turns the core's events into one note for each election that this member wins.
#[derive(Default)]
pub struct Elections {
    last_claim: Cell<Option<(Epoch, Eligibility)>>,
}

impl Elections {
    /// Publishes a note if `event` reports that the last claim has succeeded.
    pub fn observe(&self, event: &Event, status: &StatusHandle) {
        match (event, self.last_claim.get()) {
            (Event::Stands { epoch, right, .. }, _) => self.last_claim.set(Some((*epoch, *right))),
            (Event::Took { epoch, .. }, Some((claimed, grounds))) if *epoch == claimed => {
                status.lock().notes.insert(key(*epoch), json!({"cause": describe(grounds)}));
            }
            (_, _) => {}
        }
    }
}

/// The reason why `epoch` began, if its leader has recorded one.
pub fn cause(notes: &Notes, epoch: Epoch) -> Option<&str> {
    notes.get(&key(epoch))?["cause"].as_str()
}

fn key(epoch: Epoch) -> String {
    format!("elections/{epoch}")
}

fn describe(grounds: Eligibility) -> &'static str {
    match grounds {
        Eligibility::HandedOver => "switchover",
        Eligibility::Listed | Eligibility::Pledged | Eligibility::Complete => "failover",
        Eligibility::Consented => "manual failover",
        Eligibility::Leader => "leader returned",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use primacy_core::{Position, Span};

    #[test]
    fn only_a_successful_claim_is_recorded() {
        let (elections, (status, _commands)) = (Elections::default(), StatusHandle::new());
        let claim =
            |epoch, right| Event::Stands { epoch: Epoch(epoch), right, position: Position::default() };
        let won = Event::Took { epoch: Epoch(3), fence_in: Span::ZERO };
        for event in [claim(2, Eligibility::HandedOver), claim(3, Eligibility::Listed), won] {
            elections.observe(&event, &status);
        }
        let notes = status.lock().notes.clone();
        assert_eq!([2, 3].map(|epoch| cause(&notes, Epoch(epoch))), [None, Some("failover")]);
    }
}
