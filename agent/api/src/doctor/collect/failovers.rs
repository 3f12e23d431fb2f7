//! Finds the last failover in the store's notes about elections.

use crate::doctor::facts::Failover;
use primacy_member::status::elections;
use primacy_store::records::snapshot::Snapshot;

pub(super) fn last(snapshot: &Snapshot) -> Option<Failover> {
    let epochs = snapshot.view.epochs.keys().rev();
    let mut known = epochs.filter_map(|epoch| elections::find(&snapshot.contents.notes, *epoch));
    let election = known.find(elections::Election::is_failover)?;
    let at: jiff::Timestamp = election.at?.parse().ok()?;
    Some(Failover { at: at.as_second(), from: election.from, to: election.leader? })
}
