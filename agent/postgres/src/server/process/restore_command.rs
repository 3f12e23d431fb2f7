//! Interrupting a `restore_command`. The startup process does nothing else while one runs.

use crate::error::Error;
use crate::handle::Postgres;
use crate::names::SOURCES_CONF;
use crate::server::process::children::{Process, children_of, field};
use crate::server::process::postmaster::POLL_INTERVAL;
use crate::util::files;
use rustix::process::Signal;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long after a reload new `restore_command` processes are still interrupted. The startup process runs
/// the command for each timeline before it rereads its settings.
const DRAIN_TIME: Duration = Duration::from_secs(1);

/// Wraps a command so that it can be interrupted. PostgreSQL shuts down if the shell dies from a signal, but takes exit status 1 to
/// mean that the archive lacks the file. The line break ends a comment in the command.
pub(crate) fn interruptible(command: &str) -> String {
    format!("trap 'exit 1' USR2; ( {command}\n); exit $?")
}

/// Whether the shell has installed the trap of [`interruptible`]. It has not if an older agent wrote the
/// command.
pub(crate) fn is_interruptible(shell: Process) -> bool {
    let caught = field(shell.pid, "status", "SigCgt").and_then(|mask| u64::from_str_radix(&mask, 16).ok());
    // Check the process name too: between fork and exec, the child still has the startup process's signal
    // handlers.
    field(shell.pid, "status", "Name").is_some_and(|name| !crate::util::programs::is_named(&name, "postgres"))
        && caught.is_some_and(|mask| mask & (1 << (Signal::USR2.as_raw() - 1)) != 0)
}

/// Interrupts a `restore_command`. The shell runs its trap only after its children have exited, so they are
/// killed.
pub(crate) fn interrupt_shell(shell: Process) {
    shell.signal(Signal::USR2);
    kill_descendants(shell);
}

fn kill_descendants(parent: Process) {
    for child in children_of(parent.pid).ok().flatten().unwrap_or_default() {
        // Stop the child before killing its descendants, or a script would continue with its next step.
        child.signal(Signal::STOP);
        kill_descendants(child);
        child.signal(Signal::KILL);
    }
}

impl Postgres {
    fn restore_shell(&self) -> Option<Process> {
        children_of(self.startup()?.0).ok()??.pop()
    }

    /// The process ID of the running `restore_command`, if there is one.
    pub fn running_restore(&self) -> Option<u32> {
        self.restore_shell().map(|shell| shell.pid)
    }

    /// Interrupts `restore_command` and disables it until the next [`Postgres::follow`], so that the standby tries streaming.
    ///
    /// # Errors
    /// If the configuration cannot be written or reloaded.
    pub async fn suspend_restore(&self, deadline: Instant) -> Result<(), Error> {
        files::wait_for_writes().await;
        let path = self.setup().data_dir.join(SOURCES_CONF);
        let text = files::read(&path)?.unwrap_or_default() + "restore_command = ''\n";
        files::write(path, text.into_bytes()).await?;
        self.reload_and_wait(deadline).await?;
        let end = deadline.min(Instant::now() + DRAIN_TIME);
        while Instant::now() < end {
            if let Some(shell) = self.restore_shell().filter(|shell| is_interruptible(*shell)) {
                interrupt_shell(shell);
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}
