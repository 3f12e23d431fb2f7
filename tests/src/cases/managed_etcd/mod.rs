//! The etcd that the agents run.

pub(super) mod hosts;
pub(super) mod members;
pub(super) mod operation;
