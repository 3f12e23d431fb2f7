//! The steps of fencing an instance: stop every process, kill them all, and wait until they have exited.

use super::{Guard, RETRY_DELAY, WITHOUT_AGENT, is_alive, reap};
use crate::log;
use crate::priority::Priority;
use crate::protocol::GuardMessage;
use crate::silence::Silence;
use crate::wire::{KillReason, Notification};
use primacy_core::guard::{Input, Stage};
use rustix::process::{Signal, pidfd_send_signal};
use std::time::{Duration, Instant};

/// How long a request waits for killed processes to exit before it is answered.
const EXIT_WAIT: Duration = Duration::from_millis(200);

/// Fewer processes than this exit well within the timeout of a kill.
const MANY_PROCESSES: usize = 100;

const REQUESTED: &str = "killed PostgreSQL at the request of the agent, whose log has the reason";

impl Guard {
    /// Updates the set of processes that the kernel kills if the guard dies.
    pub(super) fn register_processes(&mut self) {
        let Some(broadcast) = &mut self.broadcast else { return };
        if matches!(self.fence.stage(), Stage::Running | Stage::Suspended { .. })
            && let Err(error) = broadcast.update(|| self.instance.backends())
            && !std::mem::replace(&mut self.registration_failed, true)
        {
            log::emit(&format!(
                "could not register all sessions, so some would survive if the guard died: {error}; raise the hard limit of open files"
            ));
        }
    }

    /// Sends SIGKILL to every process, and logs `why` if there was one. Fails if some may have been missed.
    fn signal_all(&mut self, why: &str) -> Result<(), String> {
        self.stop_known_processes();
        let suspended = self.instance.suspend();
        if suspended.is_complete() && self.fence.stage() != Stage::Signalled {
            // All processes are stopped and cannot commit, so disable the watchdog before killing them. While
            // they exit, they can starve the watchdog thread of CPU time for seconds.
            self.watchdog.close();
        }
        if self.needs_own_cpu(suspended.count()) {
            suspended.leave_one_cpu();
        }
        self.broadcast.iter().for_each(|broadcast| broadcast.kill());
        self.signal_postmaster(Signal::KILL);
        let count = suspended.count();
        let killed = self.instance.kill_suspended(suspended);
        if count > 0 && self.fence.stage() != Stage::Signalled && self.last_kill_error.is_none() {
            let alone = if self.agent.is_none() { format!("; {WITHOUT_AGENT}") } else { String::new() };
            log::emit(&format!("{why} ({count} processes, at {}{alone})", log::timestamp()));
        }
        killed?;
        self.report(Input::Signalled);
        Ok(())
    }

    /// Whether the exit of `count` killed processes could starve the guard until the agent's kill has timed out. A free CPU prevents
    /// that, but lengthens the exit. After a crash of the postmaster, the restart or failover waits for that exit, so it gets all CPUs.
    fn needs_own_cpu(&self, count: usize) -> bool {
        let has_crashed = self.postmaster.as_ref().is_some_and(|postmaster| !is_alive(postmaster));
        count >= MANY_PROCESSES && !has_crashed && !Priority::current().is_realtime()
    }

    /// Stops the processes that need no search.
    pub(super) fn stop_known_processes(&self) {
        self.signal_postmaster(Signal::STOP);
        self.broadcast.iter().for_each(|broadcast| broadcast.stop());
    }

    fn signal_postmaster(&self, signal: Signal) {
        if let Some(postmaster) = &self.postmaster {
            // This fails only if the postmaster has already exited.
            pidfd_send_signal(postmaster, signal).unwrap_or_default();
        }
    }

    fn has_exiting_children(&self) -> bool {
        reap() && !self.instance.has_only_stuck_children()
    }

    /// Kills the instance and waits up to `wait` for its processes to exit. Returns whether they have.
    pub(super) fn kill(&mut self, wait: Duration, why: &str) -> Result<bool, String> {
        let end = Instant::now() + wait;
        self.report(Input::KillBegins);
        // The guard's descriptors would keep the connections open.
        self.silence = Silence::default();
        // While children are exiting there is no need to scan all processes again.
        let exiting = self.fence.stage() == Stage::Signalled && self.has_exiting_children();
        let outcome = if exiting { Ok(()) } else { self.signal_all(why) };
        let reason = outcome.as_ref().err();
        if let Some(reason) = reason.filter(|reason| self.last_kill_error.as_ref() != Some(reason)) {
            log::emit(&format!("fencing is incomplete and will be retried: {reason}"));
        }
        self.last_kill_error = reason.cloned();
        loop {
            if outcome.is_ok() && !self.has_exiting_children() && !self.instance.any_left() {
                return Ok(true);
            }
            // Sleep even after a failure: at real-time priority, a loop that never sleeps would occupy a
            // whole CPU.
            std::thread::sleep(RETRY_DELAY);
            if outcome.is_err() || Instant::now() >= end {
                self.instance.kill_children();
                return outcome.map(|()| false);
            }
        }
    }

    /// Starts a kill that the agent has not requested.
    pub(super) fn kill_unrequested(&mut self, reason: KillReason) {
        if self.pending_notification.is_none() {
            self.pending_notification = Some(Notification::Killed(reason));
            self.continue_kill();
        }
    }

    /// Continues an unfinished kill, briefly enough for requests to be answered. The guard stays armed until it is finished.
    pub(super) fn continue_kill(&mut self) {
        let why = match self.pending_notification {
            None => return,
            Some(Notification::Killed(KillReason::Fence)) => {
                "fencing: the leader lease was not renewed in time; killed PostgreSQL"
            }
            Some(Notification::Killed(KillReason::Promotion)) => {
                "fencing: PostgreSQL was promoted without the leader lease; killed it"
            }
            Some(Notification::Exited) => REQUESTED,
        };
        if self.kill(RETRY_DELAY * 4, why) == Ok(true) {
            self.finish_kill();
        }
    }

    /// Kills the instance at the agent's request. Returns whether all processes have exited; if not, the
    /// agent is notified when they have.
    pub(super) fn kill_on_demand(&mut self) -> Result<bool, String> {
        let gone = self
            .kill(if self.fence.stage() == Stage::Signalled { RETRY_DELAY } else { EXIT_WAIT }, REQUESTED);
        if gone == Ok(true) {
            self.finish_kill();
        } else {
            self.pending_notification.get_or_insert(Notification::Exited);
        }
        gone
    }

    fn finish_kill(&mut self) {
        self.disarm();
        if let Some(notification) = self.pending_notification.take() {
            self.send(&GuardMessage::News(notification));
        }
    }
}
