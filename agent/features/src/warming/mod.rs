//! Keeps the primary's most used pages in the page cache of the standbys that may replace it.
//!
//! The primary's agent lists its buffers on request (`survey`). A thread of each candidate (`worker`) fetches that list (`pages`)
//! and reads the same parts of its own files (`loader`), within the limits of `policy`. The core knows nothing of this, and none of
//! its operations waits for it.

mod loader;
mod metrics;
pub(crate) mod pages;
mod policy;
pub mod state;
pub mod survey;
mod worker;

pub use metrics::metrics;
pub use policy::SWITCHOVER_WAIT;
pub use worker::start;

use futures_util::future::join_all;
use primacy_core::store::Target;
use primacy_member::http;
use primacy_member::settings::Settings;
use primacy_member::status::StatusHandle;
use primacy_store::records::directory::Directory;
use primacy_store::records::sites;

/// Lets the possible targets of a switchover load the primary's pages. A failure does not prevent the switchover.
pub(crate) async fn before_switchover(
    settings: &Settings,
    status: &StatusHandle,
    directory: &Directory,
    to: &Target,
) {
    if settings.warming_rate.is_none() {
        return;
    }
    let view = status.view();
    let contents = directory.get();
    let Some(leader) = contents.leader_name() else { return };
    let targets: Vec<_> = (view.members.iter())
        .filter(|(name, member)| member.priority > 0 && name.as_str() != leader)
        .filter_map(|(name, _)| contents.members.get_key_value(name.as_str()))
        .filter(|(name, key)| sites::is_among(to, name, key))
        .filter_map(|(name, key)| Some((name, key.api_endpoint()?)))
        .collect();
    let path = if targets.len() == 1 { "/warming?chosen" } else { "/warming" };
    let requests = targets.iter().map(|(member, endpoint)| async move {
        let answer = http::command(&settings.rest, endpoint, path, "", SWITCHOVER_WAIT).await;
        let reason = match answer {
            Ok(answer) if answer.code.is_success() => return,
            Ok(answer) => format!("status {}", answer.code),
            Err(error) => error.to_string(),
        };
        tracing::info!(%member, reason, "the switchover proceeds although this candidate's cache may be cold");
    });
    let _ = tokio::time::timeout(SWITCHOVER_WAIT, join_all(requests)).await;
}
