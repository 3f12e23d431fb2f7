//! I48: a run is an execution of the proved model in [`crate::spec`].
//!
//! After each event, the changes of the world are applied to the model as steps, which must break no condition.

mod execution;
mod lease;
mod monitor;
mod projection;
mod replication;

pub(crate) use monitor::{LABELS, Monitor};
