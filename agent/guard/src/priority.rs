//! Scheduling priorities. Fencing, lease renewal and etcd compete for the CPU with any number of PostgreSQL sessions.
//!
//! Nice values order the processes within one CPU cgroup, so under a unit or in a container they do not affect other services. A cgroup
//! with a CPU weight for PostgreSQL is no alternative: once a controller is enabled below a unit, cgroup v2 admits no process to the
//! unit itself, and systemd could not restart the agent beside a running server.

use serde::{Deserialize, Serialize};
use std::io;

/// The shortest time slice that Linux 6.12 and later grant, in nanoseconds. It needs no privilege, and lets a thread run sooner
/// after it wakes up. Older kernels ignore it.
const SHORT_SLICE: u64 = 100_000;

/// What PostgreSQL adds to the agent's nice value. Nine of its sessions then weigh as much as one ordinary thread.
const POSTGRES_NICE_INCREMENT: i32 = 10;

/// The nice value of lease renewal and etcd, if `RLIMIT_NICE` permits it. One such thread weighs as much as 87 sessions.
pub const URGENT_NICE: i32 = -10;

/// Lets the calling thread run soon however many sessions are busy, as far as its privileges permit. Threads and processes that it
/// starts do not inherit that.
pub fn favour_thread() {
    Priority { flags: libc::SCHED_FLAG_RESET_ON_FORK as u64, ..Priority::current() }.favour();
}

/// Lets a process run only while its CPU has nothing else to do. Does nothing if it has exited.
pub fn run_when_idle(pid: i32) {
    let idle = Priority { policy: libc::SCHED_IDLE, nice: 19, ..Priority::default() };
    // SAFETY: the kernel only reads the structure.
    unsafe { libc::syscall(libc::SYS_sched_setattr, pid, &raw const idle, 0) };
}

/// The scheduling attributes of a thread: the kernel's `struct sched_attr`.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[repr(C)]
pub(crate) struct Priority {
    size: u32,
    policy: i32,
    flags: u64,
    nice: i32,
    level: u32,
    slice: u64,
    deadline: u64,
    period: u64,
}

impl Priority {
    /// The calling thread's attributes, with the default time slice.
    pub(crate) fn current() -> Priority {
        let mut current = Priority::default();
        // SAFETY: the kernel writes at most the given size. After a failure the zeros mean the default priority.
        unsafe { libc::syscall(libc::SYS_sched_getattr, 0, &raw mut current, size_of::<Priority>(), 0) };
        Priority { slice: 0, ..current }
    }

    /// Gives the calling thread, and threads that it starts, real-time priority; failing that, a low nice value and a short time slice.
    pub(crate) fn raise(self) -> io::Result<()> {
        let realtime = Priority { policy: libc::SCHED_FIFO, level: self.level.max(1), ..self };
        realtime.apply().inspect_err(|_| self.favour())
    }

    pub(crate) fn is_realtime(self) -> bool {
        self.policy == libc::SCHED_FIFO
    }

    fn favour(self) {
        let prompt = Priority { slice: SHORT_SLICE, ..self };
        // A thread that may do neither keeps its priority.
        drop(Priority { nice: self.nice.min(URGENT_NICE), ..prompt }.apply().or_else(|_| prompt.apply()));
    }

    /// The attributes with which PostgreSQL starts.
    pub(crate) fn for_postgres(self) -> Priority {
        Priority { nice: (self.nice + POSTGRES_NICE_INCREMENT).min(19), ..self }
    }

    /// Sets the attributes of the calling thread. May be called between fork and exec.
    pub(crate) fn apply(self) -> io::Result<()> {
        // SAFETY: the kernel only reads the structure.
        match unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const self, 0) } {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::thread;

    #[test]
    fn only_the_favoured_thread_has_a_low_nice_value() {
        let favoured = thread::spawn(|| {
            let before = Priority::current().nice;
            let is_permitted =
                thread::spawn(|| Priority { nice: URGENT_NICE, ..Priority::current() }.apply())
                    .join()
                    .unwrap()
                    .is_ok();
            favour_thread();
            assert_eq!(Priority::current().nice, if is_permitted { before.min(URGENT_NICE) } else { before });
            assert_eq!(thread::spawn(|| Priority::current().nice).join().unwrap(), before.max(0));
        });
        favoured.join().unwrap();
    }
}
