//! Helpers for tasks that share a thread, and the supervision of those that the agent cannot do without.

use futures_util::future::BoxFuture;
use std::cell::RefCell;
use std::future::poll_fn;
use std::panic::Location;
use std::sync::LazyLock;
use std::task::Poll;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::watch;

/// Where the permanent task was started that has panicked.
static FAILED: LazyLock<watch::Sender<Option<&Location<'_>>>> = LazyLock::new(watch::Sender::default);

/// Marks the work of a task or thread as permanent. If a panic drops it, [`failure`] returns.
pub struct Permanent(&'static Location<'static>);

impl Permanent {
    #[track_caller]
    pub fn here() -> Permanent {
        Permanent(Location::caller())
    }
}

impl Drop for Permanent {
    fn drop(&mut self) {
        if std::thread::panicking() {
            FAILED.send_replace(Some(self.0));
        }
    }
}

/// Spawns a task that runs for as long as it has work. If it panics, its topics would keep their last values, so the agent exits.
#[track_caller]
pub fn spawn_permanent(task: impl Future<Output: Send> + Send + 'static) {
    let task = async move {
        task.await;
    };
    spawn_boxed(Permanent::here(), Box::pin(task));
}

fn spawn_boxed(permanent: Permanent, task: BoxFuture<'static, ()>) {
    tokio::spawn(async move {
        let _permanent = permanent;
        task.await;
    });
}

/// Returns when a permanent task has panicked. The agent must then exit as after a crash: PostgreSQL keeps running under the guard,
/// and the next agent resumes the lease.
pub async fn failure() -> anyhow::Error {
    let place = FAILED.subscribe().wait_for(Option::is_some).await.ok().and_then(|place| *place);
    anyhow::anyhow!(
        "the task that was started at {} has panicked; exiting without stopping PostgreSQL, so that the service manager restarts \
         the agent. Please report this bug",
        place.map(ToString::to_string).unwrap_or_default()
    )
}

/// Runs `work` on another thread, because storage or DNS may hang.
///
/// # Errors
/// The error of `work`, or its panic, as text.
pub async fn blocking<T: Send + 'static, E: ToString>(
    work: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> Result<T, String> {
    let result = primacy_os::spawn_blocking(|| work().map_err(|error| error.to_string())).await;
    result.map_err(|error| error.to_string())?
}

/// Like [`blocking`], but keeps the error with its causes.
///
/// # Errors
/// The error of `work`, or its panic.
pub async fn try_blocking<T: Send + 'static, E: Into<anyhow::Error>>(
    work: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> anyhow::Result<T> {
    primacy_os::spawn_blocking(|| work().map_err(Into::into)).await?
}

/// Receives the next message without holding the borrow across polls. Never completes if the channel is closed.
pub async fn receive<T>(receiver: &RefCell<UnboundedReceiver<T>>) -> T {
    poll_fn(|cx| match receiver.borrow_mut().poll_recv(cx) {
        Poll::Ready(Some(message)) => Poll::Ready(message),
        Poll::Ready(None) | Poll::Pending => Poll::Pending,
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt as _;

    #[tokio::test]
    async fn only_a_panic_of_a_permanent_task_is_a_failure() {
        spawn_permanent(async {});
        let _ = tokio::spawn(async { panic!("a request") }).await;
        assert!(failure().now_or_never().is_none());
        spawn_permanent(async { assert!(std::hint::black_box(false), "a permanent task") });
        tokio::task::yield_now().await;
        assert!(failure().now_or_never().expect("a failure").to_string().contains(file!()));
    }
}
