//! The guard, and what clients of a former primary see.

pub mod fence;
pub(super) mod guard;
pub(super) mod large_primary;
pub(super) mod slow_exit;
pub(super) mod stale_routes;
