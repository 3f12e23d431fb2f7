//! Takes over an instance that another manager has configured.

mod changes;
mod debian;
mod leftovers;
mod links;
mod standby_names;
mod survey;
mod switch;

pub use changes::ParameterChange;
pub use debian::{DebianCluster, Unregistered};
pub use leftovers::Leftovers;
pub use standby_names::parse_standby_names;
pub use survey::RunningServer;
