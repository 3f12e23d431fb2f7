//! Scheduling priority for fencing, which competes for the CPU with the processes that it has to stop.

use serde::{Deserialize, Serialize};
use std::io;

/// The shortest time slice that Linux 6.12 and later grant, in nanoseconds. It needs no privilege, and lets a thread run sooner
/// after it wakes up. Older kernels ignore it.
const SHORT_SLICE: u64 = 100_000;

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

    /// Gives the calling thread, and threads that it starts, real-time priority; failing that, a short time slice.
    pub(crate) fn raise(self) -> io::Result<()> {
        let realtime = Priority { policy: libc::SCHED_FIFO, level: self.level.max(1), ..self };
        realtime.apply().inspect_err(|_| drop(Priority { slice: SHORT_SLICE, ..self }.apply()))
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
