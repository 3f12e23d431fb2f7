//! The clock on which kill deadlines are given.

/// Microseconds since boot, including time spent suspended (`CLOCK_BOOTTIME`).
pub fn now_us() -> u64 {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    now.tv_sec.unsigned_abs() * 1_000_000 + now.tv_nsec.unsigned_abs() / 1_000
}

/// [`now_us`] as the core's type.
pub(crate) fn now() -> primacy_core::Time {
    primacy_core::Time(now_us())
}
