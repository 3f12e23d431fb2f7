//! Restarts the local etcd so that it reads the trusted certificates again, or drops a temporary option.
//!
//! The supervisor stops the process. No other thread may open `etcd.pid`: a new etcd would inherit the descriptor, and lose its
//! lock when `exec` closes that.

use super::command_line::Options;
use super::local::{LEFT, LocalEtcd};
use super::lock::{self, Lock, TASK_TIMEOUT};
use super::observer::{Observer, TIMEOUT};
use super::program::Program;
use super::versions::{must_shorten_log, next_program};
use anyhow::{Context as _, ensure};
use primacy_core::policy::etcd::membership::Change;
use primacy_member::settings::Settings;
use rustix::process::Pid;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

const RETRY_DELAY: Duration = Duration::from_millis(300);

/// How long to wait for the lock, and for the other members to become healthy. An abandoned lock expires within this time.
const PATIENCE: Duration = lock::TTL.saturating_add(Duration::from_secs(5));

/// The least time between the end of an upgrade and the next restart.
const UPGRADE_PAUSE: Duration = Duration::from_secs(60);

/// The process that the supervisor has last started or found, and the channel that makes it restart that process.
fn supervised() -> MutexGuard<'static, Option<(Pid, oneshot::Sender<()>)>> {
    static SUPERVISED: Mutex<Option<(Pid, oneshot::Sender<()>)>> = Mutex::new(None);
    SUPERVISED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Completes when the supervisor has to restart the process `pid`.
pub(super) async fn requested(pid: Pid) {
    let (sender, request) = oneshot::channel();
    *supervised() = Some((pid, sender));
    if request.await.is_err() {
        std::future::pending().await
    }
}

/// Ends the frequent Raft snapshots once an upgrade no longer needs them. Never returns.
pub(super) async fn end_short_log(local: LocalEtcd) {
    let mut was_due = false;
    loop {
        sleep(UPGRADE_PAUSE).await;
        let is_due = Options::load(&local.config.data_dir).is_some_and(|options| options.shortens_log)
            && local.roster().is_some_and(|roster| roster.members.len() >= 3)
            // Another program is the operator's next step of the upgrade.
            && Program::of(&local.config).is_ok_and(|it| it.series.removes_v2_entries() && !must_shorten_log(&local, &it));
        if std::mem::replace(&mut was_due, is_due)
            && is_due
            && let Err(error) = restart(&local.settings, false).await
        {
            tracing::debug!("could not restart etcd after its upgrade: {error:#}");
        }
    }
}

/// Makes this agent's supervisor restart etcd, unless the host has no member, and waits until the new process is healthy.
///
/// # Errors
/// If the others would have no quorum, unless the caller `tolerates_outage`, or if the member does not return.
pub async fn restart(settings: &Settings, tolerates_outage: bool) -> anyhow::Result<()> {
    let Some(local) = LocalEtcd::of(settings) else { return Ok(()) };
    let is_running = supervised().as_ref().is_some_and(|(_, request)| !request.is_closed());
    if local.has_marker(LEFT) || !(is_running || local.has_data()?) {
        return Ok(());
    }
    // The program may have been replaced by one that must not start.
    next_program(&local)?;
    let deadline = Instant::now() + PATIENCE;
    let lock = loop {
        match Lock::acquire(&local).await {
            Ok(None) | Err(_) if Instant::now() < deadline => sleep(RETRY_DELAY).await,
            lock => {
                break lock?
                    .context("an agent holds etcd's maintenance lock, which expires within two minutes")?;
            }
        }
    };
    let result = timeout(TASK_TIMEOUT, replace(&local, tolerates_outage)).await;
    lock.release().await;
    result.context("its etcd has not become healthy after a restart; see `primacy etcd status`")?
}

async fn replace(local: &LocalEtcd, tolerates_outage: bool) -> anyhow::Result<()> {
    let mut observer = Observer::new(local)?;
    let deadline = Instant::now() + PATIENCE;
    loop {
        let seen = observer.observe(local.roster().as_ref(), TIMEOUT).await;
        let view = &seen.view;
        if seen.local_id.is_some_and(|me| view.has_quorum_without(me)) {
            if let Some(successor) =
                view.successor(seen.primary.as_deref()).filter(|_| view.leader == seen.local_id)
            {
                // If this fails, etcd itself hands over when it stops.
                let _ = observer.apply(&seen, Change::MoveLeader(successor)).await;
            }
            break;
        }
        if tolerates_outage && view.leader.is_some() {
            break;
        }
        ensure!(
            Instant::now() < deadline,
            "etcd would have no quorum while this member restarts, and the primary could stop; start all members, turn \
             failsafe_mode on, or run `primacy pause`"
        );
        sleep(RETRY_DELAY).await;
    }
    tracing::info!("restarting etcd, because its trusted certificates or its options have changed");
    let old = supervised().take().and_then(|(pid, request)| request.send(()).ok().map(|()| pid));
    let old = old.context("its etcd is not running; see its log")?;
    loop {
        sleep(RETRY_DELAY).await;
        if supervised().as_ref().is_none_or(|(pid, _)| *pid == old) {
            continue;
        }
        let seen = observer.observe(local.roster().as_ref(), TIMEOUT).await;
        if seen.local_id.and_then(|me| seen.view.member(me)).is_some_and(|me| seen.view.is_healthy(me)) {
            return Ok(());
        }
    }
}
