//! What follows from the [`Fitness`] of the members.

use crate::state::State;
use crate::types::{Fitness, Name, Time};

/// The fitness that a member has published.
pub(crate) fn of(state: &State, name: &Name) -> Fitness {
    state.store.member(name).map_or(Fitness::Fit, |member| member.fitness)
}

pub(crate) fn own(state: &State) -> Fitness {
    state.host.findings().fitness
}

/// Whether this standby may be given reads.
pub(crate) fn serves_reads(state: &State) -> bool {
    let leader = state.store.lease_record().map_or(Fitness::Fit, |record| of(state, &record.holder));
    match own(state) {
        // Such a leader sends indexes in its own order.
        Fitness::Fit => leader != Fitness::OtherCollations,
        // Reads would only move to a primary that may have the same damage.
        Fitness::CorruptPages => leader == Fitness::CorruptPages,
        Fitness::OtherCollations | Fitness::MissingSoftware | Fitness::Other => false,
    }
}

/// Whether this unfit primary has just started, and expects a fitter standby to take over.
pub(crate) fn awaits_fitter_standby(state: &State, now: Time) -> bool {
    if !state.lease.is_held() || state.health.yields_until().is_none_or(|until| now >= until) {
        return false;
    }
    let is_fitter =
        |name: &Name| name != state.me() && state.store.is_promotable(name) && of(state, name) < own(state);
    !state.maintenance.is_requested()
        && state.store.quorum().is_some_and(|it| it.members.keys().any(is_fitter))
}
