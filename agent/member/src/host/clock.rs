//! The host's clock: `CLOCK_BOOTTIME`, which keeps running while the host is suspended.

mod maximum;
mod timers;

pub use maximum::RecentMaximum;

use primacy_core::{Span, Time};
use primacy_driver::Clock;
use rustix::time::{ClockId, clock_gettime};
use std::time::Duration;

/// The interval of periodic tasks that have nothing to wait for; see [`tick`].
pub const IDLE_TICK: Duration = Duration::from_secs(1);

/// How late the event loop has woken up for a timer.
pub static WAKE_UP_DELAY: RecentMaximum = RecentMaximum::new();

/// The driver's [`Clock`], based on `CLOCK_BOOTTIME`.
#[derive(Clone, Copy, Debug)]
pub struct BootClock;

/// The polling interval of a sleep for which no kernel timer could be created.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// After a timer that is later than this, responses may be waiting in the sockets.
const LATE: Span = Span::millis(20);

/// Enough turns of the runtime for a response to pass from its socket through the tasks of its connection.
const CATCH_UP_TURNS: usize = 8;

impl Clock for BootClock {
    fn now(&self) -> Time {
        now()
    }

    async fn sleep_until(&self, time: Time) {
        sleep_until(time).await;
    }

    async fn catch_up(&self, due: Time) {
        let delay = now().since(due);
        WAKE_UP_DELAY.record(delay);
        if delay > LATE {
            for _ in 0..CATCH_UP_TURNS {
                tokio::task::yield_now().await;
            }
        }
    }
}

/// The current time, in microseconds since boot.
pub fn now() -> Time {
    let now = clock_gettime(ClockId::Boottime);
    let seconds = u64::try_from(now.tv_sec).unwrap_or_default();
    let micros = u64::try_from(now.tv_nsec).unwrap_or_default() / 1_000;
    Time(seconds * 1_000_000 + micros)
}

/// Sleeps until `time`. Tokio's timers stop while the host is suspended, and fire a millisecond late.
pub async fn sleep_until(time: Time) {
    if now() >= time {
        return;
    }
    match timers::Sleep::until(time) {
        Ok(sleep) => return sleep.await,
        Err(error) => tracing::warn!(%error, "could not create a kernel timer; polling the clock instead"),
    }
    while now() < time {
        tokio::time::sleep(POLL_INTERVAL.min(duration(time.since(now())))).await;
    }
}

/// Sleeps for `span`, counting time in which the host is suspended.
pub async fn sleep(span: Span) {
    sleep_until(now() + span).await;
}

/// Sleeps until the next multiple of `interval` on the clock. Periodic tasks that use this share their wake-ups, which are
/// most of an idle agent's CPU time.
pub async fn tick(interval: Duration) {
    let interval = span(interval).0.max(1);
    sleep_until(Time((now().0 / interval + 1) * interval)).await;
}

/// Converts a [`Span`] to a [`Duration`].
pub fn duration(span: Span) -> Duration {
    Duration::from_micros(span.0)
}

/// Converts a [`Duration`] to a [`Span`].
pub fn span(duration: Duration) -> Span {
    Span(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX))
}

/// Converts `time` to an instant of Tokio's clock. A time in the past becomes the current instant.
pub fn instant(time: Time) -> tokio::time::Instant {
    tokio::time::Instant::now() + duration(time.since(now()))
}

/// The instant of Tokio's clock at which a `timeout` that starts now expires.
pub fn deadline(timeout: Span) -> tokio::time::Instant {
    instant(now() + timeout)
}

/// The wall-clock time in UTC, in Patroni's format: `2026-11-23T15:36:55.670380+00:00`.
pub fn calendar_now() -> String {
    jiff::Timestamp::now().strftime("%Y-%m-%dT%H:%M:%S%.6f+00:00").to_string()
}

/// Seconds since 1970.
pub fn unix_seconds() -> u64 {
    std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default().as_secs()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_time_like_patroni() {
        let text = calendar_now();
        assert_eq!((text.len(), &text[19..20], &text[26..]), (32, ".", "+00:00"), "{text}");
    }

    #[tokio::test(flavor = "current_thread")]
    async fn sleeps_end_in_order_whichever_start_or_are_cancelled_first() {
        let start = now();
        let ended = std::cell::RefCell::new(Vec::new());
        let sleep = async |millis| {
            sleep_until(start + Span::millis(millis)).await;
            assert!(now() >= start + Span::millis(millis));
            ended.borrow_mut().push(millis);
        };
        let cancelled = async {
            tokio::select! {
                biased;
                () = sleep_until(Time(u64::MAX)) => unreachable!(),
                () = sleep(1_000) => unreachable!(),
                () = tokio::task::yield_now() => {}
            }
        };
        let in_turn = async {
            sleep(10).await;
            sleep(20).await;
        };
        tokio::join!(sleep(1_500), cancelled, in_turn);
        assert_eq!(*ended.borrow(), [10, 20, 1_500]);
    }

    #[test]
    fn runtimes_on_one_thread_have_their_own_timers() {
        let runtime =
            || tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let first = runtime();
        let second = runtime();
        let interval = Duration::from_millis(5);
        for runtime in [&first, &second, &first] {
            let before = now();
            runtime.block_on(tick(interval));
            assert!(now().0 / 5_000 > before.0 / 5_000);
        }
    }
}
