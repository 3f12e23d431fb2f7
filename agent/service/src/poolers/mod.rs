//! The leader's service for the proxies that run a pooler: their keys, and the roles that may log in through them.
//!
//! The agent reads the roles itself. A pooler therefore needs no role or function in any database, and survives a restore.

pub(crate) mod keys;
mod query;
mod roles;

pub use keys::configured_keys;
pub use query::running_poolers;
pub use roles::publish_roles;
