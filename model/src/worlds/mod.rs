//! The worlds that the model checker explores. Each checks one question and rules out the faults that do not
//! bear on it.

mod cascade;
mod catalogue;
mod crash;
mod defaults;
mod goals;
mod initial;
mod lost_wal;
mod quorum;
mod restore;
pub(crate) mod restrict;
mod sites;
mod spec;
mod suspension;

pub(crate) use catalogue::WORLDS;
pub(crate) use initial::settled;
pub(crate) use spec::{DEFAULT, Goal, WorldSpec, ticks};
