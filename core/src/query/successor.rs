//! Asks whether another running member should lead instead of this one. See [`crate::successor`].

use super::{election, health, lease, lost_wal, operator};
use crate::protocol::instance::Instance;
use crate::protocol::peer::{BACKLOG_MARGIN, Candidacy, WalEnd};
use crate::state::State;
use crate::state::role::Role;
use crate::types::{Lsn, Name, Position, Time};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

pub(crate) fn candidacy(state: &State, backlog: u64) -> Option<Candidacy> {
    let standby = state.role.is_standby() || state.role.is_candidate();
    let available = standby && !state.requests.is_exiting() && !state.store.is_stale();
    if !available || election::base_eligibility(state).is_none() {
        return None;
    }
    let end = election::comparable_position(state, state.local.data()?).lsn;
    Some(Candidacy { end, backlog, loss_accepted: operator::is_loss_accepted(state, state.store.epoch()) })
}

pub(crate) fn peers_to_query(state: &State, now: Time, backlog: u64) -> Vec<Name> {
    let needed = match state.role.get() {
        Role::Promoting | Role::Primary(_) => {
            health::is_hung(state, now) && !state.maintenance.is_requested()
        }
        Role::Standby | Role::Candidate(_) => backlog > BACKLOG_MARGIN,
        _ => false,
    };
    if !needed {
        return Vec::new();
    }
    state.store.view().members.keys().filter(|name| *name != state.me()).cloned().collect()
}

/// Whether these answers show a member that should lead instead of this one.
pub(crate) fn exists(state: &State, backlog: u64, answers: &BTreeMap<Name, Candidacy>) -> bool {
    if state.lease.is_held() {
        answers.values().any(|peer| peer.loss_accepted) || can_elect(state, answers)
    } else {
        let faster = |peer: &Candidacy| backlog.saturating_sub(peer.backlog) > BACKLOG_MARGIN;
        answers
            .iter()
            .any(|(name, peer)| is_listed(state, name) && state.store.is_promotable(name) && faster(peer))
    }
}

/// Whether these members can elect one of themselves without the leader.
pub(crate) fn can_elect(state: &State, answers: &BTreeMap<Name, Candidacy>) -> bool {
    let Some(quorum) = state.store.quorum() else { return false };
    let voters = || answers.iter().filter(|(name, _)| is_listed(state, name));
    let end = lease::wal_end_to_publish(state, state.store.epoch(), false);
    voters().filter(|(name, _)| state.store.is_promotable(name)).any(|(_, peer)| {
        if quorum.acks > 0 {
            voters().filter(|(_, voter)| voter.end <= peer.end).count() >= quorum.seals_needed()
        } else {
            end.0.saturating_sub(peer.end.0) <= state.config().lag_bytes_max
        }
    })
}

/// Whether the election quorum lists this member with its current data directory.
fn is_listed(state: &State, name: &Name) -> bool {
    let (Some(quorum), Some(member)) = (state.store.quorum(), state.store.member(name)) else { return false };
    quorum.lists(name, member.copy)
}

/// This member's answer to a comparison; `None` until it has read its data directory and the store. `replayed` is the position
/// that a running standby has replayed.
pub(crate) fn wal_end(state: &State, replayed: Option<Lsn>) -> Option<WalEnd> {
    if *state.instance() == Instance::Unknown || state.store.last_read().is_none() {
        return None;
    }
    let is_streaming = matches!(state.instance(), Instance::Standby { streaming: true, .. });
    let mut answer = WalEnd { data_dir: state.local.data_dir(), position: Position::default(), is_streaming };
    if let Some(data) = state.local.data().filter(|data| election::is_in_active_history(state, data)) {
        answer.position = election::comparable_position(state, data);
        if state.instance().is_running() && !lost_wal::ends_record(answer.position.lsn) {
            answer.position.lsn = answer.position.lsn.min(replayed.unwrap_or_default());
        }
    }
    Some(answer)
}
