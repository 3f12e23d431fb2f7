//! The CPUs on which another process may run.

use rustix::process::Pid;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

/// Keeps a process off the last CPU of the calling thread, unless it has no other one or has exited. Unlike a priority, that also
/// works if the kernel divides the time among sessions (autogroups), of which each backend has its own.
pub fn leave_one_cpu(pid: i32) {
    let Some(pid) = Pid::from_raw(pid) else { return };
    let Ok(own) = sched_getaffinity(None) else { return };
    let Some(last) = (0..CpuSet::MAX_CPU).rfind(|cpu| own.is_set(*cpu)) else { return };
    let Ok(mut cpus) = sched_getaffinity(Some(pid)) else { return };
    cpus.unset(last);
    // The kernel rejects an empty set.
    sched_setaffinity(Some(pid), &cpus).unwrap_or_default();
}
