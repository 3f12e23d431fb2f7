//! Checks in the background whether the WAL that a standby needs next is gone from both its source and the
//! archive. The archive may answer slowly, and probes must not wait for it.

use crate::timing::RETRY_INTERVAL;
use primacy_core::Span;
use primacy_member::host::clock::{now, sleep};
use primacy_postgres::{Error, Instant, Postgres, TimelineHistory, Upstream};
use std::cell::RefCell;
use std::time::Duration;
use tokio::task::JoinHandle;

/// The timeout of one search. An archive can take long to report that a file is missing.
const TIMEOUT: Duration = Duration::from_secs(60);

/// How long the caller waits for a new search. A later result is collected by a later call.
const INLINE_WAIT: Span = Span::secs(1);

type Task = JoinHandle<Result<bool, Error>>;

/// At most one running search, and the result of the last one.
#[derive(Default)]
struct Search {
    task: Option<Task>,
    /// The last conclusive search found that the WAL is gone.
    wal_missing: bool,
    /// Why the last search was inconclusive, if it was.
    error: Option<String>,
}

impl Search {
    /// Starts `search` unless the previous result is outstanding. Returns whether it was started.
    fn begin(&mut self, search: impl Future<Output = Result<bool, Error>> + Send + 'static) -> bool {
        if self.task.is_some() {
            return false;
        }
        self.task = Some(tokio::spawn(search));
        true
    }

    fn is_finished(&self) -> bool {
        self.task.as_ref().is_some_and(JoinHandle::is_finished)
    }

    fn take_finished(&mut self) -> Option<Task> {
        if self.is_finished() { self.task.take() } else { None }
    }

    /// Records a result, and returns whether the WAL is gone; `None` if the search failed.
    fn record(&mut self, result: Result<bool, Error>) -> Option<bool> {
        self.error = result.as_ref().err().map(|error| match error {
            Error::TimedOut(step) => format!("{step} took longer than {} s", TIMEOUT.as_secs()),
            error => error.to_string(),
        });
        result.ok().inspect(|missing| self.wal_missing = *missing)
    }
}

impl Drop for Search {
    fn drop(&mut self) {
        if let Some(task) = &self.task {
            task.abort();
        }
    }
}

/// The search for the WAL that a stalled standby needs next.
#[derive(Default)]
pub(super) struct WalSearch(RefCell<Search>);

impl WalSearch {
    /// Starts a search unless one is running, and collects the result if it is available within [`INLINE_WAIT`].
    pub(super) async fn poll(&self, postgres: Postgres, source: Upstream, history: TimelineHistory) {
        let search =
            async move { postgres.source_lacks_wal(&source, &history, Instant::now() + TIMEOUT).await };
        self.poll_with(search).await;
    }

    /// Like [`poll`](Self::poll), with another way to find out whether the WAL is gone.
    pub(crate) async fn poll_with(&self, search: impl Future<Output = Result<bool, Error>> + Send + 'static) {
        if self.0.borrow_mut().begin(search) {
            let end = now() + INLINE_WAIT;
            while !self.0.borrow().is_finished() && now() < end {
                sleep(RETRY_INTERVAL).await;
            }
        }
        let Some(task) = self.0.borrow_mut().take_finished() else { return };
        if let Ok(result) = task.await {
            self.0.borrow_mut().record(result);
        }
    }

    /// Whether neither the source nor the archive has the WAL that is needed next.
    pub(crate) fn is_wal_missing(&self) -> bool {
        self.0.borrow().wal_missing
    }

    /// Why the last search was inconclusive, if it was.
    pub(super) fn error(&self) -> Option<String> {
        self.0.borrow().error.clone()
    }

    /// Discards the result and aborts a running search, because they describe an earlier replication connection.
    pub(super) fn reset(&self) {
        self.0.take();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::oneshot;

    async fn finish(search: &mut Search) -> Option<bool> {
        while !search.is_finished() {
            tokio::task::yield_now().await;
        }
        let result = search.take_finished().expect("a result").await.expect("no panic");
        search.record(result)
    }

    #[tokio::test(flavor = "current_thread")]
    async fn slow_search_blocks_nothing_and_its_result_is_kept() {
        let mut search = Search::default();
        let (sender, receiver) = oneshot::channel();
        assert!(search.begin(async { receiver.await.expect("an answer") }));
        for _ in 0..3 {
            // Probes continue while the search runs.
            tokio::task::yield_now().await;
            assert!(search.take_finished().is_none() && !search.begin(async { Ok(false) }), "one at a time");
        }
        sender.send(Ok(true)).expect("the search is still running");
        assert_eq!(finish(&mut search).await, Some(true));
        assert!(search.begin(async { Err(Error::TimedOut("restore_command")) }));
        assert_eq!(finish(&mut search).await, None);
        assert_eq!(search.error.as_deref(), Some("restore_command took longer than 60 s"));
        assert!(search.begin(async { Ok(false) }));
        assert_eq!((finish(&mut search).await, search.error.as_deref()), (Some(false), None));
    }

    #[tokio::test(flavor = "current_thread")]
    async fn dropping_a_search_aborts_it() {
        let mut search = Search::default();
        let (alive, ended) = oneshot::channel::<()>();
        search.begin(async {
            let _alive = alive;
            std::future::pending().await
        });
        tokio::task::yield_now().await;
        drop(search);
        let ended = tokio::time::timeout(TIMEOUT, ended).await.expect("the task was aborted");
        assert!(ended.is_err(), "the sender was dropped");
    }
}
