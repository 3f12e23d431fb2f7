//! Decisions about the etcd cluster that the agents manage themselves.
//!
//! Each agent supervises one etcd member. It observes the cluster as a [`view::View`] and asks these policies for its next step.

pub mod damage;
#[cfg(test)]
mod hosts_model;
pub mod maintenance;
pub mod membership;
pub mod placement;
pub mod recovery;
pub mod timing;
pub mod version;
pub mod view;
