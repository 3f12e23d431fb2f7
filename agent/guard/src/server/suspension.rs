//! Suspends PostgreSQL at the kill deadline instead of killing it, for as long as the agent tries to renew the lease.

use super::{Guard, Stage, State};
use crate::clock::now_us;
use crate::log;
use crate::silence::Silence;
use crate::wire::KillReason;

/// How long the guard waits for the agent to confirm a suspension, in microseconds. After a pause of the host, the agent has had no
/// chance to ask before. A frozen agent must not keep clients waiting for a server that will be replaced.
const CONFIRMATION_TIMEOUT_US: u64 = 1_000_000;

impl Guard {
    /// Fences PostgreSQL if the kill deadline has passed.
    pub(super) fn enforce_deadline(&mut self) {
        if !self.deadline_expired() {
            return;
        }
        if matches!(self.stage, Stage::Running | Stage::Stopped) && self.may_suspend() {
            self.suspend();
        }
        if self.silence.time_left() == Some(0) {
            self.silence = Silence::default();
        }
        if !matches!(self.stage, Stage::Suspended { kill_at } if now_us() < kill_at) {
            self.kill_unrequested(KillReason::Fence);
        }
    }

    /// Kills a suspended PostgreSQL whose agent is gone. The next agent could not examine the server, and would not resume it.
    pub(super) fn kill_if_abandoned(&mut self) {
        if matches!(self.stage, Stage::Suspended { .. }) && !self.has_suspending_agent() {
            self.kill_unrequested(KillReason::Fence);
        }
    }

    fn has_suspending_agent(&self) -> bool {
        self.agent.as_ref().is_some_and(|agent| agent.suspends)
    }

    /// A postmaster that was started manually would survive the guard.
    fn may_suspend(&self) -> bool {
        let is_own = self.postmaster.is_some() && !self.started_manually;
        is_own && self.has_suspending_agent() && self.pending_notification.is_none()
    }

    fn suspend(&mut self) {
        self.stop_known_processes();
        match self.instance.hold(&mut self.tracer) {
            Ok(count) => {
                self.watchdog.close();
                let kill_at = self.requested_suspension.take().unwrap_or(now_us() + CONFIRMATION_TIMEOUT_US);
                self.stage = Stage::Suspended { kill_at };
                self.register_processes();
                self.set_timer();
                log::emit(&format!(
                    "fencing: the leader lease was not renewed in time; suspended PostgreSQL ({count} processes, at {})",
                    log::timestamp()
                ));
                self.silence_connections();
            }
            Err(error) => log::emit(&format!(
                "could not suspend PostgreSQL: {error}; unless a debugger was attached, delegate a cgroup to the agent or allow it to use ptrace"
            )),
        }
    }

    fn silence_connections(&mut self) {
        let results: Vec<_> = self.instance.backends().into_iter().map(|pid| self.silence.add(pid)).collect();
        if let Some(error) = results.into_iter().find_map(Result::err) {
            log::emit(&format!(
                "some clients will not notice the suspension, because their keepalives are still answered: {error}"
            ));
        }
    }

    /// Carries out the agent's request to keep PostgreSQL suspended until `kill_at`.
    pub(super) fn extend_suspension(&mut self, epoch: u32, kill_at: u64) -> Result<(), String> {
        let is_armed = matches!(self.state, State::Armed { epoch: armed, .. } if armed == epoch);
        if !is_armed || !self.may_suspend() || self.stage == Stage::Signalled {
            return Err("it has already killed PostgreSQL; guard.log has the reason".to_owned());
        }
        if matches!(self.stage, Stage::Suspended { .. }) {
            self.stage = Stage::Suspended { kill_at };
            self.set_timer();
        } else {
            self.requested_suspension = Some(kill_at);
        }
        Ok(())
    }
}
