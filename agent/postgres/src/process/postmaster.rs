//! Finds and signals the postmaster.

use crate::error::Error;
use crate::settings::Settings;
use crate::util::programs::is_named;
use crate::util::progress::STALL_TIMEOUT;
use crate::util::shared::Shared;
use primacy_os::proc::{self, StateWatch};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use std::fs;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The interval for polling a state that has no change notification.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The interval for polling that is more expensive, such as a scan of the process table.
pub(crate) const SCAN_INTERVAL: Duration = Duration::from_millis(100);
/// Streaming that continues this long after its source was removed, or replay that waits this long, counts as
/// blocked.
pub(crate) const BLOCKED_AFTER: Duration = Duration::from_millis(300);

/// The processes of the server on one data directory, which need not be running.
#[derive(Clone, Debug)]
pub(crate) struct Postmaster {
    /// Only the paths and the port are used, which never change.
    pub(super) settings: Arc<Settings>,
    /// The postmaster's `/proc/PID/stat`. An open file stays bound to its process.
    pub(super) stat: Shared<Option<StateWatch>>,
    /// The agent has stopped the postmaster, to complete its shutdown.
    pub(crate) is_suspended: Shared<bool>,
}

impl Postmaster {
    pub(crate) fn new(settings: Arc<Settings>) -> Postmaster {
        Postmaster { settings, stat: Shared::default(), is_suspended: Shared::default() }
    }

    /// Whether a server is running on a data directory that has an identity file.
    pub(crate) fn is_managed(&self) -> bool {
        self.pid().is_some() && self.settings.identity().is_some()
    }

    /// The process ID of the postmaster; `None` if none is running on this data directory.
    pub(crate) fn pid(&self) -> Option<i32> {
        find_postmaster(&self.settings.data_dir).map(|(pid, _)| pid)
    }

    /// Whether the postmaster has begun to accept connections.
    pub(crate) fn is_ready(&self) -> bool {
        pid_file_line(&self.settings.data_dir, 7).trim() == "ready"
    }

    pub(crate) fn is_stopping(&self) -> bool {
        pid_file_line(&self.settings.data_dir, 7).trim() == "stopping"
    }

    /// Makes PostgreSQL read its configuration again.
    pub(crate) fn reload(&self) -> Result<(), Error> {
        if self.signal(Signal::HUP)? {
            Ok(())
        } else {
            Err(Error::Unfit("PostgreSQL is not running".to_owned()))
        }
    }

    /// Sends a signal to the postmaster. Returns false if none is running.
    pub(crate) fn signal(&self, signal: Signal) -> Result<bool, Error> {
        let Some((_, postmaster)) = find_postmaster(&self.settings.data_dir) else { return Ok(false) };
        match pidfd_send_signal(&postmaster, signal) {
            Ok(()) => Ok(true),
            Err(rustix::io::Errno::SRCH) => Ok(false),
            Err(why) => Err(Error::Io { what: "signal the postmaster".to_owned(), why: why.into() }),
        }
    }
}

/// The postmaster's process ID and a pidfd for it. The ID in `postmaster.pid` may have been reused, so the
/// pidfd is opened before the process is checked: the checks then describe the process behind the pidfd, or
/// that process has exited.
pub(crate) fn find_postmaster(data_dir: &Path) -> Option<(i32, OwnedFd)> {
    let pid = pid_file_line(data_dir, 0).trim().parse::<i32>().ok().filter(|pid| *pid > 1)?;
    let handle = pidfd_open(Pid::from_raw(pid)?, PidfdFlags::empty()).ok()?;
    let works_here = proc::working_dir(pid.unsigned_abs())? == fs::canonicalize(data_dir).ok()?;
    let name = proc::program_name(pid.unsigned_abs())?;
    (works_here && is_named(&name, "postgres")).then_some((pid, handle))
}

/// A line of `postmaster.pid`, counted from zero; empty if it is missing.
pub(crate) fn pid_file_line(data_dir: &Path, number: usize) -> String {
    let text = fs::read_to_string(data_dir.join("postmaster.pid")).unwrap_or_default();
    text.lines().nth(number).unwrap_or_default().to_owned()
}

/// Sleeps for one polling interval, or fails with a timeout of `what` if the deadline has passed.
pub(crate) async fn wait(deadline: Instant, what: &'static str) -> Result<(), Error> {
    if Instant::now() >= deadline {
        return Err(Error::TimedOut(what));
    }
    sleep(POLL_INTERVAL).await;
    Ok(())
}

/// Paces the polling for a step that clients are waiting for. Such a step usually ends within milliseconds, so the first polls
/// are frequent.
pub(crate) struct UrgentPoll(Instant);

impl UrgentPoll {
    const INTERVAL: Duration = Duration::from_millis(1);
    /// After this time the step is polled like any other.
    const PERIOD: Duration = Duration::from_millis(500);

    pub(crate) fn start() -> UrgentPoll {
        UrgentPoll(Instant::now())
    }

    pub(crate) fn is_urgent(&self) -> bool {
        self.0.elapsed() < Self::PERIOD
    }

    pub(crate) async fn pause(&self) {
        sleep(if self.is_urgent() { Self::INTERVAL } else { POLL_INTERVAL }).await;
    }

    /// Like [`wait`].
    pub(crate) async fn wait(&self, deadline: Instant, what: &'static str) -> Result<(), Error> {
        if Instant::now() >= deadline {
            return Err(Error::TimedOut(what));
        }
        self.pause().await;
        Ok(())
    }
}

/// The deadline for a step whose progress cannot be measured, within an operation that may take much longer.
pub(crate) fn step_deadline(deadline: Instant) -> Instant {
    deadline.min(Instant::now() + STALL_TIMEOUT)
}

#[cfg(test)]
mod tests {
    use super::find_postmaster;
    use std::fs;
    use std::process::Command;

    #[test]
    fn reused_process_id_is_not_taken_for_the_postmaster() {
        let dir = std::env::temp_dir().join(format!("primacy-postmaster-{}", std::process::id()));
        let data = dir.join("data");
        let elsewhere = dir.join("elsewhere");
        let program = dir.join("postgres");
        fs::create_dir_all(&data).unwrap();
        fs::create_dir_all(&elsewhere).unwrap();
        // With `fs::copy`, another test's fork could inherit the open file and make the exec fail with ETXTBSY.
        assert!(Command::new("cp").arg("/bin/sleep").arg(&program).status().unwrap().success());
        let sleep = std::path::Path::new("sleep");
        for (program, location, found) in
            [(program.as_path(), &data, true), (&program, &elsewhere, false), (sleep, &data, false)]
        {
            let mut child = Command::new(program).arg("60").current_dir(location).spawn().unwrap();
            fs::write(data.join("postmaster.pid"), format!("{}\n{}\n", child.id(), data.display())).unwrap();
            let postmaster = find_postmaster(&data).map(|(pid, _)| pid.unsigned_abs());
            assert_eq!(postmaster.is_some_and(|pid| pid == child.id()), found, "{}", program.display());
            child.kill().unwrap();
            child.wait().unwrap();
            assert!(find_postmaster(&data).is_none(), "the process has exited");
        }
        fs::remove_dir_all(dir).unwrap();
    }
}
