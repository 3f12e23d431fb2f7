//! Pauses, repoints and resumes PgBouncer through its admin console. [`primacy_core::policy::pooler`] makes the decisions.
//! An agent does this for `primacy.pgbouncer`, and a proxy for its own PgBouncer.
//!
//! | Module | Responsibility |
//! |---|---|
//! | [`supervisor`] | the thread that exists while PgBouncer is configured |
//! | [`task`] | the loop for one PgBouncer |
//! | [`trial`], [`inspection`] | the checks before a switchover, and for `primacy doctor` |
//! | [`entries`] | the members to which the entries of `[databases]` lead |
//! | [`own`], [`program`] | what differs for a proxy's own PgBouncer, and its executable |
//! | [`shared`] | the settings and this member's state |
//! | [`commands`] | observations and steps as console commands |
//! | [`console`], [`login`] | the wire protocol |
#![warn(clippy::indexing_slicing, clippy::string_slice, reason = "no reply of a server may cause a panic")]

mod commands;
mod console;
mod entries;
mod inspection;
mod login;
mod metrics;
mod own;
mod program;
mod shared;
mod supervisor;
mod task;
mod trial;

pub use entries::Members;
pub use inspection::Inspection;
pub use metrics::metrics;
pub use program::{INSTALL_PGBOUNCER, Version};
pub use supervisor::run;
pub use trial::Trial;

pub(crate) use commands::{established_servers, identifier};
pub(crate) use console::{Console, Row};
pub(crate) use login::{ADMIN_DATABASE, TIMEOUT, open_socket};
pub(crate) use own::{Own, PAUSED_FILE, SERVING_FILE, STOP_LOGINS};
pub(crate) use program::Program;
pub(crate) use shared::Shared;
pub(crate) use task::Task;
