//! Identifiers, time and configuration.

mod config;
mod ids;
mod options;
mod sites;
mod time;

#[cfg(feature = "serde")]
pub(crate) use config::default_priority;
pub use config::{Config, ConfigError, Strict};
#[cfg(feature = "serde")]
pub(crate) use ids::epoch_map;
pub use ids::{
    DataDirId, Epoch, Incarnation, Lsn, MachineId, Name, Nonce, OpId, Position, RequestId, Revision, SystemId,
};
pub use options::{LastSeen, Options};
pub use sites::{CrossSite, Sites};
pub use time::{FOREVER, NEVER, Span, Time};
