//! Brings a member back into the cluster: clones, rewinds, and the check for missing WAL.

pub(crate) mod clone;
pub(crate) mod crash_recovery;
pub(crate) mod end_check;
pub(crate) mod missing_wal;
mod relay;
pub(crate) mod rewind;
mod rewind_options;
pub(crate) mod rewind_wal;
pub(crate) mod script;
pub(crate) mod space;
mod subscriptions;
pub(crate) mod target;
mod target_check;
pub(crate) mod unreplayed;
