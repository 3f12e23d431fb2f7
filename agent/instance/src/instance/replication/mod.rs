//! Streaming replication: a standby's connection to its upstream, replication slots, and the members' addresses.

mod archive_trust;
pub(super) mod cascade;
mod follower;
pub(super) mod history_check;
mod leader_check;
mod logical_transitions;
mod logical_upkeep;
pub(super) mod member_addresses;
mod receiver_watch;
pub(super) mod reconnection;
pub(super) mod remote;
pub(super) mod replay_check;
mod replay_delay;
mod restore_watch;
mod slot_plan;
pub(super) mod slot_survival;
mod slot_upkeep;
mod slots;
mod wal_search;

pub(super) use follower::Follower;
pub(super) use slots::SlotManager;
