//! The guard's steps in ending an instance: suspend every process, kill them, and wait until they have exited.

use super::{Guard, NAP, State, reap};
use crate::log::tell;
use crate::now_us;
use crate::protocol::GuardMessage;
use crate::wire::{News, Why};
use rustix::process::{Signal, pidfd_send_signal};
use std::time::{Duration, Instant};

/// How long a request waits for killed processes to exit before it is answered.
const EXIT_WAIT: Duration = Duration::from_millis(200);

/// How far fencing has come for the present instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Running,
    /// Stopped ahead of the deadline. A renewal resumes it.
    Suspended,
    /// Every process has received SIGKILL. None can commit, but they still hold shared memory.
    Signalled,
}

impl Guard {
    /// Keeps the list of processes current that the kernel kills if the guard dies.
    pub(super) fn register_processes(&mut self) {
        let Some(broadcast) = &mut self.broadcast else { return };
        if self.stage == Stage::Running
            && let Err(error) = broadcast.update(|| self.instance.backends())
            && !std::mem::replace(&mut self.registration_failed, true)
        {
            tell(&format!(
                "some sessions would outlive the guard: {error}; raise the hard limit of open files"
            ));
        }
    }

    /// On an overloaded host, a guard without real-time priority may not run again before the deadline. Once a renewal is overdue
    /// it therefore suspends the instance early, which also frees the CPU for the agent.
    pub(super) fn suspend_if_overloaded(&mut self) {
        let (State::Armed { until, .. }, Some(load)) = (self.state, &self.load) else { return };
        let overdue = now_us() >= self.renewed.midpoint(until);
        if overdue
            && self.postmaster.is_some()
            && self.stage == Stage::Running
            && now_us() + load.lead() >= until
        {
            self.broadcast.iter().for_each(|broadcast| broadcast.stop());
            self.instance.suspend();
            self.stage = Stage::Suspended;
            tell("the host is overloaded and the lease was not renewed; PostgreSQL is suspended until it is");
        }
    }

    /// Called when the deadline has moved.
    pub(super) fn note_renewal(&mut self) {
        self.renewed = now_us();
        if self.stage == Stage::Suspended {
            self.instance.resume();
            self.stage = Stage::Running;
            tell("the lease was renewed; PostgreSQL continues");
        }
    }

    /// Sends SIGKILL to every process. Fails if some may have been missed.
    fn signal_all(&mut self) -> Result<(), String> {
        self.signal_postmaster(Signal::STOP);
        self.broadcast.iter().for_each(|broadcast| broadcast.stop());
        let suspended = self.instance.suspend();
        if suspended.is_complete() && self.stage != Stage::Signalled {
            // No process can commit any more. Once they exit, they may keep the watchdog's thread from the CPU for seconds.
            self.watchdog.close();
        }
        self.broadcast.iter().for_each(|broadcast| broadcast.kill());
        self.signal_postmaster(Signal::KILL);
        self.instance.kill_suspended(suspended)?;
        self.stage = Stage::Signalled;
        Ok(())
    }

    fn signal_postmaster(&self, signal: Signal) {
        if let Some(postmaster) = &self.postmaster {
            // Refused only if it has exited.
            pidfd_send_signal(postmaster, signal).unwrap_or_default();
        }
    }

    /// Kills the instance and waits up to `wait` for its processes to exit. Returns whether they have.
    pub(super) fn kill(&mut self, wait: Duration) -> Result<bool, String> {
        let end = Instant::now() + wait;
        // While children are exiting there is no need to scan all processes again.
        let exiting = self.stage == Stage::Signalled && reap();
        let outcome = if exiting { Ok(()) } else { self.signal_all() };
        let why = outcome.as_ref().err();
        if let Some(why) = why.filter(|why| self.unfinished.as_ref() != Some(why)) {
            tell(&format!("goes on killing: {why}"));
        }
        self.unfinished = why.cloned();
        loop {
            if outcome.is_ok() && !reap() && !self.instance.any_left() {
                return Ok(true);
            }
            // Also on failure: at real-time priority a loop that never sleeps would take a whole CPU.
            std::thread::sleep(NAP);
            if outcome.is_err() || Instant::now() >= end {
                self.instance.kill_children();
                return outcome.map(|()| false);
            }
        }
    }

    /// Starts a kill that the agent has not requested.
    pub(super) fn kill_by_itself(&mut self, why: Why) {
        if self.ending.is_none() {
            self.ending = Some(News::Killed(why));
            self.continue_kill();
        }
    }

    /// Continues an unfinished kill, briefly enough for requests to be answered. The guard stays armed until it is finished.
    pub(super) fn continue_kill(&mut self) {
        if self.ending.is_some() && self.kill(NAP * 4) == Ok(true) {
            self.finish_kill();
        }
    }

    /// Returns whether all processes have exited. If not, the agent is notified when they have.
    pub(super) fn kill_on_demand(&mut self) -> Result<bool, String> {
        let gone = self.kill(if self.stage == Stage::Signalled { NAP } else { EXIT_WAIT });
        if gone == Ok(true) {
            self.finish_kill();
        } else {
            self.ending.get_or_insert(News::Exited);
        }
        gone
    }

    fn finish_kill(&mut self) {
        self.nothing_left();
        if let Some(news) = self.ending.take() {
            self.say(&GuardMessage::News(news));
        }
    }
}
