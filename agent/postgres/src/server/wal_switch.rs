//! Starts a new WAL segment before a switchover.
//!
//! A standby always resumes streaming at the start of a segment. After a promotion it therefore receives the current segment
//! twice more, once on each timeline, and the commits of a synchronous primary wait for that.

use crate::error::Error;
use crate::handle::Postgres;
use crate::process::postmaster::wait;
use std::time::Duration;
use tokio::time::Instant;

/// The longest that the switch, and its replication, may delay a switchover.
const TIMEOUT: Duration = Duration::from_millis(500);

/// Switches if a standby streams and more than 2 MB of the segment are used. The next segment must exist already, because
/// creating it would block commits, or crash the server if the disk is full.
const SWITCH: &str = "\
SELECT (SELECT pg_switch_wal()
          FROM pg_current_wal_insert_lsn() AS lsn, pg_size_bytes(current_setting('wal_segment_size')) AS size
         WHERE (lsn - '0/0') % size > 2097152
           AND (pg_stat_file('pg_wal/' || pg_walfile_name(lsn + size), true)).size IS NOT NULL
           AND EXISTS (SELECT FROM pg_stat_get_wal_senders() WHERE state = 'streaming'))";

impl Postgres {
    /// Starts a new segment on a primary if that shortens the next promotion, and waits briefly until the standbys have the old
    /// one. Returns whether it did.
    ///
    /// # Errors
    /// If the server does not answer in time.
    pub async fn switch_wal_for_promotion(&self, deadline: Instant) -> Result<bool, Error> {
        let deadline = deadline.min(Instant::now() + TIMEOUT);
        if self.sql.value("switch the WAL segment", SWITCH, deadline).await?.is_empty() {
            return Ok(false);
        }
        let lsn =
            self.sql.value("read the WAL position", "SELECT pg_current_wal_flush_lsn()", deadline).await?;
        let behind = format!(
            "SELECT count(*) FROM pg_stat_get_wal_senders() JOIN pg_stat_get_activity(NULL) USING (pid) \
             WHERE datid IS NULL AND flush_lsn < '{lsn}'"
        );
        while self.sql.value("wait for the standbys", &behind, deadline).await.is_ok_and(|count| count != "0")
        {
            if wait(deadline, "wait for the standbys").await.is_err() {
                break;
            }
        }
        Ok(true)
    }
}
