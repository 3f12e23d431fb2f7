//! The last resort: a device that resets the host unless somebody writes to it every few seconds.
//!
//! It stands behind the guard, for what the guard can do nothing about: a kernel that no longer ends processes, and a
//! guard that isn't given any time itself. The host is reset just when this node's authority ends, as the last write
//! comes a whole time-out before that. The fence falls earlier; mostly nothing of PostgreSQL is left by then, and the
//! device is closed.
//!
//! A thread of its own has the device: a driver that hangs must not keep the guard from ending PostgreSQL.

use crate::log::tell;
use crate::now_us;
use rustix::fs::Access;
use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, mpsc};
use std::time::Duration;

/// Sets the time-out in seconds, and says which one the device has taken (`linux/watchdog.h`).
const SET_TIMEOUT: libc::Ioctl = 0xc004_5706_u32 as libc::Ioctl;
/// Asks for it, where it can't be set.
const GET_TIMEOUT: libc::Ioctl = 0x8004_5707_u32 as libc::Ioctl;

/// Between two writes.
const NOD: Duration = Duration::from_millis(200);
/// So much before the last moment for a write the thread wakes for it.
const EARLY: Duration = Duration::from_millis(10);
/// For so long the guard waits for the device at most, while its agent waits for an answer.
const PATIENCE: Duration = Duration::from_millis(350);
/// So long does it take to try a device out at most.
const TRIAL: Duration = Duration::from_secs(1);
/// A guard that has refused something for want of the device says so first.
pub const MISSING: &str = "no watchdog";

/// Which device is to be used, and how.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wish {
    /// Its file, `/dev/watchdog` as a rule.
    pub device: PathBuf,
    /// How long the authority lasts that a renewal gives, in microseconds.
    pub authority: u64,
    /// It ends so long after the fence.
    pub beyond: u64,
    /// Without it nothing becomes writable.
    pub required: bool,
}

impl Wish {
    /// Opens the device for a moment, to see whether it can be used. Also switches off what a killed guard has left running; so it is
    /// only for when no guard is there, and no process of its instance.
    ///
    /// # Errors
    /// Says why it can't be used.
    pub fn try_out(&self) -> Result<(), String> {
        let (tell, told) = mpsc::channel();
        let wish = self.clone();
        // A driver that hangs must not hang whoever asks.
        let begun = std::thread::Builder::new().spawn(move || {
            let tried = Device::open(&wish, now_us() + wish.authority);
            let tried = tried.map(|mut device| switch_off(&mut device.file));
            // Nobody may be waiting any more.
            let _ = tell.send(tried.map_err(|(Unusable::Late(why) | Unusable::Never(why))| why));
        });
        begun.map_err(|why| format!("start a thread for {}: {why}", self.device.display()))?;
        told.recv_timeout(TRIAL).unwrap_or_else(|_| Err(self.silence()))
    }

    fn silence(&self) -> String {
        format!("{} doesn't answer", self.device.display())
    }
}

/// What the guard knows of it.
#[derive(Debug)]
pub(crate) struct Watchdog {
    wish: Option<Wish>,
    line: Arc<Line>,
    /// Somebody is at the other end of the line.
    tended: bool,
}

/// Between the guard and the thread that has the device.
#[derive(Debug, Default)]
struct Line {
    said: Mutex<Said>,
    news: Condvar,
}

#[derive(Debug, Default)]
struct Said {
    /// When the host is to be reset; none: the device is to be closed.
    reset_at: Option<u64>,
    /// So often the guard has changed that.
    asked: u64,
    /// So far the thread has come, and this is how it stands.
    done: u64,
    state: State,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum State {
    /// Closed.
    #[default]
    Off,
    /// Open while a PostgreSQL runs that may be writable.
    On,
    /// Closed, as too little was left of the lease when it was needed.
    Late(String),
    /// It can't be used. That isn't tried again for the same PostgreSQL.
    Failed(String),
}

impl State {
    fn failed(why: String) -> State {
        tell(&format!("{MISSING}: {why}"));
        State::Failed(why)
    }
}

impl Watchdog {
    pub(crate) fn new(wish: Option<Wish>) -> Watchdog {
        let (line, mut tended) = (Arc::new(Line::default()), false);
        if let Some(wish) = wish.clone() {
            let line = line.clone();
            let begun =
                std::thread::Builder::new().name("watchdog".to_owned()).spawn(move || line.tend(&wish));
            tended = begun.is_ok();
            if let Err(why) = begun {
                // Nobody answers then, which counts as a device that hangs.
                tell(&format!("{MISSING}: start a thread for it: {why}"));
            }
        }
        Watchdog { wish, line, tended }
    }

    /// Has the host reset when the authority ends that belongs to this fence. Whatever the device does, that is over by `by`, in
    /// microseconds since boot.
    pub(crate) fn arm(&self, fence: u64, by: u64) -> Result<(), String> {
        let Some(wish) = &self.wish else { return Ok(()) };
        let patience = PATIENCE.min(Duration::from_micros(by.saturating_sub(now_us())));
        let state = self.line.ask(patience, |said| {
            said.reset_at = said.reset_at.max(Some(fence + wish.beyond));
            // What is known needs no waiting for, nor what may be missing.
            wish.required && !matches!(said.state, State::On | State::Failed(_))
        });
        let refused = match state {
            Some(State::On) => return Ok(()),
            _ if !wish.required => return Ok(()),
            Some(State::Late(why)) => why,
            Some(State::Failed(why)) => format!("{MISSING}: {why}"),
            Some(State::Off) | None => format!("{MISSING}: {}", wish.silence()),
        };
        // It must not be opened for that any more.
        self.line.ask(Duration::ZERO, Said::close);
        Err(refused)
    }

    /// Sets the time from the kill deadline to the reset, in microseconds.
    pub(crate) fn set_kill_budget(&mut self, budget: u64) {
        if let Some(wish) = &mut self.wish {
            wish.beyond = budget;
        }
    }

    /// Whether the device is as it was ordered to be.
    pub(crate) fn is_settled(&self) -> bool {
        let said = self.line.said();
        !self.tended || said.done == said.asked
    }

    /// Whether this guard was told of one.
    pub(crate) fn is_wished(&self) -> bool {
        self.wish.is_some()
    }

    /// No process of the instance can run any more.
    pub(crate) fn close(&self) {
        if self.wish.is_some() {
            self.line.ask(PATIENCE, Said::close);
        }
    }
}

impl Said {
    /// Says that this is to be waited for.
    fn close(&mut self) -> bool {
        (self.reset_at, self.state) = (None, State::Off);
        true
    }
}

impl Line {
    fn said(&self) -> MutexGuard<'_, Said> {
        self.said.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Tells the thread something new, and waits for it if that says so. None: it hasn't done it in time.
    fn ask(&self, patience: Duration, change: impl FnOnce(&mut Said) -> bool) -> Option<State> {
        let mut said = self.said();
        let waits = change(&mut said);
        said.asked += 1;
        self.news.notify_all();
        if !waits {
            return Some(said.state.clone());
        }
        let mine = said.asked;
        let waited = self.news.wait_timeout_while(said, patience, |said| said.done < mine);
        let (said, _) = waited.unwrap_or_else(PoisonError::into_inner);
        (said.done >= mine).then(|| said.state.clone())
    }

    /// The thread: does what the guard says, and tells the device in between that all is well.
    fn tend(&self, wish: &Wish) {
        let mut device: Option<Device> = None;
        let (mut state, mut done) = (State::Off, 0);
        // What the guard before this one has left running, if it was killed.
        let mut leftover = true;
        loop {
            let pause = device.as_ref().map_or(Duration::MAX, Device::pause);
            let idle = |said: &mut Said| said.asked == done;
            let waited = self.news.wait_timeout_while(self.said(), pause, idle);
            let (reset_at, asked) = {
                let (said, _) = waited.unwrap_or_else(PoisonError::into_inner);
                (said.reset_at, said.asked)
            };
            match (reset_at, &mut device) {
                (Some(_), Some(open)) if asked == done => open.tend(),
                (Some(reset_at), Some(open)) => {
                    open.extend(reset_at);
                    if !open.is_in_time() && !is_late(wish, reset_at) {
                        // As after a shorter ttl. It would never be told any more that all is well.
                        switch_off(&mut open.file);
                        (device, state) = (None, State::failed(too_slow(&wish.device)));
                    }
                }
                (Some(reset_at), None) if !matches!(state, State::Failed(_)) => {
                    (device, state) = open(wish, reset_at);
                }
                (Some(_), None) => {}
                (None, open) => {
                    match open.take() {
                        Some(mut open) => switch_off(&mut open.file),
                        // If it can't be opened, it can't be on.
                        None if leftover => drop(wish.try_out()),
                        None => {}
                    }
                    state = State::Off;
                }
            }
            (leftover, done) = (false, asked);
            let mut said = self.said();
            said.done = done;
            // If it hung meanwhile, something else is wanted by now.
            if said.asked == done {
                said.state = state.clone();
            }
            self.news.notify_all();
        }
    }
}

fn open(wish: &Wish, reset_at: u64) -> (Option<Device>, State) {
    match Device::open(wish, reset_at) {
        Ok(device) => (Some(device), State::On),
        Err(Unusable::Late(why)) => (None, State::Late(why)),
        Err(Unusable::Never(why)) => (None, State::failed(why)),
    }
}

/// Whether less is left of the lease than just after a renewal.
fn is_late(wish: &Wish, reset_at: u64) -> bool {
    reset_at.saturating_sub(now_us()) + 1_000_000 < wish.authority
}

fn too_slow(device: &Path) -> String {
    format!("{} can't be told to reset the host soon enough: ttl must be longer", device.display())
}

/// Why a device isn't used.
enum Unusable {
    /// It can't reset the host as soon as that would be needed now. After a renewal it can.
    Late(String),
    /// It doesn't serve.
    Never(String),
}

/// An open device. Closed without the magic character it resets the host.
#[derive(Debug)]
struct Device {
    file: File,
    /// In microseconds.
    timeout: u64,
    /// When the host is to be reset, unless the device is closed before.
    reset_at: u64,
    /// It takes longer time-outs than it is told, so it keeps the one it has.
    coarse: bool,
}

impl Device {
    /// Opens the device; from now on the host is reset at `reset_at`, unless that is moved.
    fn open(wish: &Wish, reset_at: u64) -> Result<Device, Unusable> {
        usable(&wish.device).map_err(Unusable::Never)?;
        let name = wish.device.display();
        let file = OpenOptions::new().write(true).custom_flags(libc::O_NONBLOCK).open(&wish.device);
        let file = file.map_err(|why| Unusable::Never(format!("open {name}: {why}")))?;
        let mut opened = Device { file, timeout: u64::MAX, reset_at, coarse: false };
        opened.extend(reset_at);
        if !opened.is_in_time() {
            switch_off(&mut opened.file);
            return Err(if is_late(wish, reset_at) {
                Unusable::Late(format!("{name} can't reset the host in what is left of the lease"))
            } else {
                Unusable::Never(too_slow(&wish.device))
            });
        }
        Ok(opened)
    }

    /// Moves the reset. The device is given the whole seconds that are left, so that it takes a stall of that length to reset a
    /// host whose lease goes on. What it refuses changes nothing: it goes on as it was told before.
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
        self.tend();
    }

    fn set_timeout(&mut self, seconds: u64) {
        if let Ok(taken) = set_timeout(&mut self.file, seconds) {
            self.timeout = taken.saturating_mul(1_000_000);
        }
    }

    /// Whether a reset that is put off now still comes by the end of the authority.
    fn is_in_time(&self) -> bool {
        now_us().saturating_add(self.timeout) <= self.reset_at
    }

    /// Puts off the reset, but never beyond the end of the authority.
    fn tend(&mut self) {
        if self.is_in_time() {
            // Where it can't be written to, the host is reset a little early.
            let _ = self.file.write_all(b"1");
        }
    }

    /// How long it can be left alone.
    fn pause(&self) -> Duration {
        match Duration::from_micros(self.reset_at.saturating_sub(self.timeout.saturating_add(now_us()))) {
            // No more is written to it, unless the lease is renewed.
            Duration::ZERO => Duration::MAX,
            last => NOD.min(last.saturating_sub(EARLY)).max(Duration::from_millis(1)),
        }
    }
}

/// Whether there is a device that could be used, as far as can be seen from outside.
fn usable(device: &Path) -> Result<(), String> {
    let name = device.display();
    let kind = fs::metadata(device).map_err(|why| format!("{name}: {why}"))?.file_type();
    if !kind.is_char_device() && !kind.is_fifo() {
        return Err(format!("{name} is no device"));
    }
    rustix::fs::access(device, Access::WRITE_OK).map_err(|why| format!("write to {name}: {why}"))?;
    match nowayout(device) {
        _ if kind.is_fifo() => Ok(()),
        Some(0) => Ok(()),
        Some(_) => Err(format!("{name} can't be switched off any more once it was opened (nowayout)")),
        None => {
            Err(format!("nothing below /sys/class/watchdog says whether {name} can be switched off again"))
        }
    }
}

/// Whether the device goes on for ever once it was opened, if the kernel says so.
fn nowayout(device: &Path) -> Option<u8> {
    let path = fs::canonicalize(device).ok()?;
    let name = path.file_name()?.to_str()?;
    let name = if name == "watchdog" { "watchdog0" } else { name };
    fs::read_to_string(format!("/sys/class/watchdog/{name}/nowayout")).ok()?.trim().parse().ok()
}

/// In seconds, as asked or as the device has it.
fn set_timeout(device: &mut File, seconds: u64) -> std::io::Result<u64> {
    if !device.metadata()?.file_type().is_char_device() {
        // As Patroni's driver for tests.
        writeln!(device, "Ctimeout={seconds}")?;
        return Ok(seconds);
    }
    let mut asked = libc::c_int::try_from(seconds).unwrap_or(libc::c_int::MAX);
    for call in [SET_TIMEOUT, GET_TIMEOUT] {
        // SAFETY: both calls read or write one int, which lives as long as the call.
        if unsafe { libc::ioctl(device.as_raw_fd(), call, &raw mut asked) } == 0 {
            return Ok(u64::try_from(asked).unwrap_or(u64::MAX));
        }
    }
    Err(std::io::Error::last_os_error())
}

/// The magic character that lets a device be closed without a reset.
fn switch_off(device: &mut File) {
    if let Err(why) = device.write_all(b"V") {
        tell(&format!("the watchdog can't be switched off, and will reset this host: {why}"));
    }
}

#[cfg(test)]
mod tests {
    use super::{MISSING, State, Watchdog, Wish};
    use crate::now_us;
    use std::sync::Arc;
    use std::time::{Duration, Instant};

    /// Nobody answers, as when a driver hangs.
    #[test]
    fn a_device_that_hangs_keeps_the_guard_from_nothing() {
        let wish = Wish { device: "/dev/hangs".into(), authority: 1, beyond: 1, required: true };
        let watchdog = Watchdog { wish: Some(wish), line: Arc::default(), tended: false };
        watchdog.line.said().state = State::On;
        assert_eq!(watchdog.arm(now_us() + 9_000_000, u64::MAX), Ok(()));
        let begun = Instant::now();
        watchdog.close();
        assert!(watchdog.arm(now_us() + 9_000_000, now_us() + 50_000).unwrap_err().starts_with(MISSING));
        assert!(watchdog.is_settled(), "nobody waits for it");
        assert!(begun.elapsed() < Duration::from_secs(3));
    }
}
