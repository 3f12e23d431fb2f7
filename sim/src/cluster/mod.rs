//! A user's cluster, read from the members' configuration files and an optional topology file.
//!
//! The member files are parsed by the agent's parser, [`primacy_config`]. Only the settings of the failover protocol are
//! validated, so certificates, data directories and environment variables need not exist.

mod definition;
mod durability;
mod etcd;
mod hardware;
mod load;
mod member;
mod mistakes;
#[cfg(test)]
pub(crate) mod tests;
mod topology;

pub use definition::{Cluster, EtcdMember, MEMBERS_MAX, Member, Witness};
pub use hardware::{Durations, Interval, Workload, parse_span};
pub use load::load;
