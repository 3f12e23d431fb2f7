//! Commands that people have called when something is another one here, the role above all: to move an address, say.
//!
//! One runs at a time: the next one ends it. Each is given what happened, the role and the cluster, as Patroni does.

use primacy_core::instance::Instance;
use primacy_core::{Node, Role, Time};
use rustix::process::{Pid, Signal, kill_process_group};
use std::collections::BTreeMap;
use std::future::pending;
use std::io;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;
use tokio::process::{Child, Command};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// How long the last one may take, when the agent ends.
const LAST: Duration = Duration::from_secs(10);

/// How long one that is killed may take to be gone.
const KILLED: Duration = Duration::from_secs(1);

/// The words of the command for each event that has one.
pub type Commands = crate::config::CallbackCommands;

/// What PostgreSQL is here, as far as others are concerned.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Down,
    Primary,
    Replica,
    /// The agent ends, and PostgreSQL has.
    Ended,
}

/// Calls them, for as long as the agent lives.
pub struct Callbacks {
    states: watch::Sender<State>,
    restarts: watch::Sender<u64>,
    task: JoinHandle<()>,
}

impl Callbacks {
    /// Begins to call them. `reloads` counts how often the configuration was read again.
    pub fn start(commands: Commands, scope: &str, reloads: watch::Receiver<u64>) -> Callbacks {
        let (states, seen) = watch::channel(State::Down);
        let restarts = watch::Sender::default();
        let caller = Caller { commands, scope: scope.to_owned(), running: None };
        let task = tokio::spawn(caller.run(seen, restarts.subscribe(), reloads));
        Callbacks { states, restarts, task }
    }

    /// Takes note of how the node is at `now`. A primary that is about to stop, or may have been replaced, is none any more; one
    /// that was away for a moment hears from the store first.
    pub fn see(&self, node: &Node, now: Time) {
        if node.is_restarting() {
            // Only that is told, once it is done.
        } else if node.is_leader(now) {
            self.enter(State::Primary);
        } else if !matches!(node.role(), Role::Primary(_)) || !node.awaits_heartbeat() {
            let follows = matches!(node.instance(), Instance::Standby { .. });
            self.enter(if follows { State::Replica } else { State::Down });
        }
    }

    /// PostgreSQL was restarted because a person wanted it.
    pub fn restarted(&self) {
        self.restarts.send_modify(|restarts| *restarts += 1);
    }

    fn enter(&self, state: State) {
        self.states.send_if_modified(|known| std::mem::replace(known, state) != state);
    }

    /// The last one is called, and waited for, if PostgreSQL `has_stopped`. Otherwise another agent goes on.
    pub async fn end(self, has_stopped: bool) {
        if has_stopped {
            self.enter(State::Ended);
            let _ = self.task.await;
        } else {
            self.task.abort();
        }
    }
}

/// What was called last.
#[derive(Default)]
struct Told {
    role: Option<&'static str>,
    /// It was down since.
    down: bool,
}

impl Told {
    /// What is to be called, if anything is, and the role that goes with it.
    fn next(&mut self, state: State) -> Option<(&'static str, &'static str)> {
        let role = match state {
            State::Primary => "primary",
            State::Replica => "replica",
            // Its address must not stay here, whether or not PostgreSQL comes back (hazard A37).
            State::Down if self.role == Some("primary") => "demoted",
            State::Down => {
                self.down = true;
                return None;
            }
            State::Ended => return self.role.map(|role| ("on_stop", role)),
        };
        let event = match self.role {
            None => "on_start",
            Some(before) if before != role => "on_role_change",
            Some(_) if self.down => "on_start",
            Some(_) => return None,
        };
        *self = Told { role: Some(role), down: false };
        Some((event, role))
    }
}

struct Caller {
    commands: Commands,
    scope: String,
    running: Option<(&'static str, Child)>,
}

impl Caller {
    async fn run(
        mut self,
        mut states: watch::Receiver<State>,
        mut restarts: watch::Receiver<u64>,
        mut reloads: watch::Receiver<u64>,
    ) {
        let mut told = Told::default();
        loop {
            tokio::select! {
                Ok(()) = states.changed() => {
                    let state = *states.borrow_and_update();
                    if let Some((event, role)) = told.next(state) {
                        self.call(event, role).await;
                    }
                    if state == State::Ended {
                        let _ = timeout(LAST, self.done()).await;
                        return self.cut_short().await;
                    }
                }
                Ok(()) = restarts.changed(), if self.running.is_none() => {
                    if let Some(role) = told.role {
                        self.call("on_restart", role).await;
                    }
                }
                // A change of the role isn't cut short for it.
                Ok(()) = reloads.changed(), if self.running.is_none() => {
                    if let Some(role) = told.role {
                        self.call("on_reload", role).await;
                    }
                }
                () = self.done(), if self.running.is_some() => {}
                else => pending().await,
            }
        }
    }

    async fn call(&mut self, event: &'static str, role: &str) {
        let Some([program, words @ ..]) = self.commands.get(event).map(Vec::as_slice) else { return };
        let mut command = Command::new(program);
        command.args(words).args([event, role, &self.scope]).stdin(Stdio::null()).process_group(0);
        self.cut_short().await;
        match command.spawn() {
            Ok(child) => {
                tracing::info!(role, "calls {event}");
                self.running = Some((event, child));
            }
            Err(error) => tracing::error!(%error, "could not call {event}"),
        }
    }

    /// Waits for the one that runs, and says if it didn't do its work.
    async fn done(&mut self) {
        let Some((event, child)) = &mut self.running else { return };
        let ended: io::Result<ExitStatus> = child.wait().await;
        match ended {
            Ok(status) if status.success() => {}
            Ok(status) => tracing::error!("{event} has failed: {status}"),
            Err(error) => tracing::error!(%error, "could not wait for {event}"),
        }
        self.running = None;
    }

    async fn cut_short(&mut self) {
        let Some((event, mut child)) = self.running.take() else { return };
        tracing::warn!("{event} still runs, and is ended");
        if let Some(group) = child.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
            let _ = kill_process_group(group, Signal::KILL);
        }
        // What `sudo` runs isn't ours to kill.
        if timeout(KILLED, child.wait()).await.is_err() {
            tracing::error!("{event} can't be ended, and goes on");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn each_change_is_told_once_and_a_primary_that_goes_is_demoted_at_once() {
        let mut told = Told::default();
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
            (State::Ended, Some(("on_stop", "replica"))),
        ];
        for (step, (state, expected)) in steps.into_iter().enumerate() {
            assert_eq!(told.next(state), expected, "step {step}");
        }
        assert_eq!(Told::default().next(State::Ended), None, "nothing ever ran");
    }

    #[tokio::test]
    async fn one_runs_at_a_time_and_the_last_is_waited_for() {
        let file = std::env::temp_dir().join(format!("primacy-callbacks-{}", std::process::id()));
        let script =
            format!("[ \"$2\" = primary ] && sleep 60; sleep 0.2; echo \"$@\" >> {}", file.display());
        let words = ["sh", "-c", &script, "sh"].map(String::from).to_vec();
        let events = ["on_start", "on_stop", "on_restart", "on_role_change"];
        let commands = events.map(|event| (event.to_owned(), words.clone())).into();
        let callbacks = Callbacks::start(commands, "batman", watch::channel(0).1);
        for state in [State::Primary, State::Down] {
            callbacks.enter(state);
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
        callbacks.restarted();
        tokio::time::sleep(Duration::from_millis(500)).await;
        callbacks.end(true).await;
        let told = fs::read_to_string(&file).unwrap();
        fs::remove_file(&file).unwrap();
        assert_eq!(
            told,
            "on_role_change demoted batman\non_restart demoted batman\non_stop demoted batman\n"
        );
    }
}
