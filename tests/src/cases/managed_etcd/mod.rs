//! The etcd that the agents run.

pub(super) mod host_changes;
pub(super) mod members;
pub(super) mod operation;
