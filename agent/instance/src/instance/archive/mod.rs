//! Keeps the WAL archive complete across role changes, in background tasks that no role change waits for.
//!
//! PostgreSQL archives the leader's current timeline. These tasks archive everything else that a restore needs,
//! following the decisions of [`primacy_core::archive`].

mod acceptance;
mod archiver;
mod demotion;
mod foreign;
mod foreign_use;
mod histories;
mod promotion;
mod retention;
mod site;
mod state;
mod status;
mod survey;
mod surveyor;
mod unblock;
mod upload;

pub(super) use archiver::Archiver;
pub use foreign::{highest_used, latest_history, shared_timelines};
pub use state::record_adoption;

use super::context::Context;

/// Starts the tasks, which end with the runtime.
pub(super) fn start(ctx: &Context) -> Archiver {
    let archiver = Archiver::new(ctx);
    tokio::spawn(archiver.clone().survey_files());
    tokio::spawn(archiver.clone().retain_wal());
    tokio::spawn(archiver.clone().upload_files());
    tokio::spawn(archiver.clone().upload_histories());
    tokio::spawn(archiver.clone().end_holds());
    tokio::spawn(archiver.clone().watch_timelines());
    tokio::spawn(archiver.clone().watch_archiver());
    tokio::spawn(archiver.clone().maintain_standby_cluster());
    tokio::spawn(archiver.clone().yield_to_promoted_site());
    archiver
}
