//! Read-only decisions that combine several components.
//!
//! Every function is pure: it takes the node's [`State`](crate::state::State) by shared reference, and sometimes the time.

pub(crate) mod crash;
pub(crate) mod cut_off;
pub(crate) mod early_failover;
pub(crate) mod early_suspension;
pub(crate) mod election;
pub(crate) mod failsafe;
pub(crate) mod fitness;
pub(crate) mod health;
pub(crate) mod heartbeat;
pub(crate) mod lease;
pub(crate) mod lost_wal;
pub(crate) mod maintenance;
pub(crate) mod operator;
pub(crate) mod procedure;
pub(crate) mod ranking;
pub(crate) mod rejoin;
pub(crate) mod remote_standbys;
pub(crate) mod replication;
pub(crate) mod rollback;
pub(crate) mod routing;
pub(crate) mod sites;
pub(crate) mod standby_cluster;
pub(crate) mod startup;
pub(crate) mod status;
pub(crate) mod strict;
pub(crate) mod successor;
pub(crate) mod switchover;
pub(crate) mod timing;
