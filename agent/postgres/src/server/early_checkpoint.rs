//! Completes a fast shutdown while the kernel is still [freeing the memory](crate::process::exit) of the backends.
//!
//! The postmaster requests the shutdown checkpoint only after that. Once every process that it waits for has ended normally, the
//! agent therefore suspends it and sends its signals instead. The data directory and the standbys end up as after any fast shutdown.

use crate::handle::Postgres;
use crate::process::Postmaster;
use crate::process::children::{Child, Kind, Process};
use crate::process::exit::Exit;
use crate::process::postmaster::POLL_INTERVAL;
use crate::runner::Runner;
use crate::version::Feature;
use primacy_os::proc;
use rustix::process::{Resource, Signal, getrlimit};
use std::collections::BTreeMap;
use std::net::{Shutdown, TcpStream};
use std::os::fd::OwnedFd;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// Processes that have mapped less than this in total exit within a fraction of a second.
const SLOW_EXIT_BYTES: u64 = 4 << 30;

const CONTROL_TIMEOUT: Duration = Duration::from_secs(1);

/// How long the postmaster stays suspended for children that are only rejecting a new client.
const REJECTION_TIMEOUT: Duration = Duration::from_millis(300);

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

    /// Resumes a postmaster that an earlier agent may have suspended during its shutdown.
    pub fn resume_shutdown(&self) {
        if self.postmaster.is_stopping() {
            drop(self.postmaster.signal(Signal::CONT));
        }
    }

    /// Removes the `postmaster.pid` that such a shutdown leaves, which disturbs `pg_upgrade`. No process may be left.
    pub fn remove_stale_pid_file(&self) {
        if self.postmaster.is_stopping() && self.postmaster.pid().is_none() {
            drop(std::fs::remove_file(self.setup().data_dir.join("postmaster.pid")));
        }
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
        let mut sockets = BTreeMap::new();
        let has_autogroups = runner.has_autogroups();
        for Child { process, .. } in clients {
            sockets.extend(process.client_socket(setup.port).map(|socket| (process.pid, socket)));
            if has_autogroups {
                primacy_os::leave_one_cpu(process.pid.cast_signed());
            }
        }
        Some(EarlyCheckpoint { request, sockets })
    }

    /// Completes the requested shutdown, and kills the postmaster. Returns `None`, and leaves the rest to the postmaster, if a process
    /// has failed. Dropping the future does the same.
    pub(super) async fn checkpoint_early(&self, plan: EarlyCheckpoint, runner: &impl Runner) -> Option<()> {
        let postmaster = &self.postmaster;
        let began = Instant::now();
        while !postmaster.is_stopping() {
            sleep(POLL_INTERVAL).await;
        }
        await_exits(divide_children(postmaster)?.0, plan.sockets, runner).await?;
        // The kernel's list of children can have gaps while the postmaster reaps, so only that of a suspended one is proof.
        let (_suspension, others) = loop {
            let suspension = Suspension::begin(postmaster).await?;
            let (backends, others) = divide_children(postmaster)?;
            match timeout(REJECTION_TIMEOUT, await_exits(backends, BTreeMap::new(), runner)).await {
                Ok(ended) => break ended.map(|()| (suspension, others))?,
                Err(_) => drop(suspension),
            }
            sleep(REJECTION_TIMEOUT).await;
        };
        let sessions = began.elapsed();
        let checkpointer = others.iter().find(|child| child.kind == Kind::Checkpointer)?.process;
        checkpointer.signal(plan.request);
        self.await_checkpoint(checkpointer, &others).await?;
        let checkpoint = began.elapsed().saturating_sub(sessions);
        let readers = others.into_iter().filter(reads_wal).map(|child| child.process);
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

    async fn await_checkpoint(&self, checkpointer: Process, others: &[Child]) -> Option<()> {
        loop {
            // The checkpointer would wait forever for a WAL sender that has crashed.
            let has_failed = |child: &Child| matches!(child.process.exit(), Exit::Aborted | Exit::Crashed);
            let has_ended = checkpointer.exit() != Exit::Running || others.iter().any(has_failed);
            match self.setup().control(Instant::now() + CONTROL_TIMEOUT).await {
                Ok(control) if control.clean_primary => return Some(()),
                _ if has_ended => return None,
                _ => sleep(POLL_INTERVAL).await,
            }
        }
    }
}

/// The children that must have ended before the shutdown checkpoint, and the others.
fn divide_children(postmaster: &Postmaster) -> Option<(Vec<Process>, Vec<Child>)> {
    let mut backends = postmaster.processes()?;
    let mut others = postmaster.children().ok()?;
    others.retain(outlasts_checkpoint);
    backends.retain(|process| others.iter().all(|other| other.process != *process));
    Some((backends, others))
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
    async fn begin(postmaster: &Postmaster) -> Option<Suspension<'_>> {
        let reach = async |wanted| {
            while proc::state(postmaster.pid()?.unsigned_abs())? != wanted {
                sleep(POLL_INTERVAL / 4).await;
            }
            Some(())
        };
        // A postmaster that sleeps has reacted to every crash whose status it has collected.
        reach('S').await?;
        postmaster.signal(Signal::STOP).ok()?;
        *postmaster.is_suspended.lock() = true;
        let suspension = Suspension(postmaster);
        timeout(CONTROL_TIMEOUT, reach('T')).await.ok()?.map(|()| suspension)
    }
}

impl Drop for Suspension<'_> {
    fn drop(&mut self) {
        *self.0.is_suspended.lock() = false;
        drop(self.0.signal(Signal::CONT));
    }
}
