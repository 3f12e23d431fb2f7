//! The statements that a backup and a restore need on the primary.

use crate::error::Error;
use crate::handle::Postgres;
use crate::lsn::{Position, parse_lsn};
use crate::util::quoting::literal;
use tokio::time::Instant;

impl Postgres {
    /// The running server's `archive_command`; `None` while `archive_mode` is off.
    ///
    /// # Errors
    /// If the server does not answer in time.
    pub async fn active_archive_command(&self, deadline: Instant) -> Result<Option<String>, Error> {
        let query =
            "SELECT current_setting('archive_command') WHERE current_setting('archive_mode') <> 'off'";
        let row = self.sql.read_row("read archive_command", &format!("SELECT ({query})"), deadline).await?;
        Ok(row.into_iter().next().flatten())
    }

    /// The databases that have a line feed in their name, each as a JSON string and separated by commas; `None` if there is none.
    ///
    /// # Errors
    /// If the server does not answer in time.
    pub async fn databases_with_line_feed(&self, deadline: Instant) -> Result<Option<String>, Error> {
        let query = "SELECT string_agg(to_json(datname)::text, ', ') FROM pg_database WHERE strpos(datname, chr(10)) > 0";
        let row = self.sql.read_row("list the databases", query, deadline).await?;
        Ok(row.into_iter().next().flatten())
    }

    /// Writes a checkpoint if `pg_control` still has the timeline from before a promotion. pgBackRest refuses such a server.
    ///
    /// # Errors
    /// If the server is a standby, or does not finish in time.
    pub async fn record_timeline(&self, deadline: Instant) -> Result<(), Error> {
        const WHAT: &str = "read the timeline of the last checkpoint";
        let query = "SELECT lpad(upper(to_hex(timeline_id)), 8, '0') = left(pg_walfile_name(pg_current_wal_insert_lsn()), 8) \
                     FROM pg_control_checkpoint()";
        let row = self.sql.read_row(WHAT, query, deadline).await?;
        if row.into_iter().next().flatten().as_deref() == Some("t") {
            return Ok(());
        }
        self.checkpoint(deadline).await
    }

    /// Commits a transaction, creates a restore point and completes the WAL segment. Once that is archived, every earlier time is a
    /// valid recovery target, because PostgreSQL stops only at a later commit. Returns the ends of the restore point and of the segment's WAL.
    ///
    /// # Errors
    /// If the server is a standby, or does not answer in time.
    pub async fn mark_wal(&self, name: &str, deadline: Instant) -> Result<(Position, Position), Error> {
        const WHAT: &str = "create a restore point";
        let position = async |call: &str| {
            // The commit before the switch also gives a recovery to the restore point's LSN a record to stop at.
            self.sql.execute(WHAT, "SELECT pg_current_xact_id()", deadline).await?;
            let query = format!("SELECT lsn || ' ' || pg_walfile_name(lsn) FROM {call} AS lsn");
            let result = self.sql.value(WHAT, &query, deadline).await?;
            let parse = |(lsn, file): (&str, &str)| {
                Some(Position {
                    timeline: u32::from_str_radix(file.get(..8)?, 16).ok()?,
                    lsn: parse_lsn(lsn)?,
                })
            };
            result
                .split_once(' ')
                .and_then(parse)
                .ok_or_else(|| Error::Unfit(format!("{WHAT}: unexpected result {result}")))
        };
        Ok((
            position(&format!("pg_create_restore_point({})", literal(name))).await?,
            position("pg_switch_wal()").await?,
        ))
    }
}
