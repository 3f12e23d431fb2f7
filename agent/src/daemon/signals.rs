//! Signal handling: `SIGTERM` and `SIGINT` shut the agent down, and `SIGHUP` reloads the configuration.

use anyhow::Context as _;
use primacy_core::store::Target;
use primacy_core::{Command, Input};
use primacy_features::handles::Handles;
use primacy_features::switchover::losses::LossCheck;
use primacy_os::systemd;
use primacy_store::peer::contact::Port;
use primacy_store::records::directory::{Directory, Member};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The installed handlers. A signal that arrives before its stream is read stays pending.
pub(super) struct Signals {
    pub(super) shutdown: ShutdownSignals,
    pub(super) hangup: Signal,
}

pub(super) struct ShutdownSignals {
    pub(super) terminate: Signal,
    pub(super) interrupt: Signal,
}

impl Signals {
    /// Installs the handlers. Call this first: until then, each of these signals kills the process.
    pub(super) fn install() -> anyhow::Result<Signals> {
        let install =
            |kind, name| signal(kind).with_context(|| format!("could not install the {name} handler"));
        let signals = Signals {
            shutdown: ShutdownSignals {
                terminate: install(SignalKind::terminate(), "SIGTERM")?,
                interrupt: install(SignalKind::interrupt(), "SIGINT")?,
            },
            hangup: install(SignalKind::hangup(), "SIGHUP")?,
        };
        // A live upgrade keeps these signals pending until the new program can handle them.
        primacy_guard::exec::release_signals();
        Ok(signals)
    }
}

/// Asks the node for a clean shutdown. Repeated signals do not make it faster.
pub(super) async fn shut_down_on(mut signals: ShutdownSignals, agent: Handles) {
    let Handles { settings, status, directory, .. } = agent;
    let mut running = BTreeMap::new();
    loop {
        let name = tokio::select! {
            _ = signals.terminate.recv() => "SIGTERM",
            _ = signals.interrupt.recv() => "SIGINT",
            name = first_exit(&running, &directory) => {
                running.remove(&name);
                status.tell(running_members(&running));
                continue;
            }
        };
        tracing::info!("received {name}; shutting down");
        systemd::notify_stopping();
        let check = LossCheck {
            settings: &settings.get(),
            status: &status,
            directory: &directory,
            to: &Target::Best,
        };
        check.before_handover().await;
        running = directory.get().members.clone();
        running.retain(|_, member| ["running", "starting", "restarting"].contains(&member.state.as_str()));
        status.tell(running_members(&running));
        status.send(Command::Shutdown);
    }
}

fn running_members(members: &BTreeMap<String, Member>) -> Input {
    Input::RunningMembers(members.keys().map(|name| name.as_str().into()).collect())
}

/// Waits until the agent of one of `members` has exited. The key of a member that is merely cut off expires
/// too, but its host refuses no connection, and it has not reported a stop. A pod's address refuses none
/// either, because it ends with the pod.
async fn first_exit(members: &BTreeMap<String, Member>, directory: &Directory) -> String {
    while !members.is_empty() {
        tokio::time::sleep(Duration::from_millis(100)).await;
        for (name, member) in members {
            let has_stopped =
                || directory.get().last_seen.get(name).is_some_and(|last| last.state == "stopped");
            if let Some(agent) = member.api_endpoint().filter(|_| !directory.get().members.contains_key(name))
                && (has_stopped() || Port::probe(&agent.address).await == Port::Closed)
            {
                return name.clone();
            }
        }
    }
    std::future::pending().await
}
