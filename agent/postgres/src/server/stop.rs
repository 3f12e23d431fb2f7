//! Shutting the server down.

use crate::error::Error;
use crate::handle::Postgres;
use crate::process::postmaster::{POLL_INTERVAL, SCAN_INTERVAL, UrgentPoll};
use crate::runner::Runner;
use crate::settings::Settings;
use crate::settings::Upstream;
use rustix::process::Signal;
use std::convert::Infallible;
use std::fs;
use std::future::pending;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};

/// How long WAL senders and the archiver may continue after the shutdown checkpoint. Healthy ones exit within
/// this time; a slow standby or archive must not delay a switchover.
const GRACE: Duration = Duration::from_secs(1);

impl Postgres {
    /// Requests a fast shutdown without waiting for it.
    ///
    /// # Errors
    /// If the signal cannot be sent.
    pub(crate) fn request_shutdown(&self) -> Result<(), Error> {
        self.postmaster.signal(Signal::INT).map(drop)
    }

    /// Performs a fast shutdown and waits until no process is left.
    ///
    /// Processes that remain after the shutdown checkpoint, such as an archive command or the WAL sender of
    /// an unresponsive standby, are killed after a grace period. All processes are killed at the deadline, or
    /// when the shutdown stalls.
    ///
    /// # Errors
    /// If the processes cannot be signaled or killed.
    pub async fn stop(&self, runner: &impl Runner, deadline: Instant) -> Result<(), Error> {
        self.stop_for(&[], runner, deadline).await
    }

    /// Like [`Postgres::stop`], on a primary that one of the members `successors` is going to replace. The grace period lasts
    /// longer while none of them has confirmed all WAL. The shutdown does not wait for the kernel to free the backends' memory.
    ///
    /// # Errors
    /// As [`Postgres::stop`].
    pub async fn stop_for(
        &self,
        successors: &[(String, Upstream)],
        runner: &impl Runner,
        deadline: Instant,
    ) -> Result<(), Error> {
        let logical = self.logical_senders(deadline).await;
        let hands_over = !successors.is_empty();
        let successors = self.senders_of(successors, deadline).await;
        let early = hands_over.then(|| self.plan_early_checkpoint(runner)).flatten();
        let senders: Vec<_> = successors.iter().map(|(sender, _)| *sender).collect();
        // If the postmaster is already gone, its children exit by themselves or are killed below.
        self.request_shutdown()?;
        let gone = async {
            let poll = UrgentPoll::start();
            while self.postmaster.pid().is_some() || !matches!(runner.any_left().await, Ok(false)) {
                poll.pause().await;
            }
        };
        let shortened = async {
            if let Some(plan) = early {
                self.checkpoint_early(plan, runner).await;
            }
            pending::<Infallible>().await
        };
        let lingering = async {
            loop {
                wait_for_clean_shutdown(&self.setup()).await;
                self.postmaster.await_senders(GRACE).await;
                self.await_successor(&successors).await;
                // `pg_control` also shows a clean shutdown while a server is just starting, so check again.
                if is_shut_down(&self.setup()).await {
                    break;
                }
            }
            tracing::warn!(
                "PostgreSQL has written its shutdown checkpoint, but some processes have not exited; killing them"
            );
        };
        let ended = timeout_at(deadline, async {
            tokio::select! {
                biased;
                () = gone => true,
                () = lingering => false,
                never = shortened => match never {},
                never = self.postmaster.end_slow_senders(&logical, &senders) => match never {},
                never = self.end_lost_senders() => match never {},
                error = self.stalled("shut down") => {
                    tracing::warn!(%error, "killing PostgreSQL; its next start will need crash recovery");
                    false
                }
            }
        });
        let ended = ended.await;
        if ended.is_err() {
            tracing::warn!("PostgreSQL has not shut down in time; killing it");
        }
        if !matches!(ended, Ok(true)) {
            runner.kill_all().await.map_err(Error::runner("kill PostgreSQL"))?;
        }
        Ok(())
    }
}

/// Waits until `pg_control` shows a clean shutdown: the shutdown checkpoint is written, and no session is
/// left. The file is decoded while the postmaster still frees its memory, and the next probe reuses the result.
async fn wait_for_clean_shutdown(settings: &Settings) {
    let read = || fs::read(settings.control_path()).ok();
    let mut last = read();
    let began = Instant::now();
    let mut is_checked = false;
    loop {
        sleep(if began.elapsed() < GRACE { POLL_INTERVAL } else { SCAN_INTERVAL }).await;
        let current = read();
        if current != last || began.elapsed() >= GRACE && (!is_checked || current.is_none()) {
            last = current;
            is_checked = true;
            if is_shut_down(settings).await {
                return;
            }
        }
    }
}

async fn is_shut_down(settings: &Settings) -> bool {
    let output = settings.control(Instant::now() + GRACE).await;
    output.is_ok_and(|control| control.clean)
}
