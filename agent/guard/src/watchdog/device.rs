//! An open watchdog device: its timeout, and the times at which it may be pinged.

use crate::clock::now_us;
use crate::log;
use rustix::fs::Access;
use serde::{Deserialize, Serialize};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::path::Path;
use std::time::{Duration, Instant};

/// `WDIOC_SETTIMEOUT` from `linux/watchdog.h`: sets the timeout in seconds and returns the value that the
/// device accepted.
const SET_TIMEOUT: libc::Ioctl = 0xc004_5706_u32 as libc::Ioctl;
/// `WDIOC_GETTIMEOUT`: reads the timeout of a device that does not allow setting it.
const GET_TIMEOUT: libc::Ioctl = 0x8004_5707_u32 as libc::Ioctl;

/// The interval between two pings.
const PING_INTERVAL: Duration = Duration::from_millis(200);
/// The thread wakes up this long before the last moment at which a ping is allowed.
const WAKEUP_MARGIN: Duration = Duration::from_millis(10);
/// An early reset is postponed this many seconds before it is due. The device must then accept a timeout as short as this.
const POSTPONE_LEAD: u64 = 3;
/// How long the reader of a named pipe may take to open it again after the previous writer has closed it.
const READER_TIMEOUT: Duration = Duration::from_millis(200);

/// Whether the remaining lease is more than a second shorter than a freshly renewed one.
pub(super) fn is_late(lease: u64, reset_at: u64) -> bool {
    reset_at.saturating_sub(now_us()) + 1_000_000 < lease
}

pub(super) fn too_slow(device: &Path) -> String {
    format!("the minimum timeout of {} is longer than the lease; increase ttl", device.display())
}

/// The reason why the device cannot be used.
pub(super) enum Unusable {
    /// The remaining lease is shorter than the device's minimum timeout. A renewal resolves this.
    Late(String),
    /// The device cannot be used at all.
    Never(String),
}

/// An open watchdog device. Closing it without the magic character `V` resets the host.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Device<F = File> {
    pub file: F,
    /// The device's timeout in microseconds.
    timeout: u64,
    /// When the host is reset unless the device is disabled first, in microseconds since boot.
    reset_at: u64,
    /// Whether the device rounds timeouts up. Its timeout is then never increased again.
    coarse: bool,
    /// Set while an early reset is pending: the time at which it may be postponed. Only renewals ping the device until then.
    #[serde(default)]
    postpone_at: Option<u64>,
    /// Whether the device accepts the timeouts that a safety margin needs; `None` until that has been tried.
    #[serde(default)]
    supports_margin: Option<bool>,
}

impl<F> Device<F> {
    /// The same device, with another handle to its file.
    pub(super) fn with<G>(&self, file: G) -> Device<G> {
        let Device { timeout, reset_at, coarse, postpone_at, supports_margin, .. } = *self;
        Device { file, timeout, reset_at, coarse, postpone_at, supports_margin }
    }
}

impl Device {
    /// Opens the device, and schedules the reset as [`extend`](Device::extend) does. `lease` is the duration of a renewed lease
    /// in microseconds.
    pub(super) fn open(
        path: &Path,
        lease: u64,
        reset_at: u64,
        early: Option<u64>,
    ) -> Result<Device, Unusable> {
        usable(path).map_err(Unusable::Never)?;
        let name = path.display();
        let file = await_reader(|| OpenOptions::new().write(true).custom_flags(libc::O_NONBLOCK).open(path));
        let file = file.map_err(|reason| Unusable::Never(format!("could not open {name}: {reason}")))?;
        let mut opened = Device {
            file,
            timeout: u64::MAX,
            reset_at,
            coarse: false,
            postpone_at: None,
            supports_margin: None,
        };
        opened.extend(reset_at, early);
        if !opened.is_in_time() {
            opened.disable();
            return Err(if is_late(lease, reset_at) {
                Unusable::Late(format!("the minimum timeout of {name} is longer than the remaining lease"))
            } else {
                Unusable::Never(too_slow(path))
            });
        }
        Ok(opened)
    }

    /// Moves the reset to `reset_at`, or to `early` seconds from now if that is sooner.
    ///
    /// Without an early reset, the device's timeout is set to the remaining whole seconds, so only a stall of that length
    /// resets a host whose lease is still valid. If the device rejects the new timeout, it keeps the previous one.
    pub(super) fn extend(&mut self, reset_at: u64, early: Option<u64>) {
        self.reset_at = self.reset_at.max(reset_at);
        let seconds = self.reset_at.saturating_sub(now_us()) / 1_000_000;
        let early = early
            .filter(|early| (POSTPONE_LEAD + 1..seconds).contains(early) && self.set_early_timeout(*early));
        self.postpone_at = early.map(|early| now_us() + (early - POSTPONE_LEAD) * 1_000_000);
        let wanted = seconds.saturating_mul(1_000_000);
        if early.is_none() && seconds > 0 && (wanted < self.timeout || wanted > self.timeout && !self.coarse)
        {
            let before = self.timeout;
            self.set_timeout(seconds);
            if before < self.timeout && !self.is_in_time() {
                self.coarse = true;
                self.set_timeout(before / 1_000_000);
            }
        }
        self.ping();
    }

    /// Sets the timeout of an early reset. Returns false if the device does not accept it, or could not postpone the reset later.
    fn set_early_timeout(&mut self, seconds: u64) -> bool {
        if self.supports_margin == Some(false) {
            return false;
        }
        let before = self.timeout;
        let untried = self.supports_margin.is_none() && is_device(&self.file);
        let supported =
            self.accepts(seconds) && (!untried || self.accepts(POSTPONE_LEAD) && self.accepts(seconds));
        self.supports_margin = Some(supported);
        if !supported {
            log::emit(&format!(
                "watchdog.safety_margin has no effect: the device must accept timeouts of {POSTPONE_LEAD} s and {seconds} s"
            ));
            if before < u64::MAX {
                self.set_timeout(before / 1_000_000);
            }
        }
        supported
    }

    /// Sets the timeout if it differs, and returns whether it is in effect.
    fn accepts(&mut self, seconds: u64) -> bool {
        if self.timeout != seconds * 1_000_000 {
            self.set_timeout(seconds);
        }
        self.timeout == seconds * 1_000_000
    }

    /// The work between two renewals: pings the device, or moves an imminent early reset to the lease deadline if `may_postpone`.
    pub(super) fn maintain(&mut self, may_postpone: bool) {
        match self.postpone_at {
            None => self.ping(),
            Some(due) if may_postpone && now_us() >= due => self.extend(self.reset_at, None),
            Some(_) => {}
        }
    }

    /// Writes the magic character `V`, after which the device can be closed without a reset.
    pub(super) fn disable(&mut self) {
        if let Err(reason) = await_reader(|| self.file.write_all(b"V")) {
            log::emit(&format!("could not disable the watchdog, so it will reset this host: {reason}"));
        }
    }

    fn set_timeout(&mut self, seconds: u64) {
        if let Ok(taken) = set_timeout(&mut self.file, seconds) {
            self.timeout = taken.saturating_mul(1_000_000);
        }
    }

    /// Whether a ping now would still reset the host no later than the lease deadline.
    pub(crate) fn is_in_time(&self) -> bool {
        now_us().saturating_add(self.timeout) <= self.reset_at
    }

    /// Pings the device, unless that would postpone the reset beyond the lease deadline.
    fn ping(&mut self) {
        if self.is_in_time() {
            // If the write fails, the host is reset slightly early, which is safe.
            let _ = await_reader(|| self.file.write_all(b"1"));
        }
    }

    /// The time until the next call of [`maintain`](Device::maintain).
    pub(super) fn pause(&self) -> Duration {
        if self.postpone_at.is_some() {
            return PING_INTERVAL;
        }
        match Duration::from_micros(self.reset_at.saturating_sub(self.timeout.saturating_add(now_us()))) {
            // No further ping is allowed until the lease is renewed.
            Duration::ZERO => Duration::MAX,
            last => PING_INTERVAL.min(last.saturating_sub(WAKEUP_MARGIN)).max(Duration::from_millis(1)),
        }
    }
}

/// Checks, without opening it, that the device exists, is writable and can be disabled again.
fn usable(device: &Path) -> Result<(), String> {
    let name = device.display();
    let kind = fs::metadata(device).map_err(|reason| format!("{name}: {reason}"))?.file_type();
    if !kind.is_char_device() && !kind.is_fifo() {
        return Err(format!("{name} is not a character device"));
    }
    rustix::fs::access(device, Access::WRITE_OK)
        .map_err(|reason| format!("cannot write to {name}: {reason}"))?;
    match nowayout(device) {
        _ if kind.is_fifo() => Ok(()),
        Some(0) => Ok(()),
        Some(_) => Err(format!("{name} cannot be disabled once opened; load its driver with nowayout=0")),
        None => Err(format!(
            "cannot tell whether {name} can be disabled: /sys/class/watchdog has no nowayout file for it"
        )),
    }
}

/// The device's `nowayout` flag from sysfs. Nonzero means that it cannot be disabled once opened.
fn nowayout(device: &Path) -> Option<u8> {
    let path = fs::canonicalize(device).ok()?;
    let name = path.file_name()?.to_str()?;
    let name = if name == "watchdog" { "watchdog0" } else { name };
    fs::read_to_string(format!("/sys/class/watchdog/{name}/nowayout")).ok()?.trim().parse().ok()
}

/// Sets the device's timeout and returns the value in effect, in seconds.
fn set_timeout(device: &mut File, seconds: u64) -> std::io::Result<u64> {
    if !is_device(device) {
        // A named pipe has no ioctls. Its reader expects the text protocol of Patroni's testing driver.
        await_reader(|| device.write_all(format!("Ctimeout={seconds}\n").as_bytes()))?;
        return Ok(seconds);
    }
    let mut requested = libc::c_int::try_from(seconds).unwrap_or(libc::c_int::MAX);
    for call in [SET_TIMEOUT, GET_TIMEOUT] {
        // SAFETY: both calls read or write one int, which lives as long as the call.
        if unsafe { libc::ioctl(device.as_raw_fd(), call, &raw mut requested) } == 0 {
            return Ok(u64::try_from(requested).unwrap_or(u64::MAX));
        }
    }
    Err(std::io::Error::last_os_error())
}

/// Whether the file is a real device rather than a named pipe.
fn is_device(file: &File) -> bool {
    !file.metadata().is_ok_and(|metadata| metadata.file_type().is_fifo())
}

/// Repeats `action` for a short time while it fails because a named pipe has no reader.
fn await_reader<T>(mut action: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let end = Instant::now() + READER_TIMEOUT;
    loop {
        match action() {
            Err(error)
                if matches!(error.raw_os_error(), Some(libc::ENXIO | libc::EPIPE))
                    && Instant::now() < end =>
            {
                std::thread::sleep(Duration::from_millis(2));
            }
            result => return result,
        }
    }
}
