//! Elections, synchronous replication, sites and the health of the primary.

pub(super) mod basics;
pub(super) mod commit_library;
pub(super) mod disturbance;
pub(super) mod election;
pub(super) mod failover_losses;
pub(super) mod failover_settings;
pub(super) mod handover;
pub(super) mod health;
pub(super) mod right_answers;
pub(super) mod safe_defaults;
pub(super) mod sites;
pub(super) mod sql;
pub(super) mod standby_queries;
pub(super) mod synchronous;
