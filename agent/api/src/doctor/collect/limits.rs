//! Time limits for observations that can hang.

use crate::doctor::facts::Fact;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// The time limit for each observation of this host.
pub(super) const HOST_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) fn no_answer(limit: Duration) -> String {
    format!("no answer within {} s", limit.as_secs())
}

/// Runs `read`, which accesses files, on another thread.
pub(super) async fn read_files<T: Send + 'static>(
    read: impl FnOnce() -> Fact<T> + Send + 'static,
) -> Fact<T> {
    // A thread that waits for hung storage cannot be cancelled, so repeated requests must not add more of them.
    static THREADS: Semaphore = Semaphore::const_new(16);
    let task = async {
        let permit = THREADS.acquire().await;
        let thread = primacy_os::spawn_blocking(move || (read(), permit));
        thread.await.map_err(|error| error.to_string())?.0
    };
    timeout(HOST_TIMEOUT, task)
        .await
        .map_err(|_| format!("{}; the storage may hang", no_answer(HOST_TIMEOUT)))?
}
