//! One step function per role.
//!
//! A step examines the node's whole state, starts whatever the role requires, and returns the next role if it changes. No step
//! depends on having seen a particular input, so a lost or late message only causes a delay.

mod bootstrap;
mod candidate;
mod claiming;
mod demoting;
mod halted;
mod primary;
mod promoting;
mod standby;
mod standby_leader;
mod starting;
mod uninitialized;

use crate::action::outputs::Outputs;
use crate::protocol::timer::Timers;
use crate::state::State;
use crate::state::role::Role;

/// Runs the current role's step, and returns whether it chose another role.
pub(crate) fn step(state: &mut State, out: &mut Outputs) -> bool {
    let next = match state.role.get() {
        Role::Starting => starting::step(state, out),
        Role::Vacant => uninitialized::step(state, out),
        Role::Bootstrap => bootstrap::step(state, out),
        Role::Standby => standby::step(state, out),
        Role::Candidate(candidate) => {
            let candidate = candidate.clone();
            candidate::step(state, out, &candidate)
        }
        Role::Claiming(claim) => {
            let claim = claim.clone();
            claiming::step(state, out, &claim)
        }
        Role::Promoting => promoting::step(state, out),
        Role::Primary(_) if state.lease.is_standby() => standby_leader::step(state, out),
        Role::Primary(_) => primary::step(state, out),
        Role::Leaving(_) => demoting::step(state, out),
        Role::Frozen(_) => halted::step(state, out),
        Role::Stopped => None,
    };
    next.map(|role| state.role.enter(role)).is_some()
}

/// Adds the times at which the current role's step can reach a different decision.
pub(crate) fn timers(state: &State, timers: &mut Timers) {
    match state.role.get() {
        Role::Vacant => uninitialized::timers(state, timers),
        Role::Bootstrap => bootstrap::timers(state, timers),
        Role::Standby => standby::timers(state, timers),
        Role::Candidate(candidate) => candidate::timers(state, candidate, timers),
        Role::Promoting | Role::Primary(_) => primary::timers(state, timers),
        Role::Starting | Role::Claiming(_) | Role::Leaving(_) | Role::Frozen(_) | Role::Stopped => {}
    }
}
