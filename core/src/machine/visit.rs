//! Passes a [`StateVisitor`] over all components.

use crate::protocol::visitor::StateVisitor;
use crate::query::{lease, replication, startup};
use crate::state::State;
use crate::types::Span;
use alloc::vec;
use alloc::vec::Vec;

pub(crate) fn visit(state: &mut State, visitor: &mut dyn StateVisitor) {
    let turns = election_turns(state);
    let synchronous = replication::is_synchronous(state);
    state.settings.visit(visitor);
    let config = state.settings.config();
    // A claim or heartbeat that is older than this no longer yields a usable lease.
    let useful = config.lease_duration() - config.stop_budget;
    state.ids.visit(visitor);
    state.local.visit(visitor);
    state.store.visit(visitor, config, &turns);
    state.replication.visit(visitor, config, synchronous);
    state.election.visit(visitor, config);
    state.health.visit(visitor, config);
    state.fencing.visit(visitor, config);
    state.operations.visit(visitor);
    state.lease.visit(visitor, config, useful);
    state.requests.visit(visitor);
    state.role.visit(visitor, config, useful);
    state.inquiries.visit(visitor);
    state.cut_off.visit(visitor);
    state.remote_standbys.visit(visitor);
    state.comparison.visit(visitor, config.ttl);
    state.peers.visit(visitor, config.ttl);
    state.rollback.visit(visitor, state.lease.oldest_open_heartbeat());
    state.ids.finish_visit(visitor);
}

/// The delays after a change of the lease at which some member may act, in ascending order.
fn election_turns(state: &State) -> Vec<Span> {
    match state.store.lease_record() {
        None => vec![startup::bootstrap_timeout(state)],
        Some(record) if record.released.is_none() => {
            let early = Some(record.suspect_after).filter(|after| *after > Span::ZERO);
            [Span::ZERO].into_iter().chain(early).chain([lease::leader_timeout(state, record)]).collect()
        }
        Some(_) => (0..4).map(|turn| state.config().handover_timeout.times(turn)).collect(),
    }
}
