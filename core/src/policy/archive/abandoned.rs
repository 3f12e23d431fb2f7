//! Keeps a standby from streaming WAL that a point-in-time recovery has abandoned.

use crate::protocol::view::View;
use crate::types::Epoch;

/// Whether a standby on the timeline `own` has yet to pass a recovery to a point before a role change, on its way
/// to the timeline of its `leader`. It must then restore from
/// the archive, because the leader would stream each older timeline up to its recorded end, which lies in abandoned WAL.
pub fn precedes_recovery(view: &View, leader: Epoch, own: Epoch) -> bool {
    let Some(mut fork) = view.epochs.get(&leader).and_then(|record| record.fork) else { return false };
    while fork.epoch > own {
        let Some(parent) = view.epochs.get(&fork.epoch) else { return false };
        let Some(earlier) = parent.fork.filter(|earlier| earlier.epoch < fork.epoch) else { return false };
        // The timelines of a restored backup have no leader.
        if earlier.lsn > fork.lsn && parent.holder.as_str().is_empty() {
            return true;
        }
        fork = earlier;
    }
    false
}
