//! Rolling restarts, for `primacy restart --rolling` and for `primacy.automatic_restart`.
//! [`primacy_core::policy::rolling_restart`] chooses each step; the members' REST APIs carry it out.

pub mod automatic;
mod observation;
mod rollout;
mod selection;

pub use rollout::{Rollout, Stopped};
pub use selection::{Selection, lowered_limits};
