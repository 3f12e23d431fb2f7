//! Pauses, repoints and resumes PgBouncer through its admin console. [`primacy_core::policy::pooler`] makes the decisions.
//!
//! | Module | Responsibility |
//! |---|---|
//! | [`supervisor`] | the thread that exists while PgBouncer is configured |
//! | [`task`] | the loop for one PgBouncer |
//! | [`shared`] | the settings and this member's state |
//! | [`commands`] | observations and steps as console commands |
//! | [`console`], [`login`] | the wire protocol |

mod commands;
mod console;
mod login;
mod shared;
mod supervisor;
mod task;

pub use supervisor::run;
