//! Streaming replication: a standby's connection to its upstream, replication slots, and the members' addresses.

mod archive_trust;
pub mod cascade;
mod follower;
pub mod history_check;
mod leader_check;
mod logical_transitions;
mod logical_upkeep;
pub mod member_addresses;
mod receiver_watch;
pub(super) mod reconnection;
pub mod remote;
pub(super) mod replay_check;
mod replay_delay;
mod restore_watch;
mod slot_plan;
pub mod slot_survival;
mod slot_upkeep;
mod slots;
mod wal_search;

pub use follower::Follower;
pub use slots::SlotManager;
