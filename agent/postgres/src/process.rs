//! Finding and signalling the postmaster. The submodules change the server's state.

mod activity;
mod checkpoint;
mod detach;
mod failure;
mod follow;
mod observe;
mod ping;
mod promote;
mod restore;
mod senders;
mod start;
mod stop;
mod titles;

pub use activity::Activity;
pub use observe::Observation;
pub(crate) use restore::interruptible;
pub(crate) use titles::Kind;

use crate::data::DataDirState;
use crate::sql::ServerStatus;
use crate::{Error, Instant, Postgres, Runner};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use std::fs;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::Duration;
use tokio::time::sleep;

/// How often something is looked at that tells nobody when it changes.
const LOOK: Duration = Duration::from_millis(10);
/// Between two looks at the process table.
const APART: Duration = Duration::from_millis(100);
/// A stream that goes on for so long after its source was taken away, and replay that waits for so long, are held up.
const LINGERS: Duration = Duration::from_millis(300);

impl Postgres {
    /// The postmaster's process as its own file names it; none if there is no file.
    pub fn postmaster_pid(&self) -> Option<i32> {
        find_postmaster(&self.setup().data_dir).map(|(pid, _)| pid)
    }

    /// Whether the postmaster has begun to accept connections.
    pub fn is_ready(&self) -> bool {
        self.has_status("ready")
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.has_status("stopping")
    }

    fn has_status(&self, status: &str) -> bool {
        let text = fs::read_to_string(self.setup().data_dir.join("postmaster.pid")).unwrap_or_default();
        text.lines().nth(7).is_some_and(|line| line.trim() == status)
    }

    /// The deadline for a step whose progress cannot be measured, within an operation that may take much longer.
    pub(crate) fn step_deadline(&self, by: Instant) -> Instant {
        by.min(Instant::now() + crate::STALL_TIMEOUT)
    }

    /// Makes PostgreSQL read its configuration again.
    pub(crate) fn reload(&self) -> Result<(), Error> {
        if self.signal(Signal::HUP)? { Ok(()) } else { Err(Error::Unfit("no postmaster runs".to_owned())) }
    }

    /// Says whether there was a postmaster.
    fn signal(&self, signal: Signal) -> Result<bool, Error> {
        let Some((_, postmaster)) = find_postmaster(&self.setup().data_dir) else { return Ok(false) };
        match pidfd_send_signal(&postmaster, signal) {
            Ok(()) => Ok(true),
            Err(rustix::io::Errno::SRCH) => Ok(false),
            Err(why) => Err(Error::Io { what: "signal the postmaster".to_owned(), why: why.into() }),
        }
    }

    /// Looks at the instance, running or not.
    ///
    /// # Errors
    /// If it runs and doesn't answer, or can't be read.
    pub async fn probe_or_inspect(
        &self,
        runner: &impl Runner,
        by: Instant,
    ) -> Result<Result<Box<ServerStatus>, DataDirState>, Error> {
        if runner.any_left().await.map_err(Error::runner("look for PostgreSQL"))? {
            return self.probe(by).await.map(|probe| Ok(Box::new(probe)));
        }
        self.inspect(by).await.map(Err)
    }
}

/// The number in the file may be another process's by now. So the handle comes first: what is read then is about the
/// process that it means, or the handle means none any more.
pub(crate) fn find_postmaster(data_dir: &Path) -> Option<(i32, OwnedFd)> {
    let text = fs::read_to_string(data_dir.join("postmaster.pid")).ok()?;
    let pid = text.lines().next()?.trim().parse::<i32>().ok().filter(|pid| *pid > 1)?;
    let handle = pidfd_open(Pid::from_raw(pid)?, PidfdFlags::empty()).ok()?;
    let works_here = fs::read_link(format!("/proc/{pid}/cwd")).ok()? == fs::canonicalize(data_dir).ok()?;
    let program = fs::read_link(format!("/proc/{pid}/exe")).ok()?;
    let name = program.file_name()?.to_string_lossy().into_owned();
    // After an upgrade of the package the file of a running program is "deleted".
    let is_postgres = name == "postgres" || name == "postgres (deleted)";
    (works_here && is_postgres).then_some((pid, handle))
}

pub(crate) async fn wait(by: Instant, what: &'static str) -> Result<(), Error> {
    if Instant::now() >= by {
        return Err(Error::TimedOut(what));
    }
    sleep(LOOK).await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::find_postmaster;
    use std::fs;
    use std::process::Command;

    #[test]
    fn a_stranger_with_the_postmaster_s_number_is_none() {
        let dir = std::env::temp_dir().join(format!("primacy-postmaster-{}", std::process::id()));
        let (data, elsewhere, program) = (dir.join("data"), dir.join("elsewhere"), dir.join("postgres"));
        fs::create_dir_all(&data).unwrap();
        fs::create_dir_all(&elsewhere).unwrap();
        fs::copy(fs::canonicalize("/bin/sleep").unwrap(), &program).unwrap();
        let sleep = std::path::Path::new("sleep");
        for (program, place, found) in
            [(program.as_path(), &data, true), (&program, &elsewhere, false), (sleep, &data, false)]
        {
            let mut child = Command::new(program).arg("60").current_dir(place).spawn().unwrap();
            fs::write(data.join("postmaster.pid"), format!("{}\n{}\n", child.id(), data.display())).unwrap();
            let postmaster = find_postmaster(&data).map(|(pid, _)| pid.unsigned_abs());
            assert_eq!(postmaster.is_some_and(|pid| pid == child.id()), found, "{}", program.display());
            child.kill().unwrap();
            child.wait().unwrap();
            assert!(find_postmaster(&data).is_none(), "it is gone");
        }
        fs::remove_dir_all(dir).unwrap();
    }
}
