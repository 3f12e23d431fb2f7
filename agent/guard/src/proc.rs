//! Reads `/proc` in a way that keeps working when no file descriptors are free.
//!
//! A host that is short of descriptors or memory is likely to miss its lease renewal and need fencing. The
//! directory is therefore opened at startup, links are read without opening anything, and a few descriptors
//! are held in reserve. Only `ENOENT` and `ESRCH` mean that a process has exited; any other error means that
//! its state is unknown.

use rustix::fs::{Mode, OFlags, RawDir, SeekFrom, open, openat, readlinkat, seek};
use rustix::io::{Errno, pread};
use std::ffi::OsStr;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The number of reserved descriptors. Inspecting a process needs two at once, and killing it needs one more.
const RESERVE: usize = 4;

/// A bit of the flags in `/proc/PID/stat`.
const PF_EXITING: u32 = 4;

/// The bit of `SIGKILL` among the pending signals there.
const SIGKILL_PENDING: u64 = 1 << (libc::SIGKILL - 1);

/// An open handle to `/proc`, with descriptors held in reserve for fencing.
#[derive(Debug)]
pub struct Proc {
    dir: OwnedFd,
    /// Serializes listings, because each one moves the offset of `dir`.
    listing: Mutex<()>,
    reserve: Mutex<Vec<OwnedFd>>,
    /// This process's `children` file; `None` if the kernel does not provide it.
    children: Option<OwnedFd>,
}

/// The fields of `/proc/PID/stat` that fencing needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stat {
    pub parent: i32,
    /// The start time in clock ticks since boot. Together with the PID, it identifies a process uniquely.
    pub started: u64,
    pub zombie: bool,
    /// The process has left its last system call, and the kernel is freeing its memory.
    pub exiting: bool,
    /// The state letter of `proc_pid_stat(5)`.
    pub state: char,
    pub named_postgres: bool,
    /// The process ends when it leaves the kernel.
    pub killed: bool,
}

impl Stat {
    /// Whether this is a killed program other than PostgreSQL that waits uninterruptibly, as an `archive_command` does for a lost file
    /// server. It runs no more code and has none of the server's shared memory, so nothing has to wait for its exit.
    pub(crate) fn is_stuck_command(&self) -> bool {
        self.killed && self.state == 'D' && !self.named_postgres
    }
}

impl Proc {
    /// Opens `/proc` and reserves descriptors.
    ///
    /// # Errors
    /// Fails if `/proc` cannot be opened.
    pub fn open() -> io::Result<Proc> {
        Proc::at(Path::new("/proc"))
    }

    pub(crate) fn at(path: &Path) -> io::Result<Proc> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let dir = open(path, flags, Mode::empty())?;
        let own = std::process::id();
        let children = file(&dir, &format!("{own}/task/{own}/children")).ok();
        let proc = Proc { dir, listing: Mutex::default(), reserve: Mutex::default(), children };
        proc.refill_reserve();
        Ok(proc)
    }

    /// Closes the reserved descriptors, so that a scan can open files.
    pub(crate) fn release_reserve(&self) {
        locked(&self.reserve).clear();
    }

    /// Refills the reserve. The descriptors are opened separately, not duplicated, because the system-wide
    /// file table can also be full.
    pub(crate) fn refill_reserve(&self) {
        let mut reserve = locked(&self.reserve);
        while reserve.len() < RESERVE {
            let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
            let Ok(one) = openat(&self.dir, ".", flags, Mode::empty()) else { return };
            reserve.push(one);
        }
    }

    /// The PIDs of all processes.
    ///
    /// # Errors
    /// Fails if `/proc` cannot be listed completely.
    pub fn pids(&self) -> io::Result<Vec<i32>> {
        let _alone = locked(&self.listing);
        seek(&self.dir, SeekFrom::Start(0))?;
        pids(&self.dir)
    }

    /// Reads a process's status. Returns `None` if the process has exited.
    pub(crate) fn stat(&self, pid: i32) -> io::Result<Option<Stat>> {
        let stat = unless_gone(file(&self.dir, &format!("{pid}/stat")).and_then(|file| read(&file)))?;
        let Some(stat) = stat else { return Ok(None) };
        let stat = parse_stat(&String::from_utf8_lossy(&stat));
        stat.map(Some).ok_or_else(|| io::Error::other(format!("could not parse /proc/{pid}/stat")))
    }

    /// The target of a process's `cwd` or `exe` link. Returns `None` if the process has exited or the path is
    /// too long.
    ///
    /// # Errors
    /// Fails if the link cannot be read for another reason.
    pub fn link(&self, pid: i32, name: &str) -> io::Result<Option<PathBuf>> {
        let read = readlinkat(&self.dir, format!("{pid}/{name}"), Vec::new());
        let path = |target: std::ffi::CString| PathBuf::from(OsStr::from_bytes(target.as_bytes()));
        match read {
            Err(Errno::NAMETOOLONG) => Ok(None),
            other => Ok(unless_gone(other)?.map(path)),
        }
    }

    /// The children of all threads of a process.
    pub(crate) fn children(&self, pid: i32) -> io::Result<Vec<i32>> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let tasks = unless_gone(openat(&self.dir, format!("{pid}/task"), flags, Mode::empty()))?;
        let Some(tasks) = tasks else { return Ok(Vec::new()) };
        let mut children = Vec::new();
        for thread in pids(&tasks)? {
            let list = file(&tasks, &format!("{thread}/children")).and_then(|file| read(&file));
            children.extend(unless_gone(list)?.as_deref().map(parse_list).unwrap_or_default());
        }
        Ok(children)
    }

    /// The children of this process's main thread, read without opening a file. Exited children are listed
    /// until they are reaped.
    pub(crate) fn own_children(&self) -> io::Result<Vec<i32>> {
        let list = self.children.as_ref().map(read).transpose()?;
        Ok(list.as_deref().map(parse_list).unwrap_or_default())
    }
}

/// Whether the error means that the process belongs to another user and cannot be inspected.
pub fn is_hidden(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::PermissionDenied
}

/// Reads an already open file from its beginning to its end.
pub(crate) fn read(file: &OwnedFd) -> rustix::io::Result<Vec<u8>> {
    let mut all = Vec::new();
    let mut chunk = [0; 8_192];
    loop {
        match pread(file, &mut chunk, all.len() as u64) {
            Ok(0) => return Ok(all),
            Ok(n) => all.extend_from_slice(&chunk[..n]),
            Err(Errno::INTR) => {}
            Err(e) => return Err(e),
        }
    }
}

/// Whether this is the name of PostgreSQL's server. Some distributions add a prefix or a version, as in `edb-postgres`.
pub(crate) fn is_postgres_name(name: &str) -> bool {
    name.trim_end_matches(|c: char| c.is_ascii_digit() || ".-_".contains(c)).ends_with("postgres")
}

/// Parses a whitespace-separated list of PIDs.
pub(crate) fn parse_list(list: &[u8]) -> Vec<i32> {
    String::from_utf8_lossy(list).split_whitespace().filter_map(|pid| pid.parse().ok()).collect()
}

fn file(dir: &OwnedFd, path: &str) -> rustix::io::Result<OwnedFd> {
    openat(dir, path, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())
}

/// The numeric entries of a directory.
fn pids(dir: impl AsFd) -> io::Result<Vec<i32>> {
    let mut buffer = [MaybeUninit::uninit(); 8_192];
    let mut entries = RawDir::new(dir, &mut buffer);
    let mut pids = Vec::new();
    while let Some(entry) = entries.next() {
        pids.extend(entry?.file_name().to_str().ok().and_then(|name| name.parse::<i32>().ok()));
    }
    Ok(pids)
}

fn unless_gone<T>(outcome: rustix::io::Result<T>) -> io::Result<Option<T>> {
    match outcome {
        Ok(known) => Ok(Some(known)),
        Err(Errno::NOENT | Errno::SRCH) => Ok(None),
        Err(e) => Err(e.into()),
    }
}

/// Locks the mutex, ignoring poisoning: the protected data stays valid after a panic.
fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Parses `/proc/PID/stat`. The process name may contain spaces and parentheses, so the fields start after
/// the last `) `.
fn parse_stat(stat: &str) -> Option<Stat> {
    let (name, rest) = stat.rsplit_once(") ")?;
    let fields: Vec<&str> = rest.split(' ').take(29).collect();
    let zombie = matches!(*fields.first()?, "Z" | "X");
    Some(Stat {
        parent: fields.get(1)?.parse().ok()?,
        started: fields.get(19)?.parse().ok()?,
        zombie,
        exiting: fields.get(6)?.parse::<u32>().ok()? & PF_EXITING != 0,
        state: rest.chars().next()?,
        named_postgres: is_postgres_name(name),
        killed: fields
            .get(28)
            .and_then(|mask| mask.parse::<u64>().ok())
            .is_some_and(|mask| mask & SIGKILL_PENDING != 0),
    })
}

#[cfg(test)]
mod tests {
    use super::{Proc, is_hidden, parse_stat};
    use std::process::Command;

    #[test]
    fn parses_name_with_parentheses() {
        let stat = "42 (a) b (c) S 7 42 42 0 -1 4194304 1 2 3 4 5 6 7 8 20 0 1 0 98765 1 2";
        let stat = parse_stat(stat).unwrap();
        assert_eq!((stat.parent, stat.started, stat.zombie), (7, 98_765, false));
        assert!(parse_stat("42 (a) Z 7 42 42 0 -1 4194304 1 2 3 4 5 6 7 8 20 0 1 0 1 1 2").unwrap().zombie);
        assert_eq!(parse_stat("rubbish"), None);
    }

    #[test]
    fn only_a_killed_command_in_the_kernel_is_stuck() {
        let is_stuck = |name: &str, state: char, pending: u32| {
            let text = format!(
                "42 ({name}) {state} 7 42 42 0 -1 0 1 2 3 4 5 6 7 8 20 0 1 0 9 1 2 3 4 5 6 7 8 {pending} 0"
            );
            parse_stat(&text).unwrap().is_stuck_command()
        };
        assert!(is_stuck("pgbackrest", 'D', 256));
        assert!(!is_stuck("pgbackrest", 'D', 4));
        assert!(!is_stuck("pgbackrest", 'R', 256));
        assert!(!is_stuck("postgres", 'D', 256));
    }

    #[test]
    fn repeated_listings_are_complete() {
        let proc = Proc::open().unwrap();
        let own = std::process::id().cast_signed();
        for _ in 0..2 {
            assert!(proc.pids().unwrap().contains(&own));
        }
        assert_eq!(proc.link(own, "exe").unwrap(), std::env::current_exe().ok());
        assert!(proc.stat(own).unwrap().is_some_and(|stat| !stat.zombie));
    }

    #[test]
    fn exited_process_is_not_found() {
        let mut child = Command::new("true").spawn().unwrap();
        let pid = child.id().cast_signed();
        child.wait().unwrap();
        let proc = Proc::open().unwrap();
        assert_eq!(proc.stat(pid).unwrap(), None);
        assert_eq!(proc.link(pid, "cwd").unwrap(), None);
        assert_eq!(proc.children(pid).unwrap(), Vec::<i32>::new());
    }

    #[test]
    fn only_permission_errors_mean_hidden() {
        let errors = [libc::EPERM, libc::EACCES, libc::ENOMEM, libc::EMFILE, libc::ENFILE];
        let hidden = errors.map(|code| is_hidden(&std::io::Error::from_raw_os_error(code)));
        assert_eq!(hidden, [true, true, false, false, false]);
    }
}
