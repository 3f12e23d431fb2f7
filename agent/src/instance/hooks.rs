//! Commands of the user's that belong to an order: others are only told ([`callbacks`](crate::daemon::callbacks)).

use super::{InstanceManager, STEP, failure};
use crate::host::clock::{instant, now};
use primacy_core::Span;
use primacy_core::instance::{Failure, Operation};
use primacy_postgres::{Instant, files};
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

/// In the data directory: the new cluster is still to be filled, or is just being.
const UNFILLED: &str = "primacy.unfilled";
const FILLING: &str = "primacy.filling";

/// A database may be restored from a dump.
const PATIENCE: Duration = Duration::from_secs(24 * 3_600);

/// A fence that is nearer comes from a lease that ends.
const HURRY: Span = Span::secs(2);

impl InstanceManager {
    /// `pre_promote`, which may prevent it: it makes sure that the former primary is off, say. The rest of the time is for the
    /// promotion.
    pub(super) async fn before_promotion(&self, order: &Operation) -> Result<(), Failure> {
        let event = "pre_promote";
        let Some(words) = self.settings.callbacks.get(event) else { return Ok(()) };
        tracing::info!("calls {event}");
        self.postgres.call(event, words, half_way(order)).await.map_err(failure)?;
        // It may have taken longer than the lease.
        if self.guard.is_armed(order.epoch).await { Ok(()) } else { Err(Failure::TooLate) }
    }

    /// `before_stop`, unless all time is needed for the stop. PostgreSQL is stopped whatever comes of it.
    pub(super) async fn before_stop(&self, order: &Operation) {
        let event = "before_stop";
        let Some(words) = self.settings.callbacks.get(event) else { return };
        if self.guard.fence().await.is_some_and(|fence| fence < now() + HURRY) {
            return tracing::warn!("the lease is about to end: doesn't call {event}");
        }
        tracing::info!("calls {event}");
        if let Err(error) = self.postgres.call(event, words, half_way(order)).await {
            tracing::error!(%error, "stops all the same");
        }
    }

    /// Notes down that a cluster is being made.
    pub(super) fn plan_filling(&self) {
        if self.settings.callbacks.contains_key("post_bootstrap")
            && let Err(error) = files::replace(&self.beside_data(UNFILLED), b"")
        {
            tracing::error!(%error, "post_bootstrap won't be called");
        }
    }

    /// `post_bootstrap`, once for a cluster. It may take its time, so nothing waits for it.
    pub(super) fn fill(&self) {
        let event = "post_bootstrap";
        let (unfilled, filling) = (self.beside_data(UNFILLED), self.beside_data(FILLING));
        let Some(words) = self.settings.callbacks.get(event).filter(|_| unfilled.exists()) else { return };
        // Half of it done twice may be worse than half of it done.
        if let Err(error) = fs::rename(unfilled, &filling) {
            return tracing::error!(%error, "doesn't call {event}: it might be called again");
        }
        let (postgres, words) = (self.postgres(), words.clone());
        tokio::spawn(async move {
            tracing::info!("calls {event}");
            match postgres.call_with_dsn(event, &words, Instant::now() + PATIENCE).await {
                Ok(()) => tracing::info!("{event} has done its work"),
                Err(error) => tracing::error!(%error, "isn't called again: do by hand what is missing"),
            }
            let _ = fs::remove_file(filling);
        });
    }

    /// Says so if an agent before this one has ended before it was done. It isn't called in a later life, in which the database may
    /// be in use.
    pub(super) fn look_for_half_filled(&self) {
        let left = [UNFILLED, FILLING].map(|name| fs::remove_file(self.beside_data(name)).is_ok());
        if left.contains(&true) {
            tracing::error!(
                "post_bootstrap may have been cut off, and isn't called again: look what is missing"
            );
        }
    }

    fn beside_data(&self, name: &str) -> PathBuf {
        self.settings.postgres.data_dir.join(name)
    }
}

fn half_way(order: &Operation) -> Instant {
    let now = now();
    instant(now) + Duration::from_micros(order.until.since(now).min(STEP).0 / 2)
}
