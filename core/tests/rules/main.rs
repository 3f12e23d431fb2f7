//! Tests of the protocol rules on a single `Node`.
//!
//! Each test feeds inputs to one node through the harness in `host` and asserts on the resulting effects. There is
//! one module per topic. Interactions between several nodes are tested by the simulator and the model checker.
//!
//! The members are called `a`, `b` and `c`; `a` is usually the leader. An epoch is *activated* once its leader has
//! written the election quorum record for it. Position `2/200` means byte 200 on timeline 2.

mod host;

mod agent_restart;
mod automatic_strict;
mod bootstrap;
mod cannot_serve;
mod claims;
mod crash;
mod data_dir;
mod deadlines;
mod disk_full;
mod drain;
mod early_failover;
mod election;
mod election_quorum;
mod failsafe;
mod fencing;
mod fitness;
mod former_primary;
mod freshness;
mod health;
mod heartbeats;
mod late_answers;
mod lost_address;
mod lost_wal;
mod maintenance;
mod manual_failover;
mod messages;
mod operations;
mod peer_requests;
mod postgres_restart;
mod priority;
mod procedure;
mod promotion;
mod rebuild;
mod reconfiguration;
mod reinit;
mod restore;
mod retry_timeout;
mod rewind;
mod rollback;
mod shutdown;
mod standby_cluster;
mod state_visitor;
mod status;
mod store;
mod succession;
mod successor;
mod suspension;
mod switchover;
mod sync_replication;
mod sync_standby_selection;
mod sync_strict_failover;
