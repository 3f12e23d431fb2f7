//! Managed backups with pgBackRest, and restores beside the running cluster.
//!
//! Each member configures pgBackRest for its own server and the shared repository. The repository is the only
//! record of the backups; the store has the claims to [`jobs`]. Failover does not depend on
//! any of this, and never waits for it.
//!
//! | Modules | Responsibility |
//! |---|---|
//! | [`setup`], [`member`], [`protocol`] | both ends of `POST /backup` |
//! | `worker` | the agent's thread: one loop, which starts the jobs that `schedule` finds due |
//! | [`accept`] | the checks and preparations before a copy replaces the cluster's data |
//! | [`restore`], [`copy`], `copy_settings`, `origin`, `restore_points` | a temporary server at a recovery target |
//! | [`restore_plan`], [`target`], `fallback` | the choice of a backup and a timeline |
//! | [`catalog`], `manifest`, `labels` | the contents of the repository |
//! | `coverage`, [`checksums`], `other_writer` | whether those are complete, intact and of one cluster |
//! | [`report`], `metrics`, [`jobs`] | this member's view of the backups; the claims in the store |
//! | [`pgbackrest`], [`secrets`], `process` | pgBackRest's configuration, processes and errors |

pub mod accept;
pub mod catalog;
pub mod checksums;
pub mod copy;
mod copy_settings;
mod coverage;
pub(crate) mod fallback;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz_targets;
pub mod jobs;
mod labels;
mod manifest;
pub mod member;
mod metrics;
mod origin;
mod other_writer;
mod page_errors;
pub mod pgbackrest;
mod process;
pub mod protocol;
pub mod report;
pub mod restore;
pub mod restore_plan;
mod restore_points;
mod schedule;
pub mod secrets;
pub mod setup;
pub mod target;
mod worker;

pub use metrics::metrics;
pub use schedule::{record_check, record_result, request};
pub use worker::Backups;

/// Receives a description of the current step.
pub type Progress<'a> = &'a dyn Fn(&str);
