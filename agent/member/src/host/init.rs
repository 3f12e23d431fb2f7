//! The duties of PID 1, for an agent that is the first process of a container.
//!
//! PID 1 inherits every orphan, such as the PostgreSQL processes of a killed guard, and a zombie keeps its PID in use.
//! The agent cannot reap them itself, because waiting for any child would take the exit statuses that its own tasks
//! wait for. So PID 1 runs the agent as a child, and only reaps, forwards signals, and restarts an agent that has crashed.

use anyhow::Context as _;
use futures_util::future::select_all;
use primacy_os::proc;
use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, getpid, kill_process, kill_process_group, wait};
use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use tokio::signal::unix::{self, SignalKind};

const FORWARDED: [Signal; 6] =
    [Signal::TERM, Signal::INT, Signal::HUP, Signal::QUIT, Signal::USR1, Signal::USR2];

/// How long the processes that outlive the agent may take to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// An agent that crashes this soon after a restart ends the container.
const RESTART_INTERVAL: Duration = Duration::from_secs(10);

/// The exit status of a Rust program that has panicked.
const PANIC_STATUS: i32 = 101;

/// Whether this process is the first of its PID namespace.
pub fn is_pid_1() -> bool {
    getpid().is_init()
}

/// Runs this executable again as a child with the same `arguments`, and returns the child's exit code.
///
/// # Panics
/// If this process is not PID 1.
pub async fn supervise(arguments: &[OsString]) -> ExitCode {
    assert!(is_pid_1(), "only PID 1 may signal all processes");
    run(arguments).await.unwrap_or_else(|error| {
        eprintln!("primacy: {error:#}");
        ExitCode::FAILURE
    })
}

async fn run(arguments: &[OsString]) -> anyhow::Result<ExitCode> {
    let listen = |signal: Signal| unix::signal(SignalKind::from_raw(signal.as_raw()));
    let mut exits = listen(Signal::CHILD).context("could not install the SIGCHLD handler")?;
    let signals: Result<Vec<_>, _> = FORWARDED.into_iter().map(listen).collect();
    let mut signals = signals.context("could not install the signal handlers")?;
    let mut program =
        primacy_os::this_program().context("could not find this executable; is /proc mounted?")?;
    program.arg0(&arguments[0]).args(&arguments[1..]);
    let mut restarted_at = None;
    let mut is_stopping = false;
    let status = loop {
        let agent = Pid::from_child(&program.spawn().context("could not start the agent")?);
        let status = loop {
            tokio::select! {
                (_, index, _) = select_all(signals.iter_mut().map(|signal| Box::pin(signal.recv()))) => {
                    is_stopping |= [Signal::TERM, Signal::INT, Signal::QUIT].contains(&FORWARDED[index]);
                    // The agent has not been reaped yet, so its PID is still valid.
                    let _ = kill_process(agent, FORWARDED[index]);
                }
                _ = exits.recv() => if let Some(status) = reap(agent) {
                    break status;
                },
            }
        };
        let has_crashed = status.signaled() || status.exit_status() == Some(PANIC_STATUS);
        let is_repeated = restarted_at.is_some_and(|at: Instant| at.elapsed() < RESTART_INTERVAL);
        if !has_crashed || is_stopping || is_repeated || !has_guard() {
            break status;
        }
        eprintln!("primacy: the agent has crashed; starting it again while PostgreSQL keeps running");
        restarted_at = Some(Instant::now());
    };
    // When PID 1 exits, the kernel kills all other processes. Without a guard, that is the fastest way to fence PostgreSQL.
    if status.exit_status() == Some(0) {
        let _ = tokio::time::timeout(STOP_TIMEOUT, stop_remaining(exits)).await;
    }
    // Shells and container runtimes report death by a signal as 128 plus its number.
    let code = status.exit_status().or(status.terminating_signal().map(|signal| 128 + signal));
    Ok(code.and_then(|code| u8::try_from(code).ok()).map_or(ExitCode::FAILURE, ExitCode::from))
}

/// Whether a guard runs in this PID namespace. It fences PostgreSQL unless the next agent resumes the lease in time.
fn has_guard() -> bool {
    let is_guard = |pid: u32| proc::arguments(pid).get(1).is_some_and(|command| command == "guard");
    proc::pids().unwrap_or_default().into_iter().any(is_guard)
}

/// Reaps every child that has exited, and returns the status of `agent` if it is among them.
fn reap(agent: Pid) -> Option<WaitStatus> {
    let exited = std::iter::from_fn(|| wait(WaitOptions::NOHANG).ok().flatten());
    exited.fold(None, |found, (pid, status)| if pid == agent { Some(status) } else { found })
}

/// Stops what a clean shutdown leaves running: the guard, managed etcd, and PostgreSQL in maintenance mode.
async fn stop_remaining(mut exits: unix::Signal) {
    // This is kill(-1), which signals every other process of the PID namespace.
    let _ = kill_process_group(Pid::INIT, Signal::TERM);
    // The wait fails once no child is left.
    while let Ok(exited) = wait(WaitOptions::NOHANG) {
        if exited.is_none() {
            exits.recv().await;
        }
    }
}
