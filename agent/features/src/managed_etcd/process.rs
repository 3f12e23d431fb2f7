//! The etcd process, which outlives the agent that starts it.
//!
//! The process holds a POSIX lock on `etcd.pid`, taken between fork and exec. The kernel names the holder of such a lock
//! and releases it at exit, so a later agent or command never mistakes another process for etcd.

use super::program;
use anyhow::{Context, bail};
use primacy_member::host::priority::URGENT_NICE;
use primacy_os::text_files::if_exists;
use rustix::fs::{FlockOperation, Mode, OFlags, fcntl_lock};
use rustix::process::{
    Flock, FlockType, Pid, PidfdFlags, Signal, WaitOptions, fcntl_getlk, kill_process, pidfd_open,
    set_parent_process_death_signal, setpriority_process, setsid, waitpid,
};
use std::ffi::CString;
use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::time::{Instant, sleep, timeout};

const PID_FILE: &str = "etcd.pid";
pub(super) const LOG_FILE: &str = "etcd.log";

/// What etcd logs once it has committed an entry.
pub(super) const READY_MESSAGE: &str = "published local member";

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How long etcd may take to exit after a signal. After SIGTERM, a leader first hands over, which takes up to 7 s.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// How long after the release of its lock the last thread of etcd may end.
const REAP_TIMEOUT: Duration = Duration::from_secs(2);

/// How much of the log is searched for the cause of an exit.
const LOG_TAIL_BYTES: u64 = 16 << 10;

/// How long a new process may run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lifetime {
    /// Until it is stopped.
    Own,
    /// No longer than the calling thread.
    Caller,
}

/// The end of a process.
pub(super) struct Exit {
    pub message: String,
    /// Whether it is known to have ended by itself, and not by a signal.
    pub has_code: bool,
}

/// A process that was running when this value was created.
#[derive(Debug)]
pub(super) struct Process {
    pub pid: Pid,
    pid_file: File,
    log: PathBuf,
    /// The length of the log before this process wrote to it, if that is known.
    log_start: u64,
}

impl Process {
    /// The etcd that runs in `dir`, if there is one.
    pub(super) fn find(dir: &Path) -> anyhow::Result<Option<Process>> {
        let path = dir.join(PID_FILE);
        let opened =
            if_exists(File::open(&path)).with_context(|| format!("could not open {}", path.display()));
        let Some(pid_file) = opened? else { return Ok(None) };
        let lock =
            holder(&pid_file).with_context(|| format!("could not test the lock on {}", path.display()))?;
        match lock.map(|lock| lock.pid) {
            Some(Some(pid)) => Ok(Some(Process { pid, pid_file, log: dir.join(LOG_FILE), log_start: 0 })),
            Some(None) => {
                bail!("an etcd in another container or on another host uses {}; stop it there", dir.display())
            }
            None => Ok(None),
        }
    }

    /// Collects the exit status of an etcd that ended while the agent was executing itself again.
    pub(crate) fn reap_previous(dir: &Path) {
        let text = fs::read_to_string(dir.join(PID_FILE)).unwrap_or_default();
        if let Some(pid) = text.trim().parse().ok().filter(|pid| *pid > 0).and_then(Pid::from_raw) {
            let _ = waitpid(Some(pid), WaitOptions::NOHANG);
        }
    }

    /// Starts etcd in its own session, so that no signal for the agent's process group reaches it.
    pub(super) fn spawn(
        dir: &Path,
        lifetime: Lifetime,
        program: &Path,
        arguments: &[String],
    ) -> anyhow::Result<Process> {
        let open = |path: &Path| {
            let file = File::options().create(true).append(true).mode(0o600).open(path);
            file.with_context(|| format!("could not open {}", path.display()))
        };
        let pid_path = dir.join(PID_FILE);
        let log_path = dir.join(LOG_FILE);
        let pid_file = open(&pid_path)?;
        let log = open(&log_path)?;
        let log_start = log.metadata()?.len();
        let lock_path = CString::new(pid_path.as_os_str().as_bytes())?;
        let mut command = program::command(program);
        command.args(arguments).current_dir(dir).stdout(log.try_clone()?).stderr(log);
        let detach_and_lock = move || {
            setsid()?;
            // Without the privilege, etcd keeps the agent's ordinary priority.
            setpriority_process(None, URGENT_NICE).unwrap_or_default();
            if lifetime == Lifetime::Caller {
                set_parent_process_death_signal(Some(Signal::KILL))?;
            }
            let file = rustix::fs::open(lock_path.as_c_str(), OFlags::WRONLY, Mode::empty())?;
            fcntl_lock(&file, FlockOperation::NonBlockingLockExclusive)?;
            std::mem::forget(file);
            Ok(())
        };
        // Closing any descriptor of a file releases a POSIX lock, so the child must not inherit this one.
        drop(pid_file);
        // SAFETY: the closure only makes system calls, and does not allocate.
        unsafe { command.pre_exec(detach_and_lock) };
        let child = command.spawn().with_context(|| format!("could not start {}", program.display()))?;
        // The lock identifies the process. The number is for operators and for `reap_previous`.
        let _ = fs::write(&pid_path, format!("{}\n", child.id()));
        Ok(Process {
            pid: Pid::from_child(&child),
            pid_file: File::open(&pid_path)?,
            log: log_path,
            log_start,
        })
    }

    /// A descriptor that becomes readable when the process exits.
    fn watch_exit(&self) -> Option<AsyncFd<OwnedFd>> {
        let process = pidfd_open(self.pid, PidfdFlags::empty()).ok()?;
        // SAFETY: the descriptor is open, and owned by the `AsyncFd` from here on; nothing else closes or replaces it.
        unsafe { AsyncFd::register_with_interest(process, Interest::READABLE) }.ok()
    }

    /// Waits until a new etcd reports that it works.
    pub(super) async fn ready(&self) {
        while !self.log_tail().is_some_and(|log| log.contains(READY_MESSAGE)) {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits for the exit, and describes it.
    pub(super) async fn exited(&self) -> Exit {
        // Open the pidfd first: if the lock is still held afterwards, the number was not reused.
        if let Some(exit) = self.watch_exit().filter(|_| self.is_running()) {
            // After an error, the loop below waits instead.
            let _ = exit.readable().await;
        }
        while self.is_running() {
            sleep(POLL_INTERVAL).await;
        }
        let deadline = Instant::now() + REAP_TIMEOUT;
        let status = loop {
            match waitpid(Some(self.pid), WaitOptions::NOHANG) {
                Ok(None) if Instant::now() < deadline => sleep(POLL_INTERVAL / 10).await,
                // An etcd that an earlier agent started is not a child of this process.
                result => break result.ok().flatten().map(|(_, status)| status),
            }
        };
        let signal = status.and_then(|status| status.terminating_signal());
        let code = status.and_then(|status| status.exit_status());
        let how = signal.map(|signal| format!("etcd was terminated by signal {signal}"));
        let how = how.or(code.map(|code| format!("etcd exited with code {code}")));
        let cause = self.log_tail().and_then(|log| cause(&log)).map(|cause| format!(": {cause}"));
        let message = format!(
            "{}{} (see {})",
            how.as_deref().unwrap_or("etcd exited"),
            cause.unwrap_or_default(),
            self.log.display()
        );
        Exit { message, has_code: code.is_some() }
    }

    /// Ends etcd with SIGTERM or, if that takes too long, with SIGKILL.
    pub(super) async fn stop(&self) -> anyhow::Result<()> {
        self.end(&[Signal::TERM, Signal::KILL]).await
    }

    /// Ends etcd at once.
    pub(super) async fn kill(&self) -> anyhow::Result<()> {
        self.end(&[Signal::KILL]).await
    }

    async fn end(&self, signals: &[Signal]) -> anyhow::Result<()> {
        let pid = self.pid.as_raw_nonzero();
        for &signal in signals {
            if self.is_running() {
                match kill_process(self.pid, signal) {
                    Ok(()) | Err(rustix::io::Errno::SRCH) => {}
                    Err(error) => bail!("could not stop etcd (process {pid}): {error}"),
                }
            }
            if timeout(STOP_TIMEOUT, self.exited()).await.is_ok() {
                return Ok(());
            }
        }
        bail!("etcd (process {pid}) does not exit after SIGKILL; check its disk")
    }

    fn is_running(&self) -> bool {
        holder(&self.pid_file).is_ok_and(|lock| lock.is_some_and(|lock| lock.pid == Some(self.pid)))
    }

    fn log_tail(&self) -> Option<String> {
        let mut file = File::open(&self.log).ok()?;
        let mut tail = Vec::new();
        let length = file.metadata().ok()?.len();
        let start = if self.log_start <= length { self.log_start } else { 0 };
        file.seek(SeekFrom::Start(start.max(length.saturating_sub(LOG_TAIL_BYTES)))).ok()?;
        file.read_to_end(&mut tail).ok()?;
        Some(String::from_utf8_lossy(&tail).into_owned())
    }
}

fn holder(pid_file: &File) -> rustix::io::Result<Option<Flock>> {
    fcntl_getlk(pid_file, &Flock::from(FlockType::WriteLock))
}

/// The last fatal message in etcd's log.
fn cause(log: &str) -> Option<String> {
    log.lines().rev().find_map(|line| {
        let Ok(entry) = serde_json::from_str::<serde_json::Value>(line) else {
            let is_fatal =
                ["panic:", "fatal error:", "flag provided but"].iter().any(|start| line.starts_with(start));
            return is_fatal.then(|| line.to_owned());
        };
        let message = entry["msg"].as_str()?;
        let is_fatal = entry["level"] == "fatal" || entry["level"] == "panic" || message == "server error";
        let error = entry["error"].as_str().map(|error| format!(": {error}")).unwrap_or_default();
        is_fatal.then(|| format!("{message}{error}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn finds_only_the_process_that_holds_the_lock() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        let sleep = Path::new("/bin/sleep");
        fs::write(dir.join(PID_FILE), std::process::id().to_string()).unwrap();
        assert!(Process::find(dir).unwrap().is_none(), "a stale file names a live process");
        let started = Process::spawn(dir, Lifetime::Caller, sleep, &["60".to_owned()]).unwrap();
        assert!(
            Process::spawn(dir, Lifetime::Caller, sleep, &["60".to_owned()]).is_err(),
            "a second process"
        );
        let found = Process::find(dir).unwrap().expect("the process");
        assert_eq!(found.pid, started.pid);
        assert_eq!(rustix::process::getsid(Some(found.pid)), Ok(found.pid));
        found.stop().await.unwrap();
        assert!(Process::find(dir).unwrap().is_none());
        assert!(!Path::new(&format!("/proc/{}", started.pid.as_raw_nonzero())).exists(), "a zombie remains");
    }

    #[test]
    fn finds_the_cause_of_an_exit() {
        let log = "cut\"}\n{\"level\":\"fatal\",\"msg\":\"discovery failed\",\"error\":\"no peer\"}\n{\"level\":\"info\",\"msg\":\"x\"}";
        assert_eq!(cause(log).as_deref(), Some("discovery failed: no peer"));
        assert_eq!(cause("{\"level\":\"warn\",\"msg\":\"slow\"}"), None);
    }
}
