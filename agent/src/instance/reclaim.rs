//! Clones onto a volume that cannot hold both the new data directory and those that were set aside.
//!
//! A directory is deleted as late as possible, and only if the leader has all of its transactions.

use super::{InstanceManager, saved};
use primacy_core::store::View;
use primacy_core::{Epoch, Lsn, Position, rejoin};
use primacy_postgres::{Error, Instant, SetAside, Upstream};
use std::convert::Infallible;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;

/// Space that must be left after a clone for the standby to run.
const RESERVE: u64 = 128 << 20;

/// With more free space than this, nothing is deleted yet.
const PLENTY: u64 = 2 << 30;

const POLL: Duration = Duration::from_millis(250);

impl InstanceManager {
    /// Clones `source`, making room if necessary.
    pub(super) async fn clone_with_room(
        &self,
        source: &Upstream,
        identity: &serde_json::Value,
        by: Instant,
    ) -> Result<(), Error> {
        let result = tokio::select! {
            biased;
            result = self.postgres.clone_from(source, identity, by) => result,
            never = self.watch_space(by) => match never {},
        };
        match result {
            // The volume may also be that of the WAL or of a tablespace.
            Err(error)
                if error.to_string().contains("No space left on device") && !self.reclaim(by).await =>
            {
                let kept: Vec<_> =
                    self.postgres.asides()?.iter().map(|it| it.path.display().to_string()).collect();
                if kept.is_empty() {
                    return Err(error);
                }
                Err(Error::Unfit(format!(
                    "{error}. Not deleted, because the leader may lack some of the data: {}. Save what you need and \
                     delete it, or enlarge the volume",
                    kept.join(", ")
                )))
            }
            Ok(()) => {
                while self.has_less_than(RESERVE).await && self.reclaim(by).await {}
                Ok(())
            }
            Err(error) => Err(error),
        }
    }

    async fn watch_space(&self, by: Instant) -> Infallible {
        loop {
            tokio::time::sleep(POLL).await;
            // The total is known only once the source sends data.
            let left =
                self.postgres.progress().and_then(|it| Some(it.total_bytes?.saturating_sub(it.done_bytes)));
            if let Some(left) = left
                && self.has_less_than((left + RESERVE).min(PLENTY)).await
            {
                self.reclaim(by).await;
            }
        }
    }

    async fn has_less_than(&self, bytes: u64) -> bool {
        let postgres = self.postgres.clone();
        spawn_blocking(move || postgres.space().is_ok_and(|space| space.free < bytes)).await.unwrap_or(false)
    }

    /// Deletes the oldest redundant directory. Returns whether there was one.
    async fn reclaim(&self, by: Instant) -> bool {
        let Some(view) = self.board.lock().node.as_ref().map(|node| node.view().clone()) else {
            return false;
        };
        let (postgres, runtime) = (self.postgres.clone(), Handle::current());
        let removed = spawn_blocking(move || {
            let Some(copy) = postgres.asides()?.into_iter().find(|copy| is_redundant(&view, copy)) else {
                return Ok(false);
            };
            tracing::warn!(
                path = %copy.path.display(),
                "deleting a data directory that was set aside: the clone needs the space, and it holds no recoverable \
                 transaction that the leader lacks"
            );
            runtime.block_on(postgres.remove_aside(&copy, by)).map(|()| true)
        });
        removed.await.unwrap_or(Ok(false)).unwrap_or_else(|error: Error| {
            tracing::warn!(%error, "could not make room for the clone");
            false
        })
    }
}

fn is_redundant(view: &View, copy: &SetAside) -> bool {
    let aside = &copy.manifest.aside;
    if copy.was_started() {
        return false;
    }
    if aside.partial {
        // Only an interrupted rewind has a lineage; it was already discarding the diverged transactions, and has
        // reported them. Other incomplete directories are of unknown origin.
        return !aside.lineage.is_empty();
    }
    let harmless =
        aside.loss.as_ref().filter(|it| it.transactions + it.prepared == 0 && it.missing.is_empty());
    let (Some(end), Ok(Some(saved))) = (harmless.map(|it| it.fork).or(aside.end), saved::read(&copy.path))
    else {
        return false;
    };
    rejoin::is_redundant(view, &saved, Position { epoch: Epoch(end.timeline), lsn: Lsn(end.lsn) })
}
