//! Suspends a future that polls the node for work, for as long as the node has none.

use crate::host::clock::{now, sleep_until};
use primacy_core::{Span, Time};
use std::cell::Cell;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::Poll;

/// How long the future keeps running after the last need. This exceeds the timeout of every request to another member.
const LINGER: Span = Span::secs(3);

/// The precision with which the time of the next need is found, and the number of such steps that are searched.
const STEP: Span = Span::millis(5);
const STEPS: u64 = 1 << 9;

/// Runs one kind of request to other members only when the node needs it.
#[derive(Default)]
pub(super) struct Gate {
    /// When the node last needed a request.
    needed_at: Cell<Option<Time>>,
    node_changed: Cell<bool>,
}

impl Gate {
    /// Records that the node has handled an input. No waker is needed: the driver polls all its futures after each input.
    pub(super) fn node_changed(&self) {
        self.node_changed.set(true);
    }

    /// Returns the result of a future from `start`. `is_needed` tells whether the node, without further inputs, needs a
    /// request at a given time. Once it is true, it must stay true for later times.
    pub(super) async fn run<F: Future>(
        &self,
        is_needed: impl Fn(Time) -> bool,
        start: impl Fn() -> F,
    ) -> F::Output {
        loop {
            let mut work = pin!(start());
            if !self.is_open() && !is_needed(now()) {
                // The first poll starts the future's initial pause, which is then over when it is needed.
                if let Poll::Ready(result) = poll_fn(|cx| Poll::Ready(work.as_mut().poll(cx))).await {
                    return result;
                }
                self.wait_for_need(&is_needed).await;
            }
            if let Some(result) = self.drive(work, &is_needed).await {
                return result;
            }
        }
    }

    fn is_open(&self) -> bool {
        self.needed_at.get().is_some_and(|at| now() < at + LINGER)
    }

    /// Polls `work` until it completes, or until the gate closes.
    async fn drive<F: Future>(
        &self,
        mut work: Pin<&mut F>,
        is_needed: impl Fn(Time) -> bool,
    ) -> Option<F::Output> {
        poll_fn(|cx| {
            let polled = work.as_mut().poll(cx);
            // Check after the poll, so that a request that it has started counts.
            if is_needed(now()) {
                self.needed_at.set(Some(now()));
            }
            if polled.is_ready() || self.is_open() { polled.map(Some) } else { Poll::Ready(None) }
        })
        .await
    }

    async fn wait_for_need(&self, is_needed: impl Fn(Time) -> bool) {
        while !is_needed(now()) {
            self.node_changed.set(false);
            tokio::select! {
                biased;
                () = poll_fn(|_| if self.node_changed.get() { Poll::Ready(()) } else { Poll::Pending }) => {}
                () = sleep_until(next_check(now(), &is_needed)) => {}
            }
        }
        self.needed_at.set(Some(now()));
    }
}

/// The first step after `now` at which `is_due` holds, or the last one searched.
fn next_check(now: Time, is_due: impl Fn(Time) -> bool) -> Time {
    let (mut before, mut after) = (now.0 / STEP.0, now.0 / STEP.0 + STEPS);
    if is_due(Time(after * STEP.0)) {
        while after - before > 1 {
            let middle = before.midpoint(after);
            *(if is_due(Time(middle * STEP.0)) { &mut after } else { &mut before }) = middle;
        }
    }
    Time(after * STEP.0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::clock::sleep;
    use primacy_core::policy::retry::{FAILSAFE_TIMEOUT, PROBE_TIMEOUT};
    use primacy_core::successor::ANSWER_LIFETIME;

    #[test]
    fn finds_the_first_step_with_a_need() {
        let check = |due| next_check(Time(1_000_001), |time| time >= Time(due));
        assert_eq!([1_000_002, 1_450_000, 1_450_001].map(check), [1_005_000, 1_450_000, 1_455_000].map(Time));
        assert_eq!(check(u64::MAX), Time(1_000_000) + STEP.times(STEPS));
    }

    #[test]
    fn requests_end_before_the_gate_closes() {
        assert!([FAILSAFE_TIMEOUT, PROBE_TIMEOUT, ANSWER_LIFETIME].iter().all(|timeout| *timeout < LINGER));
    }

    #[tokio::test(flavor = "current_thread")]
    async fn polls_only_once_the_node_has_a_need() {
        let (gate, due, polls) = (Gate::default(), Cell::new(Time(u64::MAX)), Cell::new(0));
        let work = async || {
            while now() < due.get() {
                polls.set(polls.get() + 1);
                sleep(Span::millis(1)).await;
            }
        };
        let input = async {
            sleep(Span::millis(50)).await;
            due.set(now() + Span::millis(50));
            gate.node_changed();
            tokio::task::yield_now().await;
        };
        tokio::join!(gate.run(|time| time >= due.get(), work), input);
        assert_eq!(polls.get(), 1);
        assert!(gate.is_open() && now() >= due.get());
    }
}
