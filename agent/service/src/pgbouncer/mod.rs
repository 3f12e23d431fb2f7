//! Pauses, repoints and resumes PgBouncer through its admin console. [`primacy_core::policy::pooler`] makes the decisions.
//!
//! | Module | Responsibility |
//! |---|---|
//! | [`supervisor`] | the thread that exists while PgBouncer is configured |
//! | [`task`] | the loop for one PgBouncer |
//! | [`trial`], [`inspection`] | the checks before a switchover, and for `primacy doctor` |
//! | [`entries`] | the members to which the entries of `[databases]` lead |
//! | [`shared`] | the settings and this member's state |
//! | [`commands`] | observations and steps as console commands |
//! | [`console`], [`login`] | the wire protocol |

mod commands;
mod console;
mod entries;
mod inspection;
mod login;
mod shared;
mod supervisor;
mod task;
mod trial;

pub use entries::Members;
pub use inspection::Inspection;
pub use supervisor::run;
pub use trial::Trial;
