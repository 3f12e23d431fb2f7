//! Signal handling: `SIGTERM` and `SIGINT` shut the agent down, and `SIGHUP` reloads the configuration.

use crate::control::await_standby;
use crate::host::systemd;
use crate::status::StatusHandle;
use crate::store::directory::Directory;
use anyhow::Context as _;
use primacy_core::Command;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The installed handlers. A signal that arrives before its stream is read stays pending.
pub(super) struct Signals {
    pub(super) shutdown: [Signal; 2],
    pub(super) hangup: Signal,
}

impl Signals {
    /// Installs the handlers. Call this first: until then, each of these signals kills the process.
    pub(super) fn install() -> anyhow::Result<Signals> {
        let install =
            |kind, name| signal(kind).with_context(|| format!("could not install the {name} handler"));
        let signals = Signals {
            shutdown: [
                install(SignalKind::terminate(), "SIGTERM")?,
                install(SignalKind::interrupt(), "SIGINT")?,
            ],
            hangup: install(SignalKind::hangup(), "SIGHUP")?,
        };
        // A live upgrade keeps these signals pending until the new program can handle them.
        primacy_guard::exec::release_signals();
        Ok(signals)
    }
}

/// Asks the node for a clean shutdown. Repeated signals do not make it faster.
pub(super) async fn shut_down_on(
    [mut terminate, mut interrupt]: [Signal; 2],
    status: StatusHandle,
    directory: Directory,
) {
    loop {
        let name = tokio::select! {
            _ = terminate.recv() => "SIGTERM",
            _ = interrupt.recv() => "SIGINT",
        };
        tracing::info!("received {name}; shutting down");
        systemd::notify_stopping();
        await_standby(&status, &directory).await;
        status.send(Command::Shutdown);
    }
}
