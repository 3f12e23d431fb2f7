//! PgBouncer: the instances that an agent controls for `primacy.pgbouncer`, and the one that `primacy proxy` runs.
//! [`primacy_core::policy::pooler`] makes the decisions.
//!
//! The leader reads the roles itself. A pooler therefore needs no role or function in any database, and survives a restore.
//!
//! | Module | Responsibility |
//! |---|---|
//! | [`managed`] | the PgBouncer of `primacy proxy`: its process and its files |
//! | `precheck` | refuses a switchover after which a PgBouncer would keep the old primary |
//! | [`control`] | pauses, repoints and resumes any PgBouncer through its admin console |
//! | [`keys`], `roles`, `query` | the leader's service for the proxies' poolers |
//! | [`drain`], [`instances`] | the shared state, and the drain before a planned shutdown |
//! | [`protocol`] | the messages of `GET /pooler` |

pub mod control;
pub mod drain;
pub mod instances;
pub mod keys;
pub mod managed;
pub(crate) mod precheck;
pub mod protocol;
mod query;
mod roles;

pub use control::{INSTALL_PGBOUNCER, Version};
pub use keys::configured_keys;
pub use query::running_poolers;
pub use roles::publish_roles;
