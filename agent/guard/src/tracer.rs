//! Keeps processes stopped with `ptrace`.
//!
//! Anyone who may signal a process can undo a SIGSTOP. A traced process runs again only when its tracer detaches, and the kernel
//! kills it if the tracer dies first.

use rustix::io::Errno;
use std::collections::BTreeSet;
use std::io;
use std::mem::MaybeUninit;
use std::ptr::null_mut;

/// The processes that the calling thread traces.
#[derive(Debug, Default)]
pub(crate) struct Tracer {
    traced: BTreeSet<i32>,
}

impl Tracer {
    /// Stops a process at its next return from the kernel. Does nothing if it is already traced.
    pub(crate) fn hold(&mut self, pid: i32) -> io::Result<()> {
        if !self.traced.contains(&pid) {
            request(Request::Seize, pid)?;
            self.traced.insert(pid);
            request(Request::Interrupt, pid)?;
        }
        Ok(())
    }

    /// Detaches from all processes that have stopped. One that is still blocked in the kernel needs a later call.
    pub(crate) fn release(&mut self) {
        self.traced.retain(|pid| !detach(*pid) && is_waitable(*pid));
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.traced.is_empty()
    }
}

enum Request {
    Seize,
    Interrupt,
    /// Delivers this signal, unless it is 0.
    Detach(libc::c_int),
}

fn request(request: Request, pid: i32) -> io::Result<()> {
    let (code, data) = match request {
        Request::Seize => (libc::PTRACE_SEIZE, libc::PTRACE_O_EXITKILL),
        Request::Interrupt => (libc::PTRACE_INTERRUPT, 0),
        Request::Detach(signal) => (libc::PTRACE_DETACH, signal),
    };
    // SAFETY: these requests take an integer and access no memory.
    let result = unsafe { libc::ptrace(code, pid, null_mut::<libc::c_void>(), libc::c_long::from(data)) };
    if result == -1 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// Returns false if the process has not stopped yet, or has exited.
fn detach(pid: i32) -> bool {
    let mut stop = MaybeUninit::<libc::siginfo_t>::zeroed();
    // SAFETY: the kernel writes one `siginfo_t`, for which zeroes are valid as well.
    let stop = unsafe {
        if libc::ptrace(libc::PTRACE_GETSIGINFO, pid, null_mut::<libc::c_void>(), stop.as_mut_ptr()) == -1 {
            return false;
        }
        stop.assume_init()
    };
    // The process may have stopped for the delivery of a signal, which would otherwise be lost.
    let is_delivery = stop.si_code >> 8 != libc::PTRACE_EVENT_STOP;
    request(Request::Detach(if is_delivery { stop.si_signo } else { 0 }), pid).is_ok()
}

/// Whether the process is still a tracee or a child of this one.
fn is_waitable(pid: i32) -> bool {
    use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};
    let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    Pid::from_raw(pid).is_some_and(|pid| !matches!(waitid(WaitId::Pid(pid), options), Err(Errno::CHILD)))
}
