//! What `/proc` says about processes and about the kernel. The guard has its own reader, which works without free descriptors.
//!
//! A process that has exited gives [`io::ErrorKind::NotFound`], `None` or an empty list. Its ID may have been reused, so open a pidfd
//! before checking a process that is to get a signal.

pub use procfs::ProcessCGroup as Cgroup;
pub use procfs::process::{FDInfo as OpenFile, FDTarget as FileTarget, Io, Stat, Status};

use procfs::process::Process;
use procfs::{ProcError, ProcResult};
use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

pub(crate) fn into_io_error(error: ProcError) -> io::Error {
    match error {
        ProcError::NotFound(_) => io::ErrorKind::NotFound.into(),
        ProcError::PermissionDenied(_) => io::ErrorKind::PermissionDenied.into(),
        ProcError::Io(error, _) => error,
        other => io::Error::other(other),
    }
}

pub(crate) fn inspect<T>(pid: u32, read: impl FnOnce(&Process) -> ProcResult<T>) -> io::Result<T> {
    Process::new(pid.cast_signed()).and_then(|process| read(&process)).map_err(into_io_error)
}

/// The IDs of all visible processes.
///
/// # Errors
/// If the list may be incomplete, as it is without free descriptors.
pub fn pids() -> io::Result<Vec<u32>> {
    let mut pids = Vec::new();
    for process in procfs::process::all_processes().map_err(into_io_error)? {
        match process {
            Ok(process) => pids.push(process.pid.unsigned_abs()),
            Err(ProcError::NotFound(_) | ProcError::PermissionDenied(_)) => {}
            Err(error) => return Err(into_io_error(error)),
        }
    }
    Ok(pids)
}

/// The fields of `proc_pid_stat(5)`.
///
/// # Errors
/// If they cannot be read.
pub fn stat(pid: u32) -> io::Result<Stat> {
    inspect(pid, Process::stat)
}

/// The scheduler state: `R` running, `S` sleeping, `D` waiting for I/O, `T` stopped, `Z` exited.
pub fn state(pid: u32) -> Option<char> {
    stat(pid).ok().map(|stat| stat.state)
}

/// The fields of `proc_pid_status(5)`. Sizes are in kB.
pub fn status(pid: u32) -> Option<Status> {
    inspect(pid, Process::status).ok()
}

/// The I/O counters.
pub fn io(pid: u32) -> Option<Io> {
    inspect(pid, Process::io).ok()
}

/// The user that owns the process.
pub fn owner(pid: u32) -> Option<u32> {
    inspect(pid, Process::uid).ok()
}

/// The working directory.
pub fn working_dir(pid: u32) -> Option<PathBuf> {
    inspect(pid, Process::cwd).ok()
}

/// The file name of the executable.
pub fn program_name(pid: u32) -> Option<String> {
    let path = inspect(pid, Process::exe).ok()?;
    Some(path.file_name()?.to_string_lossy().into_owned())
}

/// The value of a variable in the environment with which the process has started.
pub fn variable(pid: u32, name: &str) -> Option<OsString> {
    inspect(pid, Process::environ).ok()?.remove(OsStr::new(name))
}

/// The arguments, beginning with the program. They can be in any encoding, which `procfs` would reject.
pub fn arguments(pid: u32) -> Vec<OsString> {
    let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let Some(end) = line.iter().rposition(|byte| *byte != 0) else { return Vec::new() };
    line[..=end].split(|byte| *byte == 0).map(|argument| OsStr::from_bytes(argument).to_owned()).collect()
}

/// The arguments as one line, or the title that the process has given itself.
pub fn title(pid: u32) -> String {
    arguments(pid).join(OsStr::new(" ")).to_string_lossy().trim_end().to_owned()
}

/// The children of the main thread.
///
/// # Errors
/// If they cannot be listed.
pub fn children(pid: u32) -> io::Result<Vec<u32>> {
    inspect(pid, |process| process.task_main_thread()?.children())
}

/// The children of all threads of this process.
pub fn own_children() -> Vec<u32> {
    let threads = inspect(std::process::id(), Process::tasks).into_iter().flatten().flatten();
    threads.filter_map(|thread| thread.children().ok()).flatten().collect()
}

/// The open descriptors.
///
/// # Errors
/// [`io::ErrorKind::PermissionDenied`] if another user, a capability or a group of the process hides them.
pub fn open_files(pid: u32) -> io::Result<Vec<OpenFile>> {
    inspect(pid, |process| {
        let files: Vec<OpenFile> = process.fd()?.flatten().collect();
        // The iterator skips the links that cannot be read.
        if files.is_empty() && process.fd_count()? > 0 {
            Err(ProcError::PermissionDenied(None))
        } else {
            Ok(files)
        }
    })
}

/// The process's group in each hierarchy of cgroups. That of version 2 has no controllers.
pub fn cgroups(pid: u32) -> Vec<Cgroup> {
    inspect(pid, Process::cgroups).map(|groups| groups.0).unwrap_or_default()
}

/// Follows the scheduler state of one process, with one system call for each reading.
#[derive(Debug)]
pub struct StateWatch(File);

impl StateWatch {
    /// Opens the process's `stat` file.
    pub fn open(pid: u32) -> Option<StateWatch> {
        inspect(pid, |process| process.open_relative("stat")).ok().map(StateWatch)
    }

    /// The [`state`]; `None` once the process has exited.
    pub fn state(&self) -> Option<char> {
        let mut line = [0; 2048];
        let length = self.0.read_at(&mut line, 0).ok()?;
        let stat: Stat = procfs::FromRead::from_read(&line[..length]).ok()?;
        if matches!(stat.state, 'Z' | 'X') { None } else { Some(stat.state) }
    }
}

/// The ID that the kernel has drawn at its start.
///
/// # Errors
/// If it cannot be read.
pub fn boot_id() -> io::Result<String> {
    let id = procfs::sys::kernel::random::boot_id().map_err(into_io_error)?;
    Ok(id.trim().to_owned())
}

/// The name of this host.
pub fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// A numeric parameter of the kernel, such as `vm.nr_hugepages`.
pub fn sysctl(name: &str) -> Option<u64> {
    fs::read_to_string(format!("/proc/sys/{}", name.replace('.', "/"))).ok()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::{Command, Stdio};

    #[test]
    fn a_process_with_an_argument_in_latin_1_is_read_until_it_exits() {
        let argument = OsStr::from_bytes(b"caf\xe9");
        let mut shell = Command::new("sh");
        shell.args(["-c", "echo; read line"]).arg(argument).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = shell.spawn().expect("a shell");
        io::Read::read_exact(child.stdout.as_mut().expect("a pipe"), &mut [0]).expect("it has started");
        let pid = child.id();
        assert_eq!(arguments(pid).last().map(OsString::as_os_str), Some(argument));
        assert_eq!(title(pid), "sh -c echo; read line caf\u{fffd}");
        assert!(own_children().contains(&pid) && pids().expect("a list").contains(&pid));
        let watch = StateWatch::open(pid).expect("it runs");
        assert!(watch.state().is_some() && status(pid).is_some());
        child.wait().expect("it ends");
        assert_eq!(watch.state(), None);
        assert_eq!(children(pid).expect_err("it has exited").kind(), io::ErrorKind::NotFound);
    }
}
