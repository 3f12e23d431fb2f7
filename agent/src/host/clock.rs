//! The host's clock: `CLOCK_BOOTTIME`, which keeps running while the host is suspended.

use primacy_core::{Span, Time};
use primacy_driver::Clock;
use rustix::time::{
    ClockId, Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, clock_gettime,
    timerfd_create, timerfd_settime,
};
use std::os::fd::OwnedFd;
use std::time::Duration;
use tokio::io::unix::AsyncFd;

/// The driver's [`Clock`], based on `CLOCK_BOOTTIME`.
#[derive(Clone, Copy, Debug)]
pub struct BootClock;

/// The polling interval of a sleep for which no kernel timer could be created.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Clock for BootClock {
    fn now(&self) -> Time {
        now()
    }

    async fn sleep_until(&self, time: Time) {
        sleep_until(time).await;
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
    match timer(time) {
        Ok(timer) => {
            // This fails only if the runtime does; the loop below then waits instead.
            let _ = timer.readable().await;
        }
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

fn timer(time: Time) -> std::io::Result<AsyncFd<OwnedFd>> {
    let fd = timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC)?;
    let at = Timespec {
        tv_sec: i64::try_from(time.0 / 1_000_000).unwrap_or(i64::MAX),
        tv_nsec: i64::try_from(time.0 % 1_000_000).unwrap_or_default() * 1_000,
    };
    let never = Timespec { tv_sec: 0, tv_nsec: 0 };
    timerfd_settime(&fd, TimerfdTimerFlags::ABSTIME, &Itimerspec { it_interval: never, it_value: at })?;
    // SAFETY: the descriptor is open, and owned by the `AsyncFd` from here on; nothing else closes or replaces it.
    Ok(unsafe { AsyncFd::register_with_interest(fd, tokio::io::Interest::READABLE) }?)
}

/// Converts a [`Span`] to a [`Duration`].
pub fn duration(span: Span) -> Duration {
    Duration::from_micros(span.0)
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
    async fn sleep_ends_on_time() {
        let until = now() + Span::millis(30);
        sleep_until(until).await;
        let late = now().since(until);
        assert!(now() >= until && late < Span::millis(20), "{late} late");
    }
}
