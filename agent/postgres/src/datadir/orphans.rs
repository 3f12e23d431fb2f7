//! Kills orphaned processes of a crashed agent: programs that still write to an unfinished clone, or that
//! still rewind the data directory.
//!
//! Such a process runs as this user, is one of PostgreSQL's programs, and has the directory on its command
//! line or as its working directory. Process IDs are reused, so each process is checked again after a pidfd
//! for it has been opened.

use crate::error::Error;
use crate::util::programs::is_named;
use primacy_os::pidfd;
use primacy_os::proc;
use rustix::process::{Signal, geteuid, pidfd_send_signal};
use std::ffi::OsStr;
use std::fs;
use std::path::Path;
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
    processes(data_dir, is_restoring).unwrap_or_default()
}

fn is_restoring(pid: u32, data_dir: &Path) -> bool {
    proc::variable(pid, RESTORE_VARIABLE).is_some_and(|value| value == *data_dir.to_string_lossy())
}

async fn kill_matching(
    data_dir: &Path,
    matches: fn(u32, &Path) -> bool,
    deadline: Instant,
) -> Result<(), Error> {
    loop {
        let left = processes(data_dir, matches)?;
        if left.is_empty() {
            return Ok(());
        }
        for pid in left {
            // A pidfd keeps referring to the same process, even if its ID is reused.
            let Some(handle) = pidfd::open(pid) else { continue };
            if matches(pid, data_dir) {
                tracing::warn!(
                    pid,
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
fn processes(data_dir: &Path, matches: fn(u32, &Path) -> bool) -> Result<Vec<u32>, Error> {
    let failed = || Error::io("scan /proc for orphaned processes");
    let mut pids = proc::pids().map_err(failed())?;
    pids.retain(|pid| matches(*pid, data_dir));
    // The scan takes a process that cannot be read for one that has exited. This verifies that any can be read.
    proc::stat(std::process::id()).map_err(failed())?;
    Ok(pids)
}

/// Whether the process is creating this data directory. A zombie has no command line, and does not match.
fn is_creating(pid: u32, data_dir: &Path) -> bool {
    let is_working_dir = || {
        let data_dir = fs::canonicalize(data_dir);
        data_dir.is_ok_and(|data_dir| proc::working_dir(pid).is_some_and(|cwd| cwd.starts_with(data_dir)))
    };
    own_program(pid, &CREATORS).is_some() && (has_argument(pid, data_dir.as_os_str()) || is_working_dir())
}

fn is_rewinding(pid: u32, data_dir: &Path) -> bool {
    let Some(program) = own_program(pid, &REWIND_TOOLS) else { return false };
    has_argument(pid, data_dir.as_os_str())
        && (program != "postgres" || has_argument(pid, OsStr::new("--single")))
}

/// The entry of `programs` that the process is executing; `None` if there is none or another user owns the
/// process.
fn own_program(pid: u32, programs: &[&'static str]) -> Option<&'static str> {
    let owner = proc::owner(pid)?;
    let name = proc::program_name(pid)?;
    programs.iter().find(|program| owner == geteuid().as_raw() && is_named(&name, program)).copied()
}

fn has_argument(pid: u32, argument: &OsStr) -> bool {
    proc::arguments(pid).iter().any(|other| other == argument)
}
