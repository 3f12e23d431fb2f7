//! Inspects the running server, mostly without SQL.

use crate::error::Error;
use crate::handle::Postgres;
use crate::names::SOURCES_CONF;
use crate::process::activity::Activity;
use crate::process::children::Kind;
use crate::process::exit::Exit;
use crate::process::postmaster::POLL_INTERVAL;
use crate::process::restore_command::{interrupt_shell, is_interruptible};
use crate::server::config::sync_standbys::requires_sync_standbys;
use crate::util::files;
use primacy_os::proc;
use rustix::process::Signal;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The interval between two samples of the activity.
const INTERVAL: Duration = Duration::from_millis(250);

/// How long after a reload new `restore_command` processes are still interrupted. The startup process runs
/// the command for each timeline before it rereads its settings.
const DRAIN_TIME: Duration = Duration::from_secs(1);

impl Postgres {
    /// The process ID of the postmaster; `None` if none is running on this data directory.
    pub fn postmaster_pid(&self) -> Option<i32> {
        self.postmaster.pid()
    }

    /// Whether the postmaster has begun to accept connections.
    pub fn is_ready(&self) -> bool {
        self.postmaster.is_ready()
    }

    /// Samples the startup process and the checkpointer.
    pub fn activity(&self) -> Activity {
        self.postmaster.activity()
    }

    /// The file that receives PostgreSQL's standard output and standard error.
    pub fn log_path(&self) -> PathBuf {
        self.postmaster.log_path()
    }

    /// The `FATAL` or `PANIC` line that best explains the server's last failure. No other lines are returned: they may contain secrets.
    pub fn last_failure(&self) -> Option<String> {
        self.postmaster.last_failure()
    }

    /// Waits until the postmaster accepts a connection and replies in any way.
    ///
    /// # Errors
    /// [`Error::TimedOut`] if it listens but does not reply, [`Error::Io`] if it does not listen.
    pub async fn ping(&self, deadline: Instant) -> Result<(), Error> {
        self.postmaster.ping(deadline).await
    }

    /// Whether the kernel shows the postmaster as stopped or in an uninterruptible wait.
    pub fn postmaster_is_blocked(&self) -> bool {
        self.postmaster.is_blocked()
    }

    /// Whether so many of the server's processes are ready to run that a reply can take seconds.
    pub fn waits_for_cpu(&self) -> bool {
        !self.postmaster.is_blocked() && self.postmaster.is_overloaded()
    }

    /// A pidfd for a primary's WAL writer. It has little memory, so it is among the first processes to exit after any crash.
    pub fn wal_writer(&self) -> Option<OwnedFd> {
        self.postmaster.wal_writer()?.process.pidfd()
    }

    /// A descriptor that becomes readable when the WAL receiver exits.
    pub fn wal_receiver(&self) -> Option<OwnedFd> {
        self.postmaster.children_of_kind(Kind::WalReceiver).next()?.process.pidfd()
    }

    /// Kills a postmaster that only waits for its children after a crash, and would then exit. Returns whether it did.
    pub fn end_crashed_postmaster(&self) -> bool {
        let is_aborted =
            || self.postmaster.processes().into_iter().flatten().any(|it| it.exit() == Exit::Aborted);
        // The agent turns `restart_after_crash` off only in synchronous mode.
        requires_sync_standbys(&self.setup().data_dir)
            && !self.postmaster.is_stopping()
            && self.wal_writer().is_none()
            && is_aborted()
            && self.postmaster.signal(Signal::KILL).unwrap_or(false)
    }

    /// The process ID of the running `restore_command`, if there is one.
    pub fn running_restore(&self) -> Option<u32> {
        self.postmaster.restore_shell().map(|shell| shell.pid)
    }

    /// The timeline whose history file `restore_command` is fetching, if any.
    pub fn requested_history(&self) -> Option<u32> {
        let command = proc::title(self.running_restore()?);
        u32::from_str_radix(command.split_once("case ")?.1.split_once(".history in ")?.0, 16).ok()
    }

    /// Interrupts `restore_command` and disables it until the next [`Postgres::follow`], so that the standby tries streaming.
    ///
    /// # Errors
    /// If the configuration cannot be written or reloaded.
    pub async fn suspend_restore(&self, deadline: Instant) -> Result<(), Error> {
        files::wait_for_writes().await;
        let path = self.setup().data_dir.join(SOURCES_CONF);
        let text = files::read(&path)?.unwrap_or_default() + "restore_command = ''\n";
        files::write(path, text.into_bytes()).await?;
        self.postmaster.reload_and_wait(deadline).await?;
        let end = deadline.min(Instant::now() + DRAIN_TIME);
        while Instant::now() < end {
            if let Some(shell) = self.postmaster.restore_shell().filter(|shell| is_interruptible(*shell)) {
                interrupt_shell(shell);
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Whether a new connection gets any answer, including a refusal. A postmaster that the agent has suspended is not asked.
    pub async fn is_responsive(&self, deadline: Instant) -> bool {
        let is_suspended = || *self.postmaster.is_suspended.lock();
        is_suspended()
            || !matches!(self.postmaster.ping(deadline).await, Err(Error::TimedOut(_)))
            || is_suspended()
    }

    /// A shortened deadline for a query that has a fallback without SQL. It has already passed if connection
    /// attempts are known to be blocked.
    pub fn brief_deadline(&self, deadline: Instant) -> Instant {
        self.sql.brief_deadline(deadline)
    }

    /// Returns when neither process has made progress for [`Settings::stall`](crate::Settings::stall).
    pub(crate) async fn stalled(&self, what: &'static str) -> Error {
        sleep(INTERVAL).await;
        let mut tracker = self.track(what);
        loop {
            self.postmaster.record_activity(&mut tracker);
            if let Err(stalled) = tracker.check() {
                return stalled;
            }
            sleep(INTERVAL).await;
        }
    }
}
