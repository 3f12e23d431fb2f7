//! The primary's part: one list of its buffers, which all standbys share.

use super::pages::PageList;
use super::policy::{self, SURVEY_TIMEOUT};
use bytes::Bytes;
use primacy_postgres::{BufferUse, Instant, Postgres};
use std::time::Duration;
use tokio::sync::Mutex;

/// The pause after a failed survey of unchanged buffers. It is long because a failure may also write WAL.
const RETRY_INTERVAL: Duration = Duration::from_secs(900);

/// The lock is held during a survey, so that concurrent requests cause only one.
static LAST: Mutex<Option<Survey>> = Mutex::const_new(None);

struct Survey {
    usage: BufferUse,
    ended: Instant,
    took: Duration,
    /// The size of the list, in pages of 8 kB.
    pages: u64,
    list: Result<Bytes, String>,
}

/// The list of the most used pages, which is renewed first if that is due. Run this on the runtime of the agent's sessions.
pub async fn list(postgres: Postgres, for_switchover: bool) -> Result<Bytes, String> {
    let mut last = LAST.lock().await;
    let usage = postgres
        .buffer_use(Instant::now() + Duration::from_secs(5))
        .await
        .map_err(|error| error.to_string())?;
    if let Some(old) = last.as_ref().filter(|old| old.usage.started == usage.started) {
        let retries = old.list.is_err() && (for_switchover || old.ended.elapsed() >= RETRY_INTERVAL);
        let is_outdated = retries || policy::has_changed(&old.usage, &usage);
        let is_urgent =
            !for_switchover && old.list.is_ok() && policy::is_filling(old.pages, &old.usage, &usage);
        let age = old.ended.elapsed() * if is_urgent { 10 } else { 1 };
        if !is_outdated || !policy::may_repeat(age, old.took, for_switchover) {
            return old.list.clone();
        }
    }
    *last = None;
    let began = Instant::now();
    let list = postgres.list_hot_pages(usage.buffers, began + SURVEY_TIMEOUT).await;
    let pages = list.as_ref().ok().cloned().and_then(PageList::parse).map_or(0, |list| list.size() >> 13);
    let list = list.map(Bytes::from).map_err(|error| error.to_string());
    let took = began.elapsed();
    tracing::debug!(
        duration_ms = took.as_millis(),
        size_bytes = list.as_ref().map_or(0, Bytes::len),
        "listed the pages in the buffers"
    );
    last.insert(Survey { usage, ended: Instant::now(), took, pages, list }).list.clone()
}
