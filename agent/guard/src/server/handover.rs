//! Replaces the guard's program while PostgreSQL keeps running.
//!
//! The process stays the same, so it remains the postmaster's parent and keeps its lock, its socket and the pipes that kill
//! the sessions when it dies. No code watches the deadline between the two event loops. An interval timer covers that
//! time: it survives `execve`, and its signal kills the guard, and with it PostgreSQL, no later than the kill deadline.

use super::connection::Agent;
use super::{Guard, LOCK, Options, new_timer};
use crate::broadcast::{self, Broadcast};
use crate::clock::now_us;
use crate::exec::{self, HeldSignals, adopt};
use crate::kill::Instance;
use crate::load::Load;
use crate::priority::Priority;
use crate::proc::Proc;
use crate::protocol::{GuardMessage, HANDOVER_FORMAT, Response, VERSION};
use crate::silence::Silence;
use crate::tracer::Tracer;
use crate::watchdog::{self, Watchdog};
use crate::wire::Upgrade;
use crate::{cgroup, log};
use primacy_core::guard::Fence;
use primacy_core::{Epoch, Time};
use rustix::process::Rlimit;
use serde::{Deserialize, Serialize};
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;
use std::time::Duration;

/// The least time before the kill deadline at which a handover may begin, in microseconds. The agent extends the lease
/// first, so this holds with any `ttl`.
const TIME_NEEDED_US: u64 = 3_000_000;
/// The longest time that the new program may take to start, in microseconds.
const START_TIMEOUT_US: u64 = 10_000_000;
const LOG_FLUSH_TIMEOUT: Duration = Duration::from_millis(50);

/// The state that a guard passes to its next program. A release that changes it must keep reading the earlier forms; see
/// [`HANDOVER_FORMAT`].
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Handover {
    format: u32,
    /// The request that the new program answers.
    request: u64,
    /// The epoch and the kill deadline.
    armed: Option<(u32, u64)>,
    renewed: u64,
    lock: RawFd,
    listener: RawFd,
    log: Option<RawFd>,
    /// The agent's connection, and the part of a request that has been read from it.
    agent: Option<(RawFd, Vec<u8>)>,
    postmaster: Option<RawFd>,
    started_manually: bool,
    found_as_primary: bool,
    promotion_watch: Option<RawFd>,
    watch_error: Option<String>,
    cgroup_error: Option<String>,
    broadcast: Option<broadcast::Handover>,
    watchdog: watchdog::Handover,
    /// The priority and the soft and hard limit of open files with which PostgreSQL starts.
    priority: Priority,
    open_files: (Option<u64>, Option<u64>),
}

impl Handover {
    /// The state from this process's previous program, if it had one. Also continues that program's log.
    pub(super) fn inherited() -> io::Result<Option<Handover>> {
        let Some(state) = exec::inherited_state()? else { return Ok(None) };
        let handover: Handover = serde_json::from_slice(&state)?;
        if let Some(file) = handover.log {
            rustix::stdio::dup2_stderr(adopt(file)?)?;
        }
        if handover.format != HANDOVER_FORMAT {
            return Err(io::Error::other(format!("unknown handover format {}", handover.format)));
        }
        Ok(Some(handover))
    }

    fn descriptors(&self) -> Vec<RawFd> {
        let agent = self.agent.as_ref().map(|(stream, _)| *stream);
        let optional = [self.log, agent, self.postmaster, self.promotion_watch, self.watchdog.descriptor()];
        let sessions = self.broadcast.iter().flat_map(broadcast::Handover::descriptors);
        [self.lock, self.listener].into_iter().chain(optional.into_iter().flatten()).chain(sessions).collect()
    }
}

impl Guard {
    /// Executes the new program, which answers the request. Returns only after a refusal, which changes nothing.
    pub(super) fn upgrade(&mut self, request: u64, upgrade: &Upgrade) {
        let Err(reason) = self.try_upgrade(request, upgrade);
        set_alarm(0);
        log::emit(&format!("not upgrading: {reason}"));
        self.send(&GuardMessage::Answer(request, Response::Refused(reason)));
    }

    fn try_upgrade(&self, request: u64, upgrade: &Upgrade) -> Result<std::convert::Infallible, String> {
        let path = upgrade.executable.path.display();
        if !upgrade.formats.contains(&HANDOVER_FORMAT) {
            return Err(format!("{path} cannot take over the state of this guard"));
        }
        if self.is_fencing() {
            return Err("PostgreSQL is being fenced".to_owned());
        }
        let kill_at = self.status().armed.map_or(u64::MAX, |(_, until)| until);
        let left = kill_at.saturating_sub(now_us());
        if left < TIME_NEEDED_US {
            return Err(format!("the kill deadline is only {} ms away", left / 1_000));
        }
        set_alarm(left.min(START_TIMEOUT_US));
        let handover = self.hand_over(request)?;
        let state = serde_json::to_vec(&handover).map_err(|error| error.to_string())?;
        log::emit(&format!("upgrading to {path}"));
        log::flush(LOG_FLUSH_TIMEOUT);
        let error = exec::replace(&upgrade.executable, &state, &handover.descriptors(), &HeldSignals::hold());
        Err(format!("could not execute {path}: {error}"))
    }

    fn hand_over(&self, request: u64) -> Result<Handover, String> {
        let (priority, open_files) = self.inherited;
        Ok(Handover {
            format: HANDOVER_FORMAT,
            request,
            armed: self.status().armed,
            renewed: self.fence.renewed().0,
            lock: self.lock.as_raw_fd(),
            listener: self.listener.as_raw_fd(),
            log: log::descriptor(),
            agent: self.agent.as_ref().map(|agent| (agent.stream.as_raw_fd(), agent.buffer.clone())),
            postmaster: self.postmaster.as_ref().map(AsRawFd::as_raw_fd),
            started_manually: self.started_manually,
            found_as_primary: self.found_as_primary,
            promotion_watch: self.promotion_watch.as_ref().map(AsRawFd::as_raw_fd),
            watch_error: self.watch_error.clone(),
            cgroup_error: self.group.as_ref().err().cloned(),
            broadcast: self.broadcast.as_ref().map(Broadcast::hand_over),
            watchdog: self.watchdog.hand_over()?,
            priority,
            open_files: (open_files.current, open_files.maximum),
        })
    }

    /// Continues the work of the previous program. After an error the guard exits, which kills PostgreSQL.
    pub(super) fn resume(options: &Options, from: Handover) -> io::Result<Guard> {
        let broadcast = from.broadcast.map(Broadcast::resume).transpose()?;
        let proc = Arc::new(Proc::open()?);
        let group = from.cgroup_error.map_or_else(|| cgroup::prepare(&options.data_dir).map(Arc::new), Err);
        let instance = Instance::new(&options.data_dir, group.as_ref().ok().cloned(), proc.clone());
        let agent = from.agent.map(|(stream, buffer)| adopt(stream).map(|stream| (stream.into(), buffer)));
        let (current, maximum) = from.open_files;
        let armed = from.armed.map(|(epoch, until)| (Epoch(epoch), Time(until)));
        let mut guard = Guard {
            data_dir: options.data_dir.clone(),
            watchdog: Watchdog::resume(options.watchdog.clone(), from.watchdog)?,
            lock: adopt(from.lock)?.into(),
            lock_path: options.run_dir.join(LOCK),
            listener: adopt(from.listener)?.into(),
            agent: agent.transpose()?.map(|(stream, buffer)| Agent::new(stream, buffer)),
            fence: Fence::resumed(armed, Time(from.renewed)),
            proc,
            instance: instance.with_own_descendants(),
            group,
            last_kill_error: None,
            postmaster: from.postmaster.map(adopt).transpose()?,
            started_manually: from.started_manually,
            found_as_primary: from.found_as_primary,
            timer: new_timer()?,
            promotion_watch: from.promotion_watch.map(adopt).transpose()?,
            watch_error: from.watch_error,
            // A new watch would access storage, which may hang past the kill deadline.
            sessions: super::SessionWatch::default(),
            tracer: Tracer::default(),
            silence: Silence::default(),
            pending_notification: None,
            load: from.priority.raise().is_err().then(Load::open),
            broadcast,
            registration_failed: false,
            inherited: (from.priority, Rlimit { current, maximum }),
            upgrade: None,
            released: false,
        };
        guard.set_timer();
        guard.send(&GuardMessage::Answer(
            from.request,
            Response::Status { status: guard.status(), version: VERSION },
        ));
        Ok(guard)
    }
}

/// Makes the kernel kill this process after so many microseconds, whichever program it runs then. Zero cancels that.
pub(super) fn set_alarm(after_us: u64) {
    let time = |us: u64| libc::timeval { tv_sec: (us / 1_000_000) as _, tv_usec: (us % 1_000_000) as _ };
    let timer = libc::itimerval { it_interval: time(0), it_value: time(after_us) };
    exec::set_blocked(libc::SIG_UNBLOCK, &[libc::SIGALRM]);
    // SAFETY: no handler is installed, and the kernel only reads the structure.
    unsafe {
        libc::signal(libc::SIGALRM, libc::SIG_DFL);
        libc::setitimer(libc::ITIMER_REAL, &timer, std::ptr::null_mut());
    }
}
