//! Helpers for tasks that share a thread.

use std::cell::RefCell;
use std::future::poll_fn;
use std::task::Poll;
use tokio::sync::mpsc::UnboundedReceiver;

/// Runs `work` on another thread, because storage or DNS may hang.
///
/// # Errors
/// The error of `work`, or its panic, as text.
pub async fn blocking<T: Send + 'static, E: ToString>(
    work: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> Result<T, String> {
    let result = tokio::task::spawn_blocking(|| work().map_err(|error| error.to_string())).await;
    result.map_err(|error| error.to_string())?
}

/// Receives the next message without holding the borrow across polls. Never completes if the channel is closed.
pub async fn receive<T>(receiver: &RefCell<UnboundedReceiver<T>>) -> T {
    poll_fn(|cx| match receiver.borrow_mut().poll_recv(cx) {
        Poll::Ready(Some(message)) => Poll::Ready(message),
        Poll::Ready(None) | Poll::Pending => Poll::Pending,
    })
    .await
}
