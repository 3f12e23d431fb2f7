//! Finds commits that the archive does not cover although no file is pending: archiving has ended, or their segment is incomplete.
//!
//! The superuser's role setting `primacy.archived` records that the database has been archived. Unlike the configuration and the
//! agent's files, it survives both a restore on new hosts and `pg_upgrade`.

use crate::datadir::commit_times::commit_time;
use crate::error::Error;
use crate::handle::Postgres;
use crate::lsn::{Position, parse_lsn};
use tokio::time::Instant;

const QUERY: &str = "\
SELECT current_setting('archive_mode') <> 'off',
       coalesce(nullif(current_setting('archive_library', true), ''), current_setting('archive_command')),
       (SELECT min(setrole::regrole::text) FROM pg_db_role_setting
         WHERE setdatabase = 0 AND 'primacy.archived=on' = ANY (setconfig)),
       extract(epoch FROM current_setting('archive_timeout')::interval)::bigint,
       pg_size_bytes(current_setting('wal_segment_size')), lsn, left(pg_walfile_name(lsn), 8)
  FROM (SELECT CASE WHEN NOT pg_is_in_recovery() THEN pg_current_wal_flush_lsn() END) AS wal (lsn)";

/// The usual values of `archive_command` that discard WAL.
const DISCARDING: [&str; 6] = ["true", "/bin/true", "/usr/bin/true", ":", "exit 0", "cd ."];

/// The option of `pg_waldump` that bounds the search for the first commit of a segment.
const RECORD_LIMIT: &str = "--limit=10000";

/// The extent to which a running server's commits reach the archive.
#[derive(Clone, Debug, Default)]
pub struct Coverage {
    /// Set if the database was archived and no longer is: the role that has the record, as an SQL identifier.
    pub ended: Option<String>,
    /// The record is to be written once `archive_command` is in effect.
    pub awaits_command: bool,
    /// `archive_timeout`.
    pub timeout_seconds: u64,
    /// On an archiving primary, the time of the first commit in the current segment, in seconds since 1970.
    pub unarchived_since: Option<u64>,
    /// The start of that segment.
    segment: Option<Position>,
    /// The LSN up to which it was searched.
    searched: u64,
}

impl Postgres {
    /// Determines the coverage, given the previous result, and records in the database that an archiving primary is archived. A
    /// segment is read only if it was already current at the previous call, which spares a busy server.
    ///
    /// # Errors
    /// If a statement fails, or `pg_waldump` cannot be run.
    pub async fn archive_coverage(&self, previous: &Coverage, deadline: Instant) -> Result<Coverage, Error> {
        let row = self.sql.row("read the archive settings", QUERY, deadline).await?;
        let text = |column: usize| row.get(column);
        let number = |column| text(column)?.parse::<u64>().ok();
        let command = text(1).unwrap_or_default().trim();
        let role = text(2);
        let mut coverage = Coverage { timeout_seconds: number(3).unwrap_or(0), ..Coverage::default() };
        if text(0) != Some("t") || DISCARDING.contains(&command) {
            return Ok(Coverage { ended: role.map(str::to_owned), ..coverage });
        }
        let timeline = text(6).and_then(|digits| u32::from_str_radix(digits, 16).ok());
        let (Some(size), Some(end), Some(timeline)) = (number(4), text(5).and_then(parse_lsn), timeline)
        else {
            return Ok(coverage);
        };
        coverage.awaits_command = role.is_none() && command.is_empty();
        if role.is_none() && !command.is_empty() {
            let statement = "ALTER ROLE SESSION_USER SET primacy.archived = 'on'";
            self.sql.execute("record that the database is archived", statement, deadline).await?;
        }
        let start = Position { timeline, lsn: end - end % size };
        coverage.segment = Some(start);
        if previous.segment == coverage.segment && end > start.lsn {
            coverage.unarchived_since = previous.unarchived_since;
            coverage.searched = end;
            if previous.unarchived_since.is_none() && previous.searched != end {
                let dump = self.setup().dump_transactions(&self.setup().wal_dir(), start, end, size);
                // The exit status is ignored, because the last record may be incomplete.
                let mut first = None;
                dump.arg(RECORD_LIMIT)
                    .stream_lines(deadline, |line| first = first.or_else(|| commit_time(line)))
                    .await?;
                coverage.unarchived_since = first.and_then(|time| time.as_second().try_into().ok());
            }
        }
        Ok(coverage)
    }
}
