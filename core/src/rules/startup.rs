//! Whether a site that has been down gives way to another one that was promoted meanwhile.
//!
//! The archive shows such a promotion. A site that has kept running only reports it, because it may be a drill.

use crate::protocol::view::View;
use crate::types::{Epoch, Position, Revision};

/// What an agent has seen of its cluster since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Startup {
    /// The epoch of the first heartbeat that it has read.
    first: Option<Epoch>,
    last: Option<(Epoch, Revision)>,
    /// This member has followed a leader that sends heartbeats, or has continued to lead.
    was_running: bool,
}

impl Startup {
    /// Records the present heartbeat, and whether this member `leads`.
    pub fn observe(&mut self, view: &View, leads: bool) {
        let Some((epoch, revision)) = view.heartbeat.as_ref().map(|beat| (beat.epoch, beat.revision)) else {
            return;
        };
        let first = *self.first.get_or_insert(epoch);
        let before = self.last.replace((epoch, revision));
        let is_renewed = before.is_some_and(|before| before.0 == epoch && before.1 != revision);
        self.was_running |= if leads { epoch == first } else { is_renewed };
    }

    /// Whether no member may be writable, because another site was promoted at `fork` while this one was down.
    pub fn yields_to(&self, fork: Position) -> bool {
        // The promotion of a site that has followed a later leader of this cluster has happened beside that leader.
        !self.was_running && self.first.is_none_or(|epoch| fork.epoch <= epoch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{Heartbeat, Record};
    use crate::types::{Lsn, Nonce};

    /// Whether a member that has seen heartbeats of these epochs yields to a promotion from `timeline`. It is the leader of epoch 4.
    fn yields(epochs: &[u32], timeline: u32) -> bool {
        let mut view = View::default();
        let mut startup = Startup::default();
        for (epoch, revision) in epochs.iter().zip(1..) {
            let beat = Heartbeat::new(Epoch(*epoch), Lsn(1), Nonce(1));
            view.put(Record::Heartbeat(beat), Revision(revision));
            startup.observe(&view, *epoch == 4);
            startup.observe(&view, *epoch == 4);
        }
        startup.yields_to(Position { epoch: Epoch(timeline), lsn: Lsn(1) })
    }

    #[test]
    fn only_a_site_that_was_down_yields() {
        assert!(yields(&[], 3) && yields(&[3], 3) && yields(&[3], 2), "before its first election");
        assert!(yields(&[3, 4, 4], 3), "it learns of the promotion after an election");
        assert!(
            !yields(&[3, 3], 3) && !yields(&[3, 3, 4], 3),
            "the member has restarted in a running cluster"
        );
        assert!(!yields(&[3, 5, 5], 3), "the member has restarted during a failover");
        assert!(!yields(&[4], 3), "the agent of the primary has restarted");
        assert!(!yields(&[3, 4, 4], 4), "the promotion has followed the start");
    }
}
