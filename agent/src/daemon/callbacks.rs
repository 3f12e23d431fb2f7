//! Runs the user's callbacks on state changes, for example `on_role_change` to move a virtual IP address.
//!
//! One callback runs at a time, and a change of state kills a callback that is still running. As in Patroni,
//! the arguments are the event, the role and the cluster's name.

use primacy_core::Status;
use primacy_core::status::ServiceRole;
use rustix::process::{Pid, Signal, kill_process_group};
use std::future::pending;
use std::io;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;
use tokio::process::{Child, Command};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// How long the agent waits for the last callback before it exits.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// How long to wait for a killed callback to exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the program and arguments configured for an event.
type CommandLookup = Box<dyn Fn(&str) -> Option<Vec<String>> + Send + Sync>;

/// The state of this member that callbacks report.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Down,
    Primary,
    Replica,
    StandbyLeader,
    /// PostgreSQL has stopped and the agent is exiting.
    Exiting,
}

impl From<ServiceRole> for State {
    fn from(role: ServiceRole) -> State {
        match role {
            ServiceRole::Primary => State::Primary,
            ServiceRole::Replica => State::Replica,
            ServiceRole::Down => State::Down,
        }
    }
}

/// A handle to the task that runs the callbacks.
pub(super) struct Callbacks {
    states: watch::Sender<State>,
    restarts: watch::Sender<u64>,
    task: JoinHandle<()>,
}

impl Callbacks {
    /// Starts the task. `command_for` is called for each event, so that reloads take effect. `reloads` counts
    /// the successful reloads. `reported` is the role for which an earlier program has already run the
    /// callbacks.
    pub(super) fn start(
        command_for: impl Fn(&str) -> Option<Vec<String>> + Send + Sync + 'static,
        scope: &str,
        reloads: watch::Receiver<u64>,
        reported: ServiceRole,
    ) -> Callbacks {
        let (states, receiver) = watch::channel(State::from(reported));
        let restarts = watch::Sender::default();
        let runner = Runner { command_for: Box::new(command_for), scope: scope.to_owned(), running: None };
        let task = tokio::spawn(runner.run(reported.into(), receiver, restarts.subscribe(), reloads));
        Callbacks { states, restarts, task }
    }

    /// Records the node's current service role, if it reports one.
    pub(super) fn update(&self, status: &Status) {
        // A standby leader that promotes its cluster claims a new lease, and is no replica in between.
        let is_promoting =
            *self.states.borrow() == State::StandbyLeader && ["claiming", "promoting"].contains(&status.role);
        match status.service_role {
            Some(_) if status.is_standby_leader => self.enter(State::StandbyLeader),
            Some(role) if !is_promoting => self.enter(role.into()),
            Some(_) | None => {}
        }
    }

    /// Triggers `on_restart` after a restart that an operator requested.
    pub(super) fn restarted(&self) {
        self.restarts.send_modify(|restarts| *restarts += 1);
    }

    fn enter(&self, state: State) {
        self.states.send_if_modified(|current| std::mem::replace(current, state) != state);
    }

    /// Ends the task. If `postgres_stopped` is set, it first runs `on_stop` and waits for it.
    pub(super) async fn finish(self, postgres_stopped: bool) {
        if postgres_stopped {
            self.enter(State::Exiting);
            let _ = self.task.await;
        } else {
            self.task.abort();
        }
    }
}

/// The state that the previous callback reported.
#[derive(Default)]
struct LastReported {
    role: Option<&'static str>,
    /// PostgreSQL has been down since that callback.
    down: bool,
}

impl LastReported {
    /// Records `state`, and returns the event and role of the callback that it triggers, if any.
    fn next(&mut self, state: State) -> Option<(&'static str, &'static str)> {
        let role = match state {
            State::Primary => "primary",
            State::Replica => "replica",
            State::StandbyLeader => "standby_leader",
            // Report the demotion at once, so that a virtual IP address is released even if PostgreSQL never
            // returns.
            State::Down if matches!(self.role, Some("primary" | "standby_leader")) => "demoted",
            State::Down => {
                self.down = true;
                return None;
            }
            State::Exiting => return self.role.map(|role| ("on_stop", role)),
        };
        let event = match self.role {
            None => "on_start",
            Some(before) if before != role => "on_role_change",
            Some(_) if self.down => "on_start",
            Some(_) => return None,
        };
        *self = LastReported { role: Some(role), down: false };
        Some((event, role))
    }
}

struct Runner {
    command_for: CommandLookup,
    scope: String,
    running: Option<(&'static str, Child)>,
}

impl Runner {
    async fn run(
        mut self,
        initial: State,
        mut states: watch::Receiver<State>,
        mut restarts: watch::Receiver<u64>,
        mut reloads: watch::Receiver<u64>,
    ) {
        let mut reported = LastReported::default();
        reported.next(initial);
        loop {
            tokio::select! {
                Ok(()) = states.changed() => {
                    let state = *states.borrow_and_update();
                    if let Some((event, role)) = reported.next(state) {
                        self.call(event, role).await;
                    }
                    if state == State::Exiting {
                        let _ = timeout(EXIT_TIMEOUT, self.wait()).await;
                        return self.kill_running().await;
                    }
                }
                Ok(()) = restarts.changed(), if self.running.is_none() => {
                    if let Some(role) = reported.role {
                        self.call("on_restart", role).await;
                    }
                }
                // `on_reload` waits for a running callback instead of killing it, because that callback may
                // be handling a role change.
                Ok(()) = reloads.changed(), if self.running.is_none() => {
                    if let Some(role) = reported.role {
                        self.call("on_reload", role).await;
                    }
                }
                () = self.wait(), if self.running.is_some() => {}
                else => pending().await,
            }
        }
    }

    async fn call(&mut self, event: &'static str, role: &str) {
        let words = (self.command_for)(event).unwrap_or_default();
        let [program, arguments @ ..] = words.as_slice() else { return };
        let mut command = Command::from(primacy_os::command(program));
        command.args(arguments).args([event, role, &self.scope]).stdin(Stdio::null()).process_group(0);
        self.kill_running().await;
        match command.spawn() {
            Ok(child) => {
                tracing::info!(role, "running the {event} callback");
                self.running = Some((event, child));
            }
            Err(error) => tracing::error!(%program, %error, "could not start the {event} callback"),
        }
    }

    /// Waits for the running callback and logs a failure.
    async fn wait(&mut self) {
        let Some((event, child)) = &mut self.running else { return };
        let ended: io::Result<ExitStatus> = child.wait().await;
        match ended {
            Ok(status) if status.success() => {}
            Ok(status) => tracing::error!("the {event} callback failed ({status}) and will not be retried"),
            Err(error) => tracing::error!(%error, "could not wait for the {event} callback"),
        }
        self.running = None;
    }

    async fn kill_running(&mut self) {
        let Some((event, mut child)) = self.running.take() else { return };
        tracing::warn!("killing the {event} callback, which is still running");
        if let Some(group) = child.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
            let _ = kill_process_group(group, Signal::KILL);
        }
        // The agent may lack the permission to kill a process that runs under `sudo`.
        if timeout(KILL_TIMEOUT, child.wait()).await.is_err() {
            tracing::error!("could not kill the {event} callback; it may overlap with the next one");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn reports_each_change_once_and_demotion_immediately() {
        let mut reported = LastReported::default();
        let steps = [
            (State::Down, None),
            (State::Replica, Some(("on_start", "replica"))),
            (State::Replica, None),
            (State::Primary, Some(("on_role_change", "primary"))),
            (State::Down, Some(("on_role_change", "demoted"))),
            (State::Down, None),
            (State::Replica, Some(("on_role_change", "replica"))),
            (State::Down, None),
            (State::Replica, Some(("on_start", "replica"))),
            (State::StandbyLeader, Some(("on_role_change", "standby_leader"))),
            (State::Down, Some(("on_role_change", "demoted"))),
            (State::Replica, Some(("on_role_change", "replica"))),
            (State::Exiting, Some(("on_stop", "replica"))),
        ];
        for (step, (state, expected)) in steps.into_iter().enumerate() {
            assert_eq!(reported.next(state), expected, "step {step}");
        }
        assert_eq!(LastReported::default().next(State::Exiting), None, "nothing ever ran");
    }

    #[tokio::test]
    async fn runs_one_callback_at_a_time_and_waits_for_the_last() {
        let file = std::env::temp_dir().join(format!("primacy-callbacks-{}", std::process::id()));
        let script =
            format!("[ \"$2\" = primary ] && sleep 60; sleep 0.2; echo \"$@\" >> {}", file.display());
        let words = ["sh", "-c", &script, "sh"].map(String::from).to_vec();
        let callbacks =
            Callbacks::start(move |_| Some(words.clone()), "batman", watch::channel(0).1, ServiceRole::Down);
        for state in [State::Primary, State::Down] {
            callbacks.enter(state);
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
        callbacks.restarted();
        tokio::time::sleep(Duration::from_millis(500)).await;
        callbacks.finish(true).await;
        let calls = fs::read_to_string(&file).unwrap();
        fs::remove_file(&file).unwrap();
        assert_eq!(
            calls,
            "on_role_change demoted batman\non_restart demoted batman\non_stop demoted batman\n"
        );
    }
}
