//! Simulates a backend whose memory the kernel frees slowly: it has ended, but the postmaster is not notified yet.

use std::{fs, io};

use anyhow::{Context, Result};
use rustix::process::{Pid, WaitId, WaitIdOptions, kill_process, waitid};

use crate::cases::harness::Node;
use crate::system::processes::children_of;

/// A backend that has exited while this thread traced it. The postmaster is notified when this value is dropped.
pub(super) struct SlowExit {
    backend: Pid,
}

impl SlowExit {
    /// Resumes a stopped backend that has been told to terminate, and waits for its exit. `pid` is its ID on the node.
    pub(super) fn resume(node: &Node, pid: &str) -> Result<SlowExit> {
        let backend = find_backend(node, pid)?;
        // SAFETY: this request accesses no memory.
        let result = unsafe { libc::ptrace(libc::PTRACE_SEIZE, backend.as_raw_pid(), 0_usize, 0_usize) };
        check(result).context("trace the backend")?;
        kill_process(backend, rustix::process::Signal::CONT)?;
        while let Some(signal) = await_signal(backend)? {
            // SAFETY: this request accesses no memory.
            let result = unsafe { libc::ptrace(libc::PTRACE_CONT, backend.as_raw_pid(), 0_usize, signal) };
            check(result).context("resume the backend")?;
        }
        Ok(SlowExit { backend })
    }
}

impl Drop for SlowExit {
    fn drop(&mut self) {
        // The kernel notifies the parent once the tracer has collected the status.
        let _ = waitid(WaitId::Pid(self.backend), WaitIdOptions::EXITED);
    }
}

/// Translates a backend's process ID on the node to its ID outside.
fn find_backend(node: &Node, pid: &str) -> Result<Pid> {
    let postmaster = node.processes()?.postmaster.context("PostgreSQL is not running")?;
    let suffix = format!("\t{pid}");
    let is_backend = |child: &i32| {
        let status = fs::read_to_string(format!("/proc/{child}/status")).unwrap_or_default();
        status.lines().any(|line| line.starts_with("NSpid:") && line.ends_with(&suffix))
    };
    let backend = children_of(postmaster).into_iter().find(is_backend);
    backend.and_then(Pid::from_raw).with_context(|| format!("there is no backend {pid}"))
}

/// Waits until the traced process stops, and returns the signal to deliver, or 0 for none. Returns `None` once it has exited.
fn await_signal(process: Pid) -> Result<Option<usize>> {
    let options = WaitIdOptions::EXITED | WaitIdOptions::STOPPED | WaitIdOptions::NOWAIT;
    let status = waitid(WaitId::Pid(process), options)?.context("the backend has no status")?;
    let Some(stop) = status.trapping_signal() else { return Ok(None) };
    if stop >> 8 == libc::PTRACE_EVENT_STOP {
        return Ok(Some(0));
    }
    Ok(Some(usize::try_from(stop)?))
}

fn check(result: libc::c_long) -> io::Result<()> {
    if result == -1 { Err(io::Error::last_os_error()) } else { Ok(()) }
}
