//! The host's clock: `CLOCK_BOOTTIME`, which goes on while the host is suspended.

use primacy_core::{Span, Time};
use primacy_driver::Clock;
use rustix::time::{
    ClockId, Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, clock_gettime,
    timerfd_create, timerfd_settime,
};
use std::os::fd::OwnedFd;
use std::time::Duration;
use tokio::io::unix::AsyncFd;

/// See the [module](self).
#[derive(Clone, Copy, Debug)]
pub struct BootClock;

/// How long to sleep at a time when the kernel gives no timer.
const NAP: Duration = Duration::from_millis(20);

impl Clock for BootClock {
    fn now(&self) -> Time {
        now()
    }

    async fn sleep_until(&self, time: Time) {
        sleep_until(time).await;
    }
}

/// The time now.
pub fn now() -> Time {
    let now = clock_gettime(ClockId::Boottime);
    let seconds = u64::try_from(now.tv_sec).unwrap_or_default();
    let micros = u64::try_from(now.tv_nsec).unwrap_or_default() / 1_000;
    Time(seconds * 1_000_000 + micros)
}

/// Ends at `time`. Tokio's own timers stand still while the host is suspended and are a millisecond late.
pub async fn sleep_until(time: Time) {
    if now() >= time {
        return;
    }
    match timer(time) {
        Ok(timer) => {
            // An error here could only be one of the runtime's; the loop below then does the waiting.
            let _ = timer.readable().await;
        }
        Err(error) => tracing::warn!(%error, "no kernel timer, naps instead"),
    }
    while now() < time {
        tokio::time::sleep(NAP.min(duration(time.since(now())))).await;
    }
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

/// The same length of time for those who use the standard library's.
pub fn duration(span: Span) -> Duration {
    Duration::from_micros(span.0)
}

/// An instant of the runtime's clock that lies as far ahead as `time` does on ours.
pub fn instant(time: Time) -> tokio::time::Instant {
    tokio::time::Instant::now() + duration(time.since(now()))
}

/// The calendar's time in UTC, as Patroni writes it: `2026-11-23T15:36:55.670380+00:00`.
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
    fn the_calendar_is_written_as_patroni_does_it() {
        let text = calendar_now();
        assert_eq!((text.len(), &text[19..20], &text[26..]), (32, ".", "+00:00"), "{text}");
    }

    #[tokio::test(flavor = "current_thread")]
    async fn a_sleep_ends_when_it_should() {
        let until = now() + Span::millis(30);
        sleep_until(until).await;
        let late = now().since(until);
        assert!(now() >= until && late < Span::millis(20), "{late} late");
    }
}
