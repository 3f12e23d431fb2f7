//! Shutting the server down.

use super::{APART, LOOK};
use crate::{Error, Instant, Postgres, Runner};
use rustix::process::Signal;
use std::fs;
use std::time::Duration;
use tokio::time::{sleep, timeout_at};

/// For so long may walsenders send the shutdown checkpoint, and the archiver archive, once it is written. They end by
/// themselves then. A receiver, or an archive, that takes longer is waited for by nobody (hazard D10).
const GRACE: Duration = Duration::from_secs(1);

impl Postgres {
    /// Asks for an orderly shutdown, and waits for nothing.
    ///
    /// # Errors
    /// If the signal can't be sent.
    pub fn request_shutdown(&self) -> Result<(), Error> {
        self.signal(Signal::INT).map(drop)
    }

    /// Shuts down in order. Whoever hangs on when all is written is killed after a while: an archive command, or a
    /// walsender whose receiver says nothing. At the deadline, or without progress, everything is.
    /// So this ends with no process left, or fails.
    ///
    /// # Errors
    /// If processes are left even then.
    pub async fn stop(&self, runner: &impl Runner, by: Instant) -> Result<(), Error> {
        let logical = self.logical_senders(by).await;
        // Without a postmaster the others end by themselves, or are killed.
        self.request_shutdown()?;
        let gone = async {
            while self.postmaster_pid().is_some() || !matches!(runner.any_left().await, Ok(false)) {
                sleep(LOOK).await;
            }
        };
        let rested = async {
            loop {
                self.rests().await;
                self.await_senders(GRACE).await;
                // It may have been just about to start.
                if self.is_at_rest().await {
                    break;
                }
            }
            tracing::warn!("PostgreSQL is shut down, but not all of its processes end: kills them");
        };
        let ended = timeout_at(by, async {
            tokio::select! {
                biased;
                () = gone => true,
                () = rested => false,
                never = self.end_slow_senders(&logical) => match never {},
                error = self.stalled("shut down") => {
                    tracing::warn!(%error, "killing PostgreSQL; its next start will need crash recovery");
                    false
                }
            }
        });
        if !matches!(ended.await, Ok(true)) {
            runner.kill_all().await.map_err(Error::runner("kill PostgreSQL"))?;
        }
        Ok(())
    }

    /// Waits until `pg_control` says that it is shut down: then the last checkpoint is written, and no session is left.
    async fn rests(&self) {
        let control = self.setup().data_dir.join("global/pg_control");
        let mut known = None;
        loop {
            let written = fs::metadata(&control).and_then(|file| file.modified()).ok();
            if written.is_none() || written != known {
                known = written;
                if self.is_at_rest().await {
                    return;
                }
            }
            sleep(APART).await;
        }
    }

    async fn is_at_rest(&self) -> bool {
        let said = self.setup().control(Instant::now() + GRACE).await;
        said.is_ok_and(|control| control.clean)
    }
}
