//! Delayed standbys (`recovery_min_apply_delay`).

use crate::error::Error;
use crate::handle::Postgres;
use crate::lsn::parse_lsn;
use tokio::time::Instant;

/// The state of a standby's replay delay.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DelayStatus {
    /// A delay is set, in any configuration file.
    pub configured: bool,
    /// Replay is waiting for the delay of a commit to pass.
    pub waiting: bool,
    /// The end of the replayed WAL.
    pub replayed: u64,
}

const QUERY: &str = "SELECT current_setting('recovery_min_apply_delay') <> '0', pg_last_wal_replay_lsn(), \
    EXISTS (SELECT FROM pg_stat_get_activity(NULL) WHERE wait_event = 'RecoveryApplyDelay')";

impl Postgres {
    /// Queries the replay delay of the running standby.
    ///
    /// # Errors
    /// If the server does not answer by the deadline.
    pub async fn delay_status(&self, deadline: Instant) -> Result<DelayStatus, Error> {
        let row = self.sql.row("query the replay delay", QUERY, self.sql.brief_deadline(deadline)).await?;
        let column = |at: usize| row.get(at);
        Ok(DelayStatus {
            configured: column(0) == Some("t"),
            replayed: column(1).and_then(parse_lsn).unwrap_or_default(),
            waiting: column(2) == Some("t"),
        })
    }
}
