//! The last line of fencing: a watchdog device, which resets the host unless it is pinged every few seconds.
//!
//! The watchdog covers failures that the guard cannot: a kernel that no longer kills processes, or a guard
//! that gets no CPU time. The last ping is sent one full device timeout before the lease deadline, so the
//! host is reset when the lease expires. The kill deadline comes earlier, so normally PostgreSQL is gone by
//! then and the device is disabled.
//!
//! A separate thread owns the device, so that a hung driver cannot keep the guard from killing PostgreSQL.

use crate::clock::now_us;
use crate::exec::adopt;
use crate::log;
use rustix::fs::Access;
use serde::{Deserialize, Serialize};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, mpsc};
use std::time::Duration;

#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::Wish;

/// `WDIOC_SETTIMEOUT` from `linux/watchdog.h`: sets the timeout in seconds and returns the value that the
/// device accepted.
const SET_TIMEOUT: libc::Ioctl = 0xc004_5706_u32 as libc::Ioctl;
/// `WDIOC_GETTIMEOUT`: reads the timeout of a device that does not allow setting it.
const GET_TIMEOUT: libc::Ioctl = 0x8004_5707_u32 as libc::Ioctl;

/// The interval between two pings.
const PING_INTERVAL: Duration = Duration::from_millis(200);
/// The thread wakes up this long before the last moment at which a ping is allowed.
const WAKEUP_MARGIN: Duration = Duration::from_millis(10);
/// The longest time that the guard waits for the device. The agent is waiting for a reply meanwhile.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(350);
/// The time limit for testing a device.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// The prefix of the guard's reply when it rejects a request because the watchdog is unusable. Agents match
/// this text, so it is part of the protocol.
pub const MISSING: &str = "no watchdog";

/// The watchdog device and its settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchdogConfig {
    /// The device file, usually `/dev/watchdog`.
    pub device: PathBuf,
    /// The duration of the lease after a renewal, in microseconds.
    pub authority: u64,
    /// The time from the kill deadline to the lease deadline, in microseconds.
    pub beyond: u64,
    /// Whether PostgreSQL may become a primary only while the watchdog is active.
    pub required: bool,
}

impl WatchdogConfig {
    /// Tests the device by opening and disabling it.
    ///
    /// This also disables a watchdog that a killed guard left running. Call it only when neither a guard nor
    /// a PostgreSQL process is running.
    ///
    /// # Errors
    /// Returns the reason why the device is unusable.
    pub fn probe(&self) -> Result<(), String> {
        let (sender, receiver) = mpsc::channel();
        let config = self.clone();
        // Use a thread, so that a hung driver does not block the caller.
        let spawned = std::thread::Builder::new().spawn(move || {
            let opened = Device::open(&config, now_us() + config.authority);
            let result = opened.map(|mut device| disable(&mut device.file));
            // The caller may have timed out and dropped the receiver.
            let _ = sender.send(result.map_err(|(Unusable::Late(reason) | Unusable::Never(reason))| reason));
        });
        spawned.map_err(|reason| {
            format!("could not start a thread to test {}: {reason}", self.device.display())
        })?;
        receiver.recv_timeout(PROBE_TIMEOUT).unwrap_or_else(|_| Err(self.not_responding()))
    }

    fn not_responding(&self) -> String {
        format!("{} is not responding", self.device.display())
    }
}

/// The guard's handle to the watchdog thread.
#[derive(Debug)]
pub(crate) struct Watchdog {
    config: Option<WatchdogConfig>,
    channel: Arc<Channel>,
    /// Whether the watchdog thread was started.
    has_thread: bool,
}

/// State shared between the guard and the watchdog thread.
#[derive(Debug, Default)]
struct Channel {
    shared: Mutex<Shared>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct Shared {
    /// When the host must be reset, in microseconds since boot; `None` if the device must be disabled.
    reset_at: Option<u64>,
    /// The number of requests that the guard has made.
    requested: u64,
    /// The number of requests that the thread has completed. `state` is the result of the last one.
    done: u64,
    state: State,
    /// The open device after the last completed request.
    device: Option<Device<RawFd>>,
}

/// The watchdog's state, for the guard's next program. The device stays open, because closing and opening it would each
/// postpone the reset.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Handover {
    reset_at: Option<u64>,
    state: State,
    device: Option<Device<RawFd>>,
}

impl Handover {
    pub(crate) fn descriptor(&self) -> Option<RawFd> {
        self.device.map(|device| device.file)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
enum State {
    /// The device is closed.
    #[default]
    Off,
    /// The device is open, because a PostgreSQL that may be writable is running.
    On,
    /// The device is closed, because the remaining lease was shorter than its minimum timeout.
    Late(String),
    /// The device is unusable. It is not tried again until PostgreSQL restarts.
    Failed(String),
}

impl State {
    fn failed(reason: String) -> State {
        log::emit(&format!("{MISSING}: {reason}"));
        State::Failed(reason)
    }
}

impl Watchdog {
    pub(crate) fn new(config: Option<WatchdogConfig>) -> Watchdog {
        Watchdog::start(config, Shared::default(), None)
    }

    /// Continues with the device of the previous program.
    pub(crate) fn resume(config: Option<WatchdogConfig>, from: Handover) -> io::Result<Watchdog> {
        let device = from.device.map(|device| adopt(device.file).map(|file| device.with(File::from(file))));
        let Handover { reset_at, state, .. } = from;
        let shared = Shared { reset_at, state, device: from.device, ..Shared::default() };
        Ok(Watchdog::start(config, shared, device.transpose()?))
    }

    /// Describes the state for the next program. It stays valid until the next request, because the thread then only pings.
    pub(crate) fn hand_over(&self) -> Result<Handover, String> {
        let busy = |shared: &mut Shared| self.has_thread && shared.done < shared.requested;
        let waited = self.channel.changed.wait_timeout_while(self.channel.shared(), REQUEST_TIMEOUT, busy);
        let (shared, wait) = waited.unwrap_or_else(PoisonError::into_inner);
        if wait.timed_out() {
            return Err("the watchdog device is not responding".to_owned());
        }
        Ok(Handover { reset_at: shared.reset_at, state: shared.state.clone(), device: shared.device })
    }

    fn start(config: Option<WatchdogConfig>, shared: Shared, device: Option<Device>) -> Watchdog {
        let channel = Arc::new(Channel { shared: Mutex::new(shared), changed: Condvar::new() });
        let mut has_thread = false;
        if let Some(config) = config.clone() {
            let (channel, state) = (channel.clone(), channel.shared().state.clone());
            let started = std::thread::Builder::new()
                .name("watchdog".to_owned())
                .spawn(move || channel.run(&config, device, state));
            has_thread = started.is_ok();
            if let Err(reason) = started {
                // Without the thread, requests to the watchdog time out, as with a hung device.
                log::emit(&format!("{MISSING}: could not start the watchdog thread: {reason}"));
            }
        }
        Watchdog { config, channel, has_thread }
    }

    /// Schedules the host's reset for the lease deadline that belongs to the kill deadline `kill_at`.
    ///
    /// Returns by `deadline` even if the device hangs. Both times are in microseconds since boot.
    pub(crate) fn arm(&self, kill_at: u64, deadline: u64) -> Result<(), String> {
        let Some(config) = &self.config else { return Ok(()) };
        let timeout = REQUEST_TIMEOUT.min(Duration::from_micros(deadline.saturating_sub(now_us())));
        let state = self.channel.request(timeout, |shared| {
            shared.reset_at = shared.reset_at.max(Some(kill_at + config.beyond));
            // Wait for the thread only if the watchdog is required and its state is not yet known.
            config.required && !matches!(shared.state, State::On | State::Failed(_))
        });
        let refused = match state {
            Some(State::On) => return Ok(()),
            _ if !config.required => return Ok(()),
            Some(State::Late(reason)) => reason,
            Some(State::Failed(reason)) => format!("{MISSING}: {reason}"),
            Some(State::Off) | None => format!("{MISSING}: {}", config.not_responding()),
        };
        // Cancel the request, so that the thread does not open the device after the rejection.
        self.channel.request(Duration::ZERO, Shared::close);
        Err(refused)
    }

    /// Sets the time from the kill deadline to the reset, in microseconds.
    pub(crate) fn set_kill_budget(&mut self, budget: u64) {
        if let Some(config) = &mut self.config {
            config.beyond = budget;
        }
    }

    /// Whether the thread has completed all requests.
    pub(crate) fn is_settled(&self) -> bool {
        let shared = self.channel.shared();
        !self.has_thread || shared.done == shared.requested
    }

    /// Whether a watchdog device is configured.
    pub(crate) fn is_configured(&self) -> bool {
        self.config.is_some()
    }

    /// Disables the watchdog. Call this only once no PostgreSQL process can run any more.
    pub(crate) fn close(&self) {
        if self.config.is_some() {
            self.channel.request(REQUEST_TIMEOUT, Shared::close);
        }
    }
}

impl Shared {
    /// Requests that the device be disabled. Returns true, which makes the caller wait for the thread.
    fn close(&mut self) -> bool {
        (self.reset_at, self.state) = (None, State::Off);
        true
    }
}

impl Channel {
    fn shared(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Applies `change` and wakes the thread. If `change` returns true, waits for the thread; `None` means
    /// that the wait timed out.
    fn request(&self, timeout: Duration, change: impl FnOnce(&mut Shared) -> bool) -> Option<State> {
        let mut shared = self.shared();
        let waits = change(&mut shared);
        shared.requested += 1;
        self.changed.notify_all();
        if !waits {
            return Some(shared.state.clone());
        }
        let number = shared.requested;
        let waited = self.changed.wait_timeout_while(shared, timeout, |shared| shared.done < number);
        let (shared, _) = waited.unwrap_or_else(PoisonError::into_inner);
        (shared.done >= number).then(|| shared.state.clone())
    }

    /// The watchdog thread's loop: carries out the guard's requests and pings the device in between.
    fn run(&self, config: &WatchdogConfig, mut device: Option<Device>, mut state: State) {
        let mut done = 0;
        // A previous guard that was killed may have left the watchdog running.
        let mut leftover = true;
        loop {
            let pause = device.as_ref().map_or(Duration::MAX, Device::pause);
            let idle = |shared: &mut Shared| shared.requested == done;
            let waited = self.changed.wait_timeout_while(self.shared(), pause, idle);
            let (reset_at, requested) = {
                let (shared, _) = waited.unwrap_or_else(PoisonError::into_inner);
                (shared.reset_at, shared.requested)
            };
            match (reset_at, &mut device) {
                (Some(_), Some(open)) if requested == done => open.ping(),
                (Some(reset_at), Some(open)) => {
                    open.extend(reset_at);
                    if !open.is_in_time() && !is_late(config, reset_at) {
                        // The device's timeout exceeds a whole lease, for example because `ttl` was lowered.
                        // No further ping would be allowed, so disable the device before it resets the host.
                        disable(&mut open.file);
                        (device, state) = (None, State::failed(too_slow(&config.device)));
                    }
                }
                (Some(reset_at), None) if !matches!(state, State::Failed(_)) => {
                    (device, state) = open(config, reset_at);
                }
                (Some(_), None) => {}
                (None, open) => {
                    match open.take() {
                        Some(mut open) => disable(&mut open.file),
                        // Ignore errors: a device that cannot be opened cannot have been left running.
                        None if leftover => drop(config.probe()),
                        None => {}
                    }
                    state = State::Off;
                }
            }
            (leftover, done) = (false, requested);
            let mut shared = self.shared();
            shared.done = done;
            shared.device = device.as_ref().map(|open| open.with(open.file.as_raw_fd()));
            // If the device blocked and a newer request has arrived meanwhile, this state is out of date.
            if shared.requested == done {
                shared.state = state.clone();
            }
            self.changed.notify_all();
        }
    }
}

fn open(config: &WatchdogConfig, reset_at: u64) -> (Option<Device>, State) {
    match Device::open(config, reset_at) {
        Ok(device) => (Some(device), State::On),
        Err(Unusable::Late(reason)) => (None, State::Late(reason)),
        Err(Unusable::Never(reason)) => (None, State::failed(reason)),
    }
}

/// Whether the remaining lease is more than a second shorter than a freshly renewed one.
fn is_late(config: &WatchdogConfig, reset_at: u64) -> bool {
    reset_at.saturating_sub(now_us()) + 1_000_000 < config.authority
}

fn too_slow(device: &Path) -> String {
    format!("the minimum timeout of {} is longer than the lease; increase ttl", device.display())
}

/// The reason why the device cannot be used.
enum Unusable {
    /// The remaining lease is shorter than the device's minimum timeout. A renewal resolves this.
    Late(String),
    /// The device cannot be used at all.
    Never(String),
}

/// An open watchdog device. Closing it without the magic character `V` resets the host.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Device<F = File> {
    file: F,
    /// The device's timeout in microseconds.
    timeout: u64,
    /// When the host is reset unless the device is disabled first, in microseconds since boot.
    reset_at: u64,
    /// Whether the device rounds timeouts up. Its timeout is then never increased again.
    coarse: bool,
}

impl<F> Device<F> {
    /// The same device, with another handle to its file.
    fn with<G>(&self, file: G) -> Device<G> {
        Device { file, timeout: self.timeout, reset_at: self.reset_at, coarse: self.coarse }
    }
}

impl Device {
    /// Opens the device. From then on the host is reset at `reset_at`, unless that time is extended.
    fn open(config: &WatchdogConfig, reset_at: u64) -> Result<Device, Unusable> {
        usable(&config.device).map_err(Unusable::Never)?;
        let name = config.device.display();
        let file = OpenOptions::new().write(true).custom_flags(libc::O_NONBLOCK).open(&config.device);
        let file = file.map_err(|reason| Unusable::Never(format!("could not open {name}: {reason}")))?;
        let mut opened = Device { file, timeout: u64::MAX, reset_at, coarse: false };
        opened.extend(reset_at);
        if !opened.is_in_time() {
            disable(&mut opened.file);
            return Err(if is_late(config, reset_at) {
                Unusable::Late(format!("the minimum timeout of {name} is longer than the remaining lease"))
            } else {
                Unusable::Never(too_slow(&config.device))
            });
        }
        Ok(opened)
    }

    /// Postpones the reset.
    ///
    /// The device's timeout is set to the remaining whole seconds, so only a stall of that length resets a
    /// host whose lease is still valid. If the device rejects the new timeout, it keeps the previous one.
    fn extend(&mut self, reset_at: u64) {
        self.reset_at = self.reset_at.max(reset_at);
        let seconds = self.reset_at.saturating_sub(now_us()) / 1_000_000;
        let wanted = seconds.saturating_mul(1_000_000);
        if seconds > 0 && (wanted < self.timeout || wanted > self.timeout && !self.coarse) {
            let before = self.timeout;
            self.set_timeout(seconds);
            if before < self.timeout && !self.is_in_time() {
                self.coarse = true;
                self.set_timeout(before / 1_000_000);
            }
        }
        self.ping();
    }

    fn set_timeout(&mut self, seconds: u64) {
        if let Ok(taken) = set_timeout(&mut self.file, seconds) {
            self.timeout = taken.saturating_mul(1_000_000);
        }
    }

    /// Whether a ping now would still reset the host no later than the lease deadline.
    fn is_in_time(&self) -> bool {
        now_us().saturating_add(self.timeout) <= self.reset_at
    }

    /// Pings the device, unless that would postpone the reset beyond the lease deadline.
    fn ping(&mut self) {
        if self.is_in_time() {
            // If the write fails, the host is reset slightly early, which is safe.
            let _ = self.file.write_all(b"1");
        }
    }

    /// The time until the next ping.
    fn pause(&self) -> Duration {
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
    if !device.metadata()?.file_type().is_char_device() {
        // A FIFO stands in for the device in tests, with the same text protocol as Patroni's testing driver.
        writeln!(device, "Ctimeout={seconds}")?;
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

/// Writes the magic character `V`, after which the device can be closed without a reset.
fn disable(device: &mut File) {
    if let Err(reason) = device.write_all(b"V") {
        log::emit(&format!("could not disable the watchdog, so it will reset this host: {reason}"));
    }
}

#[cfg(test)]
mod tests {
    use super::{MISSING, State, Watchdog, WatchdogConfig};
    use crate::clock::now_us;
    use std::sync::Arc;
    use std::time::{Duration, Instant};

    /// No watchdog thread is running, which looks the same as a hung driver.
    #[test]
    fn hung_watchdog_does_not_block_guard() {
        let config = WatchdogConfig { device: "/dev/hangs".into(), authority: 1, beyond: 1, required: true };
        let watchdog = Watchdog { config: Some(config), channel: Arc::default(), has_thread: false };
        watchdog.channel.shared().state = State::On;
        assert_eq!(watchdog.arm(now_us() + 9_000_000, u64::MAX), Ok(()));
        let started = Instant::now();
        watchdog.close();
        assert!(watchdog.arm(now_us() + 9_000_000, now_us() + 50_000).unwrap_err().starts_with(MISSING));
        assert!(watchdog.is_settled(), "the guard must be able to exit");
        assert!(started.elapsed() < Duration::from_secs(3));
    }
}
