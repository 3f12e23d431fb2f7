//! Identifiers, time and configuration.

mod cluster_facts;
mod config;
mod fitness;
mod ids;
mod last_seen;
mod sites;
mod time;

pub use cluster_facts::ClusterFacts;
#[cfg(feature = "serde")]
pub(crate) use config::default_priority;
pub use config::{Config, ConfigError, Strict};
#[cfg(feature = "serde")]
pub use fitness::Fitness;
pub(crate) use ids::epoch_map;
pub use ids::{
    DataDirId, Epoch, Incarnation, Lsn, MachineId, Name, Nonce, OpId, Position, RequestId, Revision, SystemId,
};
pub use last_seen::LastSeen;
pub use sites::{CrossSite, Sites};
pub use time::{FOREVER, NEVER, Span, Time};
