//! Runs the programs of a backup or a restore.

use anyhow::Context as _;
use rustix::process::{Pid, Signal, kill_process_group};
use std::ffi::OsStr;
use std::process::Stdio;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, BufReader};
use tokio::process::{Child, Command};

/// The nice value of PostgreSQL under the packaged unit.
const NICE: i32 = 10;
/// The number of final lines of standard error that are kept.
const ERROR_LINES: usize = 200;

/// A program with PostgreSQL's environment. It leads its own session, so that `primacy upgrade` does not wait
/// for it. It receives `farewell` when the calling thread ends.
pub(super) fn command(program: impl AsRef<OsStr>, farewell: Option<Signal>) -> Command {
    let is_for_libpq = |name: &str| name.starts_with("PG") && !name.starts_with("PGBACKREST_");
    let environment = primacy_instance::environment().into_iter().filter(|(name, _)| !is_for_libpq(name));
    let mut command = Command::from(primacy_os::command(program));
    command.env_clear().envs(environment).current_dir("/").stdin(Stdio::null());
    let prepare = move || {
        rustix::process::setsid()?;
        // This fails if the priority is lower already.
        let _ = rustix::process::setpriority_process(None, NICE);
        Ok(rustix::process::set_parent_process_death_signal(farewell)?)
    };
    // SAFETY: between fork and exec, the closure only makes system calls and does not allocate.
    unsafe { command.pre_exec(prepare) };
    command
}

/// Kills the process group of a program that has not been reaped.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(group) = self.0.id().and_then(|pid| Pid::from_raw(pid.cast_signed())) {
            // This fails only if the group no longer exists.
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}

/// Runs a program, and passes each line of its output to `on_line`. The inner error is the end of its
/// standard error. Dropping the future kills the program.
pub(super) async fn run(
    command: &mut Command,
    on_line: impl FnMut(&str),
) -> anyhow::Result<Result<(), String>> {
    let name = command.as_std().get_program().display().to_string();
    let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let is_missing = child.as_ref().is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound);
    let remedy = if is_missing { "; install it on this host" } else { "" };
    let mut running = Running(child.with_context(|| format!("could not run {name}{remedy}"))?);
    let mut errors = std::collections::VecDeque::new();
    let keep = |line: &str| {
        errors.push_back(line.to_owned());
        errors.drain(..errors.len().saturating_sub(ERROR_LINES));
    };
    tokio::try_join!(each_line(running.0.stdout.take(), on_line), each_line(running.0.stderr.take(), keep))?;
    let status = running.0.wait().await?;
    if status.success() {
        return Ok(Ok(()));
    }
    if errors.is_empty() {
        return Ok(Err(status.to_string()));
    }
    Ok(Err(Vec::from(errors).join("\n")))
}

async fn each_line(
    pipe: Option<impl AsyncRead + Unpin>,
    mut on_line: impl FnMut(&str),
) -> std::io::Result<()> {
    let Some(pipe) = pipe else { return Ok(()) };
    let mut lines = BufReader::new(pipe).split(b'\n');
    while let Some(line) = lines.next_segment().await? {
        on_line(&String::from_utf8_lossy(&line));
    }
    Ok(())
}
