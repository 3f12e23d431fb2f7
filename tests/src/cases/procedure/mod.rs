//! Rolling restarts and major upgrades.

pub(super) mod major_upgrade;
pub(super) mod rolling_restart;
