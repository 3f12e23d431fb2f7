//! Signals all registered processes with one system call, and automatically when the guard dies.
//!
//! Each backend has its own process group, and a busy one outlives its postmaster. Signal-driven I/O reaches them all: the guard
//! opens one reader of a pipe per process, with that process as its owner (`F_SETOWN`) and SIGSTOP or SIGKILL as its signal
//! (`F_SETSIG`). The kernel signals every owner when the pipe is written to, or when its writer is closed. An owner is a reference
//! to the process, so a reused PID is not signalled.
//!
//! Linux releases the files of an exiting process from the highest descriptor down. The writers take the two highest, so the
//! readers still exist at that moment, and SIGSTOP comes before SIGKILL.

use crate::exec::adopt;
use rustix::io::fcntl_dupfd_cloexec;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::os::unix::fs::OpenOptionsExt;

/// From `asm-generic/fcntl.h`.
const F_SETSIG: libc::c_int = 10;
/// Descriptors below this number stay free for the guard's other work.
const FIRST_READER: i32 = 64;
/// The upper bound for the guard's limit of open files, which keeps its descriptor table small. Each
/// registered process takes two descriptors.
const DESCRIPTORS_MAX: u64 = 1 << 15;

/// The two signalling pipes and the processes registered with them; the [module documentation](self) explains
/// the mechanism.
pub(crate) struct Broadcast {
    // Fields are dropped in this order, so a panic signals the processes too.
    stop: Pipe,
    kill: Pipe,
    readers: BTreeMap<i32, [OwnedFd; 2]>,
}

/// The descriptors of a [`Broadcast`], for the guard's next program.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Handover {
    /// The writer and the drain of each pipe.
    stop: [RawFd; 2],
    kill: [RawFd; 2],
    readers: BTreeMap<i32, [RawFd; 2]>,
}

impl Handover {
    pub(crate) fn descriptors(&self) -> impl Iterator<Item = RawFd> {
        [&self.stop, &self.kill].into_iter().chain(self.readers.values()).flatten().copied()
    }
}

impl Broadcast {
    /// Creates the pipes. Also changes this process's soft limit of open files.
    pub(crate) fn new() -> io::Result<Broadcast> {
        // Older kernels send the signals whenever any reader is closed.
        if !crate::kernel::is_at_least(5, 7) {
            return Err(io::Error::other("Linux 5.7 or later is required"));
        }
        let maximum = getrlimit(Resource::Nofile).maximum;
        let limit = maximum.unwrap_or(u64::MAX).min(DESCRIPTORS_MAX);
        setrlimit(Resource::Nofile, Rlimit { current: Some(limit), maximum })?;
        let highest = i32::try_from(limit).map_err(io::Error::other)? - 1;
        let stop = Pipe::new(libc::SIGSTOP, highest)?;
        let kill = Pipe::new(libc::SIGKILL, highest - 1)?;
        Ok(Broadcast { stop, kill, readers: BTreeMap::new() })
    }

    pub(crate) fn hand_over(&self) -> Handover {
        let [stop, kill] =
            [&self.stop, &self.kill].map(|pipe| [pipe.writer.as_raw_fd(), pipe.drain.as_raw_fd()]);
        let readers = self.readers.iter().map(|(pid, pair)| (*pid, pair.each_ref().map(AsRawFd::as_raw_fd)));
        Handover { stop, kill, readers: readers.collect() }
    }

    /// Takes over the pipes of the previous program. A failure signals the registered processes, like any drop.
    pub(crate) fn resume(from: Handover) -> io::Result<Broadcast> {
        let pipe = |[writer, drain]: [RawFd; 2], signal| {
            io::Result::Ok(Pipe { writer: adopt(writer)?.into(), drain: adopt(drain)?.into(), signal })
        };
        let stop = pipe(from.stop, libc::SIGSTOP)?;
        let kill = pipe(from.kill, libc::SIGKILL)?;
        let mut broadcast = Broadcast { stop, kill, readers: BTreeMap::new() };
        for (pid, [stop, kill]) in from.readers {
            broadcast.readers.insert(pid, [adopt(stop)?, adopt(kill)?]);
        }
        Ok(broadcast)
    }

    /// Registers exactly the processes that `list` returns.
    pub(crate) fn update(&mut self, list: impl Fn() -> BTreeSet<i32>) -> io::Result<()> {
        let mut pids = list();
        let new: Vec<i32> = pids.iter().copied().filter(|pid| !self.readers.contains_key(pid)).collect();
        let outcome = new.iter().try_for_each(|pid| match self.register(*pid) {
            Err(error) if error.raw_os_error() == Some(libc::ESRCH) => Ok(()),
            other => other,
        });
        if !new.is_empty() {
            // List the processes again, because a PID may have been reused before it was registered.
            pids = list();
        }
        self.readers.retain(|pid, _| pids.contains(pid));
        outcome
    }

    fn register(&mut self, pid: i32) -> io::Result<()> {
        self.readers.insert(pid, [self.stop.reader_for(pid)?, self.kill.reader_for(pid)?]);
        Ok(())
    }

    /// Sends SIGSTOP to the registered processes.
    pub(crate) fn stop(&self) {
        self.stop.send();
    }

    /// Sends SIGKILL to the registered processes.
    pub(crate) fn kill(&self) {
        self.kill.send();
    }

    /// Forgets all processes without signalling them.
    pub(crate) fn clear(&mut self) {
        self.readers.clear();
    }
}

struct Pipe {
    writer: File,
    drain: File,
    signal: libc::c_int,
}

impl Pipe {
    fn new(signal: libc::c_int, descriptor: i32) -> io::Result<Pipe> {
        let (reader, writer) = io::pipe()?;
        Ok(Pipe { writer: fcntl_dupfd_cloexec(writer, descriptor)?.into(), drain: reopen(&reader)?, signal })
    }

    fn reader_for(&self, pid: i32) -> io::Result<OwnedFd> {
        let reader = fcntl_dupfd_cloexec(reopen(&self.drain)?, FIRST_READER)?;
        for (command, value) in
            [(F_SETSIG, self.signal), (libc::F_SETOWN, pid), (libc::F_SETFL, libc::O_ASYNC)]
        {
            // SAFETY: these commands take an integer and access no memory.
            if unsafe { libc::fcntl(reader.as_raw_fd(), command, value) } == -1 {
                return Err(io::Error::last_os_error());
            }
        }
        Ok(reader)
    }

    /// Signals all registered processes. A failure only costs time, because the caller also signals each
    /// process that it finds.
    fn send(&self) {
        let _ = (&self.writer).write_all(&[0]).and_then(|()| (&self.drain).read_exact(&mut [0]));
    }
}

/// Opens a new reader of the pipe. Unlike a duplicated descriptor, it has its own `F_SETOWN` owner.
fn reopen(pipe: &impl AsRawFd) -> io::Result<File> {
    OpenOptions::new()
        .read(true)
        .custom_flags(libc::O_NONBLOCK)
        .open(format!("/proc/self/fd/{}", pipe.as_raw_fd()))
}
