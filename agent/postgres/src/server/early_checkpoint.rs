//! Completes a fast shutdown while the kernel is still [freeing the memory](crate::process::exit) of the backends.
//!
//! The postmaster requests the shutdown checkpoint only after that. Once every process that it waits for has ended normally, the
//! agent therefore suspends it and sends its signals instead. The data directory and the standbys end up as after any fast shutdown.

use crate::handle::Postgres;
use crate::process::Postmaster;
use crate::process::children::{Child, Kind, Process, state};
use crate::process::exit::Exit;
use crate::process::postmaster::POLL_INTERVAL;
use crate::runner::Runner;
use crate::version::Feature;
use rustix::process::{Resource, Signal, getrlimit};
use std::collections::BTreeMap;
use std::net::{Shutdown, TcpStream};
use std::os::fd::OwnedFd;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Processes that have mapped less than this in total exit within a fraction of a second.
const SLOW_EXIT_BYTES: u64 = 4 << 30;

const CONTROL_TIMEOUT: Duration = Duration::from_secs(1);

/// What must be known before the shutdown is requested.
pub(super) struct EarlyCheckpoint {
    /// The signal that requests the shutdown checkpoint.
    request: Signal,
    /// The clients' connections, by process ID. libpq and pgJDBC report a backend's last error only once its connection is closed.
    sockets: BTreeMap<u32, OwnedFd>,
}

impl Postgres {
    /// Whether the exit of the server's processes would keep the host's CPUs busy for a noticeable time.
    pub fn exits_slowly(&self) -> bool {
        self.postmaster.mapped_bytes() >= SLOW_EXIT_BYTES
    }

    /// Prepares the shutdown of a primary; `None` if that is left to the postmaster.
    pub(super) fn plan_early_checkpoint(&self, runner: &impl Runner) -> Option<EarlyCheckpoint> {
        let setup = self.setup();
        let requests =
            [(Feature::ShutdownInOneSignal, Signal::USR2), (Feature::ShutdownInTwoSignals, Signal::INT)];
        let (_, request) = requests.into_iter().find(|(feature, _)| setup.has(*feature))?;
        // The postmaster of PostgreSQL 14 cancels an exclusive backup when it exits.
        let is_special =
            ["backup_label", "standby.signal"].iter().any(|name| setup.data_dir.join(name).exists());
        if is_special || !self.exits_slowly() {
            return None;
        }
        let spare_fds = getrlimit(Resource::Nofile).current.and_then(|limit| usize::try_from(limit / 4).ok());
        let clients = self.postmaster.children_of_kind(Kind::Client).take(spare_fds.unwrap_or(usize::MAX));
        let (mut sockets, has_autogroups) = (BTreeMap::new(), runner.has_autogroups());
        for Child { process, .. } in clients {
            sockets.extend(process.client_socket(setup.port).map(|socket| (process.pid, socket)));
            if has_autogroups {
                process.leave_one_cpu();
            }
        }
        Some(EarlyCheckpoint { request, sockets })
    }

    /// Completes the requested shutdown, and kills the postmaster. Returns `None`, and leaves the rest to the postmaster, if a process
    /// has failed. Dropping the future does the same.
    pub(super) async fn checkpoint_early(&self, plan: EarlyCheckpoint, runner: &impl Runner) -> Option<()> {
        let (postmaster, began) = (&self.postmaster, Instant::now());
        // A child that is forked after this only rejects its client.
        while !postmaster.is_stopping() {
            sleep(POLL_INTERVAL).await;
        }
        let (mut backends, mut others) = (postmaster.processes()?, postmaster.children().ok()?);
        others.retain(outlasts_checkpoint);
        backends.retain(|process| others.iter().all(|other| other.process != *process));
        await_exits(backends, plan.sockets, runner).await?;
        // A postmaster that sleeps has reacted to every crash whose status it has collected.
        while state(postmaster.pid()?.unsigned_abs())? != 'S' {
            sleep(POLL_INTERVAL / 4).await;
        }
        let (_suspension, sessions) = (Suspension::begin(postmaster)?, began.elapsed());
        let checkpointer = others.iter().find(|child| child.kind == Kind::Checkpointer)?.process;
        checkpointer.signal(plan.request);
        self.await_checkpoint(checkpointer).await?;
        let checkpoint = began.elapsed().saturating_sub(sessions);
        let readers = postmaster.children().ok()?.into_iter().filter(reads_wal).map(|child| child.process);
        for group in [readers.collect(), vec![checkpointer]] {
            group.iter().for_each(|process| process.signal(Signal::USR2));
            await_exits(group, BTreeMap::new(), runner).await?;
        }
        tracing::info!(
            sessions_ms = sessions.as_millis(),
            checkpoint_ms = checkpoint.as_millis(),
            "PostgreSQL has shut down cleanly; the kernel frees its memory in the background"
        );
        postmaster.signal(Signal::KILL).ok().map(|_| runner.note_shutdown())
    }

    async fn await_checkpoint(&self, checkpointer: Process) -> Option<()> {
        loop {
            let has_ended = checkpointer.exit() != Exit::Running;
            match self.setup().control(Instant::now() + CONTROL_TIMEOUT).await {
                Ok(control) if control.clean_primary => return Some(()),
                _ if has_ended => return None,
                _ => sleep(POLL_INTERVAL).await,
            }
        }
    }
}

fn is_auxiliary(child: &Child, name: &str) -> bool {
    child.kind == Kind::Other
        && child.title.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with(' '))
}

fn reads_wal(child: &Child) -> bool {
    child.kind == Kind::WalSender || is_auxiliary(child, "archiver")
}

fn outlasts_checkpoint(child: &Child) -> bool {
    reads_wal(child)
        || child.kind == Kind::Checkpointer
        || ["logger", "stats collector", "io worker"].iter().any(|name| is_auxiliary(child, name))
}

/// Waits until the processes have ended, and closes the socket of each. Returns `None` unless all end normally.
async fn await_exits(
    mut running: Vec<Process>,
    mut sockets: BTreeMap<u32, OwnedFd>,
    runner: &impl Runner,
) -> Option<()> {
    loop {
        for process in std::mem::take(&mut running) {
            match process.exit() {
                Exit::Running => running.push(process),
                Exit::Aborted | Exit::Crashed => return None,
                Exit::Normal => {
                    runner.defer_exit(process.pid);
                    // The call is the same for a Unix socket.
                    drop(sockets.remove(&process.pid).map(|it| TcpStream::from(it).shutdown(Shutdown::Both)));
                }
            }
        }
        if running.is_empty() {
            return Some(());
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Keeps the postmaster from taking the exit of the checkpointer for a crash, and ending the WAL senders.
struct Suspension<'a>(&'a Postmaster);

impl Suspension<'_> {
    fn begin(postmaster: &Postmaster) -> Option<Suspension<'_>> {
        postmaster.signal(Signal::STOP).ok()?;
        *postmaster.is_suspended.lock() = true;
        Some(Suspension(postmaster))
    }
}

impl Drop for Suspension<'_> {
    fn drop(&mut self) {
        *self.0.is_suspended.lock() = false;
        drop(self.0.signal(Signal::CONT));
    }
}
