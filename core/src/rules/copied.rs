//! Admits a data directory that is a copy or a restored backup of a member's data directory.
//!
//! The ID of a data directory stands for the WAL that it has acknowledged or written. A copy may lack that WAL, so it gets
//! a new ID and is not electable until the leader lists it. Its lineage is taken from the state file inside the copy, and
//! otherwise from a comparison of its timeline history with the elected one.

use super::{adopt, lineage, standby_cluster};
use crate::protocol::instance::{Data, MANUAL_PROMOTION, PersistentState};
use crate::protocol::view::View;
use crate::types::{DataDirId, Epoch, Name, Nonce, Position, SystemId};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

/// The reason why a restored backup cannot become a standby of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mismatch {
    /// The backup is of another database system.
    OtherSystem {
        /// The system identifier of the backup.
        found: SystemId,
        /// The system identifier of the cluster.
        expected: SystemId,
    },
    /// The backup, which ends at this position, has WAL outside the cluster's history.
    OtherHistory(Position),
}

impl fmt::Display for Mismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Mismatch::OtherSystem { found, expected } => write!(
                f,
                "the backup is of another database system: its system identifier is {found}, and the cluster's is \
                 {expected}; restore a backup of this cluster"
            ),
            Mismatch::OtherHistory(end) => write!(
                f,
                "the backup ends at {end}, which is not in the cluster's timeline history; take a new backup of the leader"
            ),
        }
    }
}

/// Whether the data directory of `me` has no ID of its own: it has none, or the ID of another member's data directory.
///
/// The agent reports ID 0 for a base backup that it has not seen before, whatever the state file inside says.
pub fn lacks_identity(view: &View, me: &Name, saved: &PersistentState) -> bool {
    let has_it = |name: &Name| view.members.get(name).is_some_and(|member| member.copy == saved.copy);
    let leads =
        view.quorum_record.as_ref().is_some_and(|it| it.leader == *me && it.leader_copy == saved.copy);
    // The quorum record may still list an ID that its member has replaced.
    let is_listed = view.quorum_record.as_ref().is_some_and(|record| {
        let mut listed = record.quorum.members.iter().chain([(&record.leader, &record.leader_copy)]);
        listed.any(|(name, id)| name != me && *id == saved.copy)
    });
    saved.copy == DataDirId(0) || (!has_it(me) && !leads && (view.members.keys().any(has_it) || is_listed))
}

/// The persistent state with which a copy joins the cluster under the new ID `id`.
///
/// `None` if the copy has no lineage of its own and may have WAL that the cluster lacks. It then counts as diverged, and is
/// quarantined instead of rewound. Without `is_standby` that is always possible, because it may have run as a primary.
pub fn identify(
    view: &View,
    saved: &PersistentState,
    data: &Data,
    is_standby: bool,
    id: DataDirId,
) -> Option<PersistentState> {
    if standby_cluster::is_standby_cluster(view) {
        // The timelines come from the upstream, so the store has no history to compare with.
        return (is_standby || !saved.lineage.is_empty())
            .then(|| PersistentState { copy: id, ..saved.clone() });
    }
    let data = with_history(view, data);
    let state = PersistentState { copy: id, lineage: matched(view, saved, &data), ..saved.clone() };
    let joined = joined(view, &state, &data);
    if saved.lineage.is_empty() {
        return joined.filter(|joined| is_standby && adopt::loss_start(view, joined, &data).is_none());
    }
    Some(joined.unwrap_or(state))
}

/// The lineage of a backup that a replica method has restored. `inherited` is the state file inside the backup.
///
/// # Errors
/// See [`Mismatch`].
pub fn verify(
    view: &View,
    inherited: &PersistentState,
    data: &Data,
) -> Result<Vec<(Epoch, Nonce)>, Mismatch> {
    let system = view.initialize.as_ref().and_then(|initialize| initialize.system);
    if let Some(expected) = system.filter(|system| *system != data.system) {
        return Err(Mismatch::OtherSystem { found: data.system, expected });
    }
    if standby_cluster::is_standby_cluster(view) {
        return Ok(standby_cluster::lineage(view, inherited, data));
    }
    let data = with_history(view, data);
    let state = PersistentState { lineage: matched(view, inherited, &data), ..PersistentState::default() };
    joined(view, &state, &data).map(|state| state.lineage).ok_or(Mismatch::OtherHistory(data.position))
}

/// The state of a copy that is part of the newest published history, extended by that history because its WAL may arrive
/// from the archive. `None` for any other copy.
fn joined(view: &View, state: &PersistentState, data: &Data) -> Option<PersistentState> {
    let mut epochs = [view.epoch(), view.quorum_record.as_ref()?.epoch].into_iter();
    let (epoch, path) = epochs.find_map(|epoch| Some((epoch, lineage::path(view, epoch)?)))?;
    if state.is_manually_promoted() || lineage::contains(view, epoch, state, data) != Some(true) {
        return None;
    }
    let mut state = PersistentState { highest: state.highest.max(epoch), ..state.clone() };
    lineage::extend(&mut state.lineage, &path);
    Some(state)
}

/// The inherited lineage, completed with the timelines whose switch points the store confirms.
///
/// The nonce of an imported timeline replaces the inherited one, because a backup from before a point-in-time recovery
/// carries the nonces of the previous cluster.
fn matched(view: &View, inherited: &PersistentState, data: &Data) -> Vec<(Epoch, Nonce)> {
    let mut lineage = inherited.lineage.clone();
    for (epoch, imported) in adopt::derived_lineage(data) {
        let record = view.epochs.get(&epoch).filter(|record| record.fork.as_ref() == data.forks.get(&epoch));
        let Some(record) = record else { continue };
        match lineage.binary_search_by_key(&epoch, |(known, _)| *known) {
            Err(at) => lineage.insert(at, (epoch, record.nonce)),
            Ok(at) if record.nonce == imported && lineage[at].1 != MANUAL_PROMOTION => {
                lineage[at].1 = imported
            }
            Ok(_) => {}
        }
    }
    lineage
}

/// Takes the switch points from the store if the copy has no history file, as most backup tools leave it in the archive.
fn with_history(view: &View, data: &Data) -> Data {
    let fork = |(epoch, _): (Epoch, Nonce)| Some((epoch, view.epochs.get(&epoch)?.fork?));
    match lineage::path(view, data.position.epoch) {
        Some(path) if data.forks.len() == 1 => {
            Data { forks: Arc::new(path.into_iter().filter_map(fork).collect()), ..data.clone() }
        }
        Some(_) | None => data.clone(),
    }
}
