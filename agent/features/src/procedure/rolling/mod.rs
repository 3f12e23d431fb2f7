//! Rolling restarts, for `primacy restart --rolling` and for `primacy.automatic_restart`.
//! [`primacy_core::policy::rolling_restart`] chooses each step.

pub mod automatic;
mod chooser;
mod command;
mod observation;
mod selection;
pub(super) mod work;

pub use command::{Outcome, run};
pub use selection::lowered_limits;
