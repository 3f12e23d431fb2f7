//! Stops PostgreSQL without killing it, and resumes it after a renewal of the lease.

use super::Guard;
use crate::log;
use crate::permissions;
use crate::silence::Silence;
use primacy_core::guard::Input;

impl Guard {
    /// Stops the processes ahead of the deadline.
    pub(super) fn stop_early(&mut self) {
        self.broadcast.iter().for_each(|broadcast| broadcast.stop());
        self.instance.suspend();
        let reason = if self.fence.is_suspended_early() {
            "neither the store nor a standby has confirmed the lease, so a failover may begin"
        } else {
            "the host is overloaded and the lease renewal is overdue"
        };
        log::emit(&format!("{reason}; suspending PostgreSQL until the lease is renewed"));
    }

    pub(super) fn resume_processes(&mut self) {
        self.silence = Silence::default();
        self.tracer.release();
        self.instance.resume();
        log::emit("the lease was renewed; resuming PostgreSQL");
    }

    pub(super) fn end_silence_if_due(&mut self) {
        if self.silence.time_left() == Some(0) {
            self.silence = Silence::default();
        }
    }

    /// Suspends the processes at the deadline.
    pub(super) fn suspend(&mut self) {
        self.stop_known_processes();
        match self.instance.hold(&mut self.tracer) {
            Ok(count) => {
                self.watchdog.close();
                self.report(Input::Suspended);
                if !self.fence.is_suspended() {
                    return;
                }
                self.register_processes();
                self.set_timer();
                log::emit(&format!(
                    "fencing: the leader lease was not renewed in time; suspended PostgreSQL ({count} processes, at {})",
                    log::timestamp()
                ));
                self.silence_connections();
            }
            Err(error) => {
                log::emit(&format!(
                    "could not suspend PostgreSQL: {error}; unless a debugger was attached, delegate a cgroup to the agent or allow it to use ptrace"
                ));
                self.report(Input::SuspensionFailed);
            }
        }
    }

    fn silence_connections(&mut self) {
        if !permissions::can_silence() {
            return;
        }
        let results: Vec<_> = self.instance.backends().into_iter().map(|pid| self.silence.add(pid)).collect();
        if let Some(error) = results.into_iter().find_map(Result::err) {
            log::emit(&format!(
                "some clients will not notice the suspension, because their keepalives are still answered: {error}"
            ));
        }
    }
}
