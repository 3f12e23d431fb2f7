//! Starts PostgreSQL as a child that cannot outlive the guard.

use super::session_watch::SessionWatch;
use super::{Guard, RETRY_DELAY};
use crate::cgroup;
use crate::clock::now_us;
use crate::kill::Instance;
use crate::wire::{Notification, Start};
use primacy_core::guard::Input;
use primacy_core::{Epoch, Time};
use rustix::fs::inotify;
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Resource, Signal, pidfd_open, setrlimit};
use std::fs::OpenOptions;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Stdio};
use std::sync::Arc;

impl Guard {
    pub(super) fn start(&mut self, start: &Start) -> Result<(), String> {
        if self.any_left() {
            return Err("cannot start PostgreSQL while processes of an earlier start remain".to_owned());
        }
        match start.primary {
            Some(epoch) => self.request(Input::StartPrimary(Epoch(epoch)))?,
            // No process remains and a standby cannot write, so the guard can disarm.
            None => self.disarm(),
        }
        self.group = cgroup::prepare(&self.data_dir).map(Arc::new);
        let group = self.group.as_ref().ok().cloned();
        self.instance = Instance::new(&self.data_dir, group, self.proc.clone()).with_own_descendants();
        (self.promotion_watch, self.watch_error) = match watch(&self.data_dir) {
            Ok(watch) => (Some(watch), None),
            Err(reason) => (
                None,
                Some(format!(
                    "a manual promotion is detected up to 1 s late because inotify failed: {reason}"
                )),
            ),
        };
        self.sessions = SessionWatch::new(&self.data_dir);
        if let Some((_, Time(until))) = self.fence.armed() {
            self.watchdog.close();
            self.watchdog.arm(until, until)?;
            if now_us() >= until {
                return Err("the kill deadline passed before PostgreSQL could be started".to_owned());
            }
        }
        match self.spawn(start) {
            Ok(postmaster) => self.postmaster = Some(postmaster),
            Err(e) => {
                // Kill any process that the failed start created. Survivors block the next start, and the
                // agent is notified when they have exited.
                if self.kill(RETRY_DELAY * 4, "the start has failed; killed its processes") == Ok(true) {
                    self.forget_postmaster();
                } else {
                    self.pending_notification = Some(Notification::Exited);
                }
                return Err(format!(
                    "could not start {}: {e}",
                    start.argv.first().map_or("PostgreSQL", String::as_str)
                ));
            }
        }
        Ok(())
    }

    fn spawn(&self, start: &Start) -> io::Result<OwnedFd> {
        let (program, arguments) = start.argv.split_first().ok_or(io::ErrorKind::InvalidInput)?;
        let log = OpenOptions::new().create(true).append(true).open(&start.log)?;
        let mut command = primacy_os::command(program);
        command.args(arguments).env_clear().envs(start.env.iter().cloned()).current_dir(&self.data_dir);
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        command.envs(oom_adjust_variables(&start.env));
        let own = rustix::process::getpid();
        let group = self.group.as_ref().ok().cloned();
        let (priority, open_files) = self.inherited;
        let realtime = self.load.is_none();
        // SAFETY: between fork and exec only system calls are made: nothing allocates, no lock is taken.
        unsafe {
            command.pre_exec(move || {
                rustix::process::setsid()?;
                die_with(own)?;
                // PostgreSQL must not inherit real-time priority. If the guard has none, the call may be
                // forbidden, which is harmless.
                priority
                    .for_postgres()
                    .apply()
                    .or_else(|error| if realtime { Err(error) } else { Ok(()) })?;
                // This fails only if the hard limit was lowered after the guard started.
                setrlimit(Resource::Nofile, open_files).unwrap_or_default();
                group.as_ref().map_or(Ok(()), |group| group.enter())
            });
        }
        // Only the event loop reaps children, so the PID stays valid until the pidfd is open.
        let child = command.spawn()?;
        let handle = Pid::from_raw(child.id().cast_signed()).ok_or(io::ErrorKind::InvalidData.into());
        pidfd_or_kill(child, handle.and_then(|pid| Ok(pidfd_open(pid, PidfdFlags::empty())?)))
    }
}

/// Asks the kernel to kill the calling process when its parent dies. Fails if its parent is no longer
/// `parent`.
fn die_with(parent: Pid) -> io::Result<()> {
    rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
    // The parent may have died before the call above took effect.
    if rustix::process::getppid() == Some(parent) { Ok(()) } else { Err(Errno::PIPE.into()) }
}

/// Returns the child's pidfd. Without one the guard could not detect the child's exit, so the child is
/// killed.
fn pidfd_or_kill(mut child: Child, handle: io::Result<OwnedFd>) -> io::Result<OwnedFd> {
    if handle.is_err() {
        child.kill()?;
        child.wait()?;
    }
    handle
}

/// Environment variables that make each backend reset its OOM score, unless the user has set them.
///
/// Backends would otherwise inherit the guard's protection from the OOM killer, which only the postmaster
/// should keep.
fn oom_adjust_variables(env: &[(String, String)]) -> impl Iterator<Item = (&'static str, &'static str)> {
    let wanted = [("PG_OOM_ADJUST_FILE", "/proc/self/oom_score_adj"), ("PG_OOM_ADJUST_VALUE", "0")];
    wanted.into_iter().filter(|(name, _)| env.iter().all(|(known, _)| known != name))
}

/// Watches for files being deleted from or moved out of the data directory.
fn watch(data_dir: &Path) -> rustix::io::Result<OwnedFd> {
    let fd = inotify::init(inotify::CreateFlags::NONBLOCK | inotify::CreateFlags::CLOEXEC)?;
    inotify::add_watch(&fd, data_dir, inotify::WatchFlags::DELETE | inotify::WatchFlags::MOVED_FROM)?;
    Ok(fd)
}

#[cfg(test)]
mod tests {
    use super::{die_with, oom_adjust_variables, pidfd_or_kill};
    use rustix::process::{Pid, getpid, test_kill_process};
    use std::io;
    use std::os::unix::process::CommandExt;
    use std::process::Command;

    fn spawn_with_parent(parent: Pid) -> io::Result<()> {
        let mut command = Command::new("true");
        // SAFETY: `die_with` only makes two system calls.
        unsafe { command.pre_exec(move || die_with(parent)) };
        command.spawn()?.wait().map(drop)
    }

    #[test]
    fn child_aborts_if_guard_dies_before_exec() {
        spawn_with_parent(getpid()).unwrap();
        assert_eq!(spawn_with_parent(Pid::INIT).unwrap_err().kind(), io::ErrorKind::BrokenPipe);
    }

    #[test]
    fn kills_postmaster_without_pidfd() {
        let child = Command::new("sleep").arg("60").spawn().unwrap();
        let pid = Pid::from_child(&child);
        let short = io::Error::from_raw_os_error(libc::EMFILE);
        assert_eq!(pidfd_or_kill(child, Err(short)).unwrap_err().raw_os_error(), Some(libc::EMFILE));
        test_kill_process(pid).unwrap_err();
    }

    #[test]
    fn keeps_user_oom_settings() {
        let set = |name: &str| (name.to_owned(), "5".to_owned());
        let added =
            |env: &[(String, String)]| oom_adjust_variables(env).map(|(name, _)| name).collect::<Vec<_>>();
        assert_eq!(added(&[set("PATH")]), ["PG_OOM_ADJUST_FILE", "PG_OOM_ADJUST_VALUE"]);
        assert_eq!(added(&[set("PG_OOM_ADJUST_VALUE")]), ["PG_OOM_ADJUST_FILE"]);
        assert_eq!(added(&[set("PG_OOM_ADJUST_VALUE"), set("PG_OOM_ADJUST_FILE")]), Vec::<&str>::new());
    }
}
