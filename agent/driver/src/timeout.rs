//! Deadlines on the driver's [`Clock`], independent of any async runtime.

use crate::ports::Clock;
use primacy_core::Time;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::task::Poll;

/// Returns the result of `work`, or `None` from `until` on. If both are ready in the same poll, the deadline wins.
pub(crate) async fn with_deadline<C: Clock, T>(
    clock: &C,
    until: Time,
    work: impl Future<Output = T>,
) -> Option<T> {
    let mut expiry = pin!(clock.sleep_until(until));
    let mut work = pin!(work);
    poll_fn(|cx| match expiry.as_mut().poll(cx) {
        Poll::Ready(()) => Poll::Ready(None),
        Poll::Pending => work.as_mut().poll(cx).map(Some),
    })
    .await
}
