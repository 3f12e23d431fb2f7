//! Kills orphaned processes of a crashed agent: programs that still write to an unfinished clone, or that
//! still rewind the data directory.
//!
//! Such a process runs as this user, is one of PostgreSQL's programs, and has the directory on its command
//! line or as its working directory. Process IDs are reused, so each process is checked again after a pidfd
//! for it has been opened.

use crate::error::Error;
use crate::util::programs::is_named;
use rustix::process::{Pid, PidfdFlags, Signal, geteuid, pidfd_open, pidfd_send_signal};
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The programs that create a data directory.
const CREATORS: [&str; 3] = ["initdb", "pg_basebackup", "postgres"];

/// Marks the processes of a restore command, which can be any programs. Its value is the data directory.
pub(crate) const RESTORE_VARIABLE: &str = "RESTORING_DATA_DIR";

/// The programs that a rewind runs. `postgres` counts only in single-user mode, so that no server is killed.
const REWIND_TOOLS: [&str; 3] = ["pg_receivewal", "pg_rewind", "postgres"];

/// The interval between checks that the killed processes have exited.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Kills the processes that are still creating this data directory, and waits until they have exited.
pub(crate) async fn kill_creators(data_dir: &Path, deadline: Instant) -> Result<(), Error> {
    kill_matching(data_dir, is_creating, deadline).await
}

/// Kills the processes of an interrupted rewind of this data directory. A server is not affected.
pub(crate) async fn kill_rewind_tools(data_dir: &Path, deadline: Instant) -> Result<(), Error> {
    kill_matching(data_dir, is_rewinding, deadline).await
}

/// Kills the processes that a restore into this data directory has started, and waits until they have exited.
pub(crate) async fn kill_restore_programs(data_dir: &Path, deadline: Instant) -> Result<(), Error> {
    kill_matching(data_dir, is_restoring, deadline).await
}

/// The running processes of a restore into this data directory.
pub(crate) fn restore_programs(data_dir: &Path) -> Vec<u32> {
    let found = processes(data_dir, is_restoring).unwrap_or_default();
    found.into_iter().map(|pid| pid.as_raw_pid().unsigned_abs()).collect()
}

fn is_restoring(pid: Pid, data_dir: &Path) -> bool {
    let wanted = format!("{RESTORE_VARIABLE}={}", data_dir.to_string_lossy());
    let environment = fs::read(proc_path(pid, "environ")).unwrap_or_default();
    environment.split(|byte| *byte == 0).any(|variable| variable == wanted.as_bytes())
}

async fn kill_matching(
    data_dir: &Path,
    matches: fn(Pid, &Path) -> bool,
    deadline: Instant,
) -> Result<(), Error> {
    loop {
        let left = processes(data_dir, matches)?;
        if left.is_empty() {
            return Ok(());
        }
        for pid in left {
            // A pidfd keeps referring to the same process, even if its ID is reused.
            let Ok(handle) = pidfd_open(pid, PidfdFlags::empty()) else { continue };
            if matches(pid, data_dir) {
                tracing::warn!(
                    pid = pid.as_raw_pid(),
                    data_dir = %data_dir.display(),
                    "killing an orphaned process of an interrupted operation"
                );
                // The process may have exited meanwhile. The next scan finds any survivor.
                pidfd_send_signal(&handle, Signal::KILL).unwrap_or_default();
            }
        }
        if Instant::now() >= deadline {
            return Err(Error::TimedOut("kill orphaned processes"));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// The processes that match. Fails if `/proc` cannot be read, because that does not prove that none is left.
fn processes(data_dir: &Path, matches: fn(Pid, &Path) -> bool) -> Result<Vec<Pid>, Error> {
    let failed = || Error::io("scan /proc for orphaned processes");
    let entries = fs::read_dir("/proc").and_then(Iterator::collect::<Result<Vec<_>, _>>).map_err(failed())?;
    let numbers = entries.into_iter().filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    let found = numbers.filter_map(Pid::from_raw).filter(|pid| matches(*pid, data_dir)).collect();
    // The scan treats a process with an unreadable command line as exited. Read this process's own, to verify
    // that command lines can be read at all.
    fs::read("/proc/self/cmdline").map(|_| found).map_err(failed())
}

/// Whether the process is creating this data directory. A zombie has no command line, and does not match.
fn is_creating(pid: Pid, data_dir: &Path) -> bool {
    let is_working_dir = || {
        let data_dir = fs::canonicalize(data_dir);
        data_dir.is_ok_and(|data_dir| {
            fs::read_link(proc_path(pid, "cwd")).is_ok_and(|cwd| cwd.starts_with(data_dir))
        })
    };
    own_program(pid, &CREATORS).is_some() && (has_argument(pid, data_dir.as_os_str()) || is_working_dir())
}

fn is_rewinding(pid: Pid, data_dir: &Path) -> bool {
    let Some(program) = own_program(pid, &REWIND_TOOLS) else { return false };
    has_argument(pid, data_dir.as_os_str())
        && (program != "postgres" || has_argument(pid, OsStr::new("--single")))
}

/// The entry of `programs` that the process is executing; `None` if there is none or another user owns the
/// process.
fn own_program(pid: Pid, programs: &[&'static str]) -> Option<&'static str> {
    let owner = fs::metadata(proc_path(pid, "")).ok()?.uid();
    let path = fs::read_link(proc_path(pid, "exe")).unwrap_or_default();
    let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    programs.iter().find(|program| owner == geteuid().as_raw() && is_named(&name, program)).copied()
}

fn has_argument(pid: Pid, argument: &OsStr) -> bool {
    let arguments = fs::read(proc_path(pid, "cmdline")).unwrap_or_default();
    arguments.split(|byte| *byte == 0).any(|other| other == argument.as_bytes())
}

fn proc_path(pid: Pid, what: &str) -> PathBuf {
    PathBuf::from(format!("/proc/{}/{what}", pid.as_raw_pid()))
}
