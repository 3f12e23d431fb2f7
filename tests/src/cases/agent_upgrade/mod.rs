//! Upgrades of the agent itself.

pub(super) mod after_init;
pub(super) mod live;
pub(super) mod rolling;
