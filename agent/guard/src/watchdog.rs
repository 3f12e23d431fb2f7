//! The last line of fencing: a watchdog device, which resets the host unless it is pinged every few seconds.
//!
//! The watchdog covers failures that the guard cannot: a kernel that no longer kills processes, or a guard
//! that gets no CPU time. The last ping is sent one full device timeout before the lease deadline, so the
//! host is reset when the lease expires. The kill deadline comes earlier, so normally PostgreSQL is gone by
//! then and the device is disabled.
//!
//! With a [`Margin`], the reset is due earlier, one shorter timeout after the last renewal. Shortly before that, a guard that is
//! still running postpones it to the lease deadline, so a margin never resets a host on which fencing works.
//!
//! A separate thread owns the device, so that a hung driver cannot keep the guard from killing PostgreSQL.

mod device;

use crate::clock::now_us;
use crate::exec::adopt;
use crate::log;
use device::{Device, Unusable, is_late, too_slow};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, mpsc};
use std::time::Duration;

/// The longest time that the guard waits for the device. The agent is waiting for a reply meanwhile.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(350);
/// The time limit for testing a device.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// An agent that [is monitored](Margin::monitors_agent) sends a request at least this often.
pub const AGENT_INTERVAL: Duration = Duration::from_secs(1);
/// A monitored agent counts as running for this many microseconds after a request.
const AGENT_TIMEOUT_US: u64 = 2_000_000;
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

/// Makes the watchdog reset an unresponsive host some time before the lease deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Margin {
    /// The time from a renewal to the early reset, in seconds. It has no effect unless it is shorter than the lease.
    pub timeout: u64,
    /// Whether the reset is postponed only while the agent runs too. The host is then also reset for a frozen or dead agent.
    pub monitors_agent: bool,
}

impl Margin {
    /// A margin with these fields.
    pub fn new(timeout: u64, monitors_agent: bool) -> Margin {
        Margin { timeout, monitors_agent }
    }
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
            let opened = Device::open(&config.device, config.authority, now_us() + config.authority, None);
            let result = opened.map(|mut device| device.disable());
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
    margin: Option<Margin>,
    /// When the agent last sent a request, in microseconds since boot.
    agent_seen: u64,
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
            let state = channel.shared().state.clone();
            let channel = channel.clone();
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

    /// Records that the agent is running, and the margin that it wants from the next renewal on.
    pub(crate) fn note_agent(&self, margin: Option<Margin>) {
        let mut shared = self.channel.shared();
        shared.margin = margin;
        shared.agent_seen = now_us();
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
    /// Whether an early reset may be postponed to the lease deadline.
    fn may_postpone(&self) -> bool {
        self.margin.is_none_or(|margin| !margin.monitors_agent)
            || now_us() < self.agent_seen + AGENT_TIMEOUT_US
    }

    /// Requests that the device be disabled. Returns true, which makes the caller wait for the thread.
    fn close(&mut self) -> bool {
        self.reset_at = None;
        self.state = State::Off;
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
            let (reset_at, requested, early, may_postpone) = {
                let (shared, _) = waited.unwrap_or_else(PoisonError::into_inner);
                (
                    shared.reset_at,
                    shared.requested,
                    shared.margin.map(|margin| margin.timeout),
                    shared.may_postpone(),
                )
            };
            match (reset_at, &mut device) {
                (Some(_), Some(open)) if requested == done => open.maintain(may_postpone),
                (Some(reset_at), Some(open)) => {
                    open.extend(reset_at, early);
                    if !open.is_in_time() && !is_late(config.authority, reset_at) {
                        // The device's timeout exceeds a whole lease, for example because `ttl` was lowered.
                        // No further ping would be allowed, so disable the device before it resets the host.
                        open.disable();
                        device = None;
                        state = State::failed(too_slow(&config.device));
                    }
                }
                (Some(reset_at), None) if !matches!(state, State::Failed(_)) => {
                    (device, state) = open(config, reset_at, early);
                }
                (Some(_), None) => {}
                (None, open) => {
                    match open.take() {
                        Some(mut open) => open.disable(),
                        // Ignore errors: a device that cannot be opened cannot have been left running.
                        None if leftover => drop(config.probe()),
                        None => {}
                    }
                    state = State::Off;
                }
            }
            leftover = false;
            done = requested;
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

fn open(config: &WatchdogConfig, reset_at: u64, early: Option<u64>) -> (Option<Device>, State) {
    match Device::open(&config.device, config.authority, reset_at, early) {
        Ok(device) => (Some(device), State::On),
        Err(Unusable::Late(reason)) => (None, State::Late(reason)),
        Err(Unusable::Never(reason)) => (None, State::failed(reason)),
    }
}

#[cfg(test)]
mod tests {
    use super::{MISSING, State, Watchdog, WatchdogConfig};
    use crate::clock::now_us;
    use std::sync::Arc;

    /// No watchdog thread is running, which looks the same as a hung driver.
    #[test]
    fn hung_watchdog_does_not_block_guard() {
        let config = WatchdogConfig { device: "/dev/hangs".into(), authority: 1, beyond: 1, required: true };
        let watchdog = Watchdog { config: Some(config), channel: Arc::default(), has_thread: false };
        watchdog.channel.shared().state = State::On;
        assert_eq!(watchdog.arm(now_us() + 9_000_000, u64::MAX), Ok(()));
        watchdog.close();
        assert!(watchdog.arm(now_us() + 9_000_000, now_us() + 50_000).unwrap_err().starts_with(MISSING));
        assert!(watchdog.is_settled(), "the guard must be able to exit");
    }
}
