//! Reads the server's count of data pages that failed their checksum.

use crate::error::Error;
use crate::handle::Postgres;
use tokio::time::Instant;

/// The state of data checksums on a running server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChecksumStatus {
    /// Whether `data_checksums` is on.
    pub enabled: bool,
    /// The failures in all databases since their statistics were last reset.
    pub failures: u64,
    /// The time of the last failure, in UTC.
    pub last_failure: Option<String>,
}

const QUERY: &str = "\
SELECT current_setting('data_checksums'), sum(checksum_failures), date_trunc('second', max(checksum_last_failure))
  FROM pg_stat_database";

impl Postgres {
    /// Queries the checksum statistics.
    ///
    /// # Errors
    /// If the server does not answer by the deadline.
    pub async fn checksum_status(&self, deadline: Instant) -> Result<ChecksumStatus, Error> {
        let mut row = self.sql.row("read the checksum statistics", QUERY, deadline).await?.into_iter();
        let mut next = || row.next().flatten();
        Ok(ChecksumStatus {
            enabled: next().as_deref() == Some("on"),
            failures: next().and_then(|failures| failures.parse().ok()).unwrap_or(0),
            last_failure: next(),
        })
    }
}
