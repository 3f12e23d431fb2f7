//! Checkpoints that may take as long as they make progress.

use crate::error::Error;
use crate::handle::Postgres;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

const WHAT: &str = "checkpoint";

/// A checkpoint that finishes within this time leaves little for the shutdown checkpoint to write.
const SHORT: Duration = Duration::from_millis(100);

impl Postgres {
    /// Writes a checkpoint.
    ///
    /// # Errors
    /// If it stalls or is not done by the deadline; the server continues it then.
    pub async fn checkpoint(&self, deadline: Instant) -> Result<(), Error> {
        let written = async {
            let turn = timeout_at(deadline, Arc::clone(&self.sql.pool.checkpoint).lock_owned()).await;
            let turn = turn.map_err(|_| Error::TimedOut(WHAT))?;
            let postgres = self.clone();
            let statement = tokio::spawn(async move {
                let _turn = turn;
                postgres.sql.execute(WHAT, "CHECKPOINT", deadline).await
            });
            statement.await.unwrap_or_else(|why| Err(Error::io(WHAT)(why.into())))
        };
        tokio::select! {
            biased;
            written = written => written,
            stalled = self.stalled("write a checkpoint") => Err(stalled),
        }
    }

    /// Repeats checkpoints until one takes at most 100 ms, or is less than 25% faster than the previous
    /// one.
    ///
    /// # Errors
    /// As for [`Postgres::checkpoint`].
    pub async fn checkpoint_until_short(&self, deadline: Instant) -> Result<(), Error> {
        let mut previous = Duration::MAX;
        loop {
            let began = Instant::now();
            self.checkpoint(deadline).await?;
            let took = began.elapsed();
            if took <= SHORT || took > previous / 4 * 3 {
                return Ok(());
            }
            previous = took;
        }
    }
}
