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

pub(crate) use archiver::Archiver;
pub use foreign::{highest_used, latest_history, shared_timelines};
pub use state::record_adoption;

use crate::context::Context;
use primacy_member::host::tasks::spawn_permanent;

/// Starts the tasks, which end with the runtime.
pub(crate) fn start(ctx: &Context) -> Archiver {
    let archiver = Archiver::new(ctx);
    spawn_permanent(archiver.clone().survey_files());
    spawn_permanent(archiver.clone().retain_wal());
    spawn_permanent(archiver.clone().upload_files());
    spawn_permanent(archiver.clone().upload_histories());
    spawn_permanent(archiver.clone().end_holds());
    spawn_permanent(archiver.clone().watch_timelines());
    spawn_permanent(archiver.clone().watch_archiver());
    spawn_permanent(archiver.clone().maintain_standby_cluster());
    spawn_permanent(archiver.clone().yield_to_promoted_site());
    archiver
}
