//! Helpers for running external programs.

use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use rustix::process::{Pid, Signal, kill_process};

/// The time between SIGTERM and SIGKILL when a [`ChildGuard`] is dropped.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// A child process that is terminated when this value is dropped.
pub struct ChildGuard(pub Child);

impl Drop for ChildGuard {
    fn drop(&mut self) {
        // The PID of a reaped child may already belong to another process.
        if matches!(self.0.try_wait(), Ok(None)) {
            // If the child is `timeout`, it forwards the signal to its program.
            let _ = kill_process(Pid::from_child(&self.0), Signal::TERM);
            let signalled_at = Instant::now();
            while matches!(self.0.try_wait(), Ok(None)) && signalled_at.elapsed() < STOP_TIMEOUT {
                std::thread::sleep(Duration::from_millis(20));
            }
            // Patroni can ignore SIGTERM while it is promoting.
            let _ = self.0.kill();
            let _ = self.0.wait();
        }
    }
}

/// Runs a command and returns its stdout and stderr. If it fails, the error contains that output.
pub fn capture(mut command: Command) -> Result<String> {
    let output = command.stdin(Stdio::null()).output();
    let output = output.with_context(|| format!("run {}", command.get_program().display()))?;
    let text =
        String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    if output.status.success() { Ok(text) } else { bail!("{}: {text}", output.status) }
}

/// Whether this program runs as root.
pub fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// Whether sudo works without asking for a password.
pub fn can_sudo() -> bool {
    let sudo = Command::new("sudo").args(["-n", "true"]).stdin(Stdio::null()).stderr(Stdio::null()).status();
    sudo.is_ok_and(|status| status.success())
}

/// Builds a command that runs as root, through sudo unless `root` says that this process already is root.
pub fn as_root(root: bool, args: &[&str]) -> Command {
    let mut command = if root { Command::new("env") } else { Command::new("sudo") };
    if !root {
        command.args(["-n", "env"]);
    }
    // After `su` without `-`, PATH lacks the sbin directories that dpkg needs.
    let path = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
    command.args([path, "DEBIAN_FRONTEND=noninteractive"]).args(args);
    command
}

/// Builds a cargo command for a nested build.
///
/// The variables that the outer cargo set for this program are removed, because they would trigger a rebuild.
pub fn cargo() -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    let prefixes = ["CARGO_PKG_", "CARGO_MANIFEST_", "CARGO_BIN_", "CARGO_CRATE_", "CARGO_PRIMARY_"];
    for (key, _) in std::env::vars_os() {
        if key.to_str().is_some_and(|key| prefixes.iter().any(|prefix| key.starts_with(prefix))) {
            command.env_remove(key);
        }
    }
    command
}
