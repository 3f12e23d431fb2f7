//! Decides when an unresponsive primary counts as hung.

use super::early_suspension;
use crate::protocol::instance::Instance;
use crate::protocol::operation::Op;
use crate::protocol::peer::ANSWER_LIFETIME;
use crate::rules::address::Verdict;
use crate::state::State;
use crate::types::{Span, Time};

/// The time at which the primary counts as hung unless it shows a sign of working. `None` for a server that has exited, and
/// during operations that have their own timeout.
pub(crate) fn hang_deadline(state: &State) -> Option<Time> {
    let config = state.config();
    let may_run = match state.instance() {
        Instance::Primary { .. } | Instance::Unknown => true,
        Instance::Standby { .. } => cannot_serve(state),
        _ => false,
    };
    let timeout = match state.operations.running() {
        None | Some(Op::Probe) if may_run => config.health_age,
        // Crash recovery is not a hang: only the start timeout limits it.
        Some(Op::StartInPlace) => config.start_timeout,
        None | Some(_) => return None,
    };
    if config.health_age > Span::ZERO && !early_suspension::is_suspended(state) {
        Some(state.health.last_healthy() + timeout)
    } else {
        None
    }
}

/// Whether this leader's server shows no sign of working, even if it answers the agent.
pub(crate) fn cannot_serve(state: &State) -> bool {
    is_unreachable(state) || (state.lease.is_held() && state.host.storage_fails())
}

/// Whether this leader has lost its address.
pub(crate) fn is_unreachable(state: &State) -> bool {
    state.lease.is_held() && state.host.address_verdict() == Verdict::HandOver
}

pub(crate) fn is_hung(state: &State, now: Time) -> bool {
    hang_deadline(state).is_some_and(|deadline| now >= deadline)
}

/// Whether the store lists another member that may lead. That member may be down.
pub(crate) fn has_listed_successor(state: &State) -> bool {
    let me = state.me();
    state.store.quorum_record().is_some_and(|record| {
        record.leader != *me
            || record.quorum.members.keys().any(|name| name != me && state.store.is_promotable(name))
    })
}

/// Whether the store lists another member, or may do so once a heartbeat with an unknown outcome is applied. Its priority does not
/// matter, because that can rise before the election.
pub(crate) fn may_have_successor(state: &State) -> bool {
    let pending = state.lease.get().into_iter().flat_map(|lease| lease.unconfirmed_quorums());
    has_listed_successor(state)
        || pending.chain(state.store.quorum()).any(|quorum| !quorum.members.is_empty())
}

/// Whether a successor has answered recently, and after the primary's health timeout expired.
pub(crate) fn has_live_successor(state: &State, now: Time) -> bool {
    state
        .election
        .successor_seen()
        .is_some_and(|asked| is_hung(state, asked) && now < asked + ANSWER_LIFETIME)
}
