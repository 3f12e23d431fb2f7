//! Ends the client sessions that a stale route may have led to a standby.

use crate::error::Error;
use crate::handle::Postgres;
use crate::util::quoting::literal;
use tokio::time::Instant;

/// Matches the `application_name` of backup tools, which can be idle between the steps of a backup.
const BACKUP_TOOLS: &str = "^(pg_dump|pg_rewind|pg_probackup|pgbackrest|barman|wal-g)";

/// The result of [`Postgres::end_sessions_before`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OldSessions {
    /// The sessions that were told to end.
    pub ended: u64,
    /// The sessions that are still in a transaction from before the cutoff.
    pub busy: u64,
}

impl Postgres {
    /// Ends a standby's TCP client sessions that began before `cutoff_us`, in microseconds since the Unix epoch. Does nothing
    /// on a primary.
    ///
    /// A transaction from before the cutoff may finish, so repeat the call while sessions are [busy](OldSessions::busy).
    /// Replication, backups and the sessions of the agents of `members` are never ended.
    ///
    /// # Errors
    /// If the server does not answer by the deadline.
    pub async fn end_sessions_before(
        &self,
        cutoff_us: i64,
        members: &[&str],
        deadline: Instant,
    ) -> Result<OldSessions, Error> {
        let roles =
            [&self.setup().superuser.name, &self.setup().rewind.name].map(|role| literal(role)).join(", ");
        let agents = Vec::from_iter(members.iter().chain(&["primacy"]).map(|name| literal(name))).join(", ");
        let statement = format!(
            "WITH clients AS (
               SELECT pid, (xact_start < cutoff) IS TRUE AS busy
                 FROM pg_stat_get_activity(NULL), to_timestamp({cutoff_us} / 1e6) AS cutoff
                WHERE pg_is_in_recovery() AND backend_type = 'client backend' AND client_addr IS NOT NULL
                  AND backend_start < cutoff
                  AND application_name !~* '{BACKUP_TOOLS}' AND query !~* 'pg_(backup_(start|stop)|(start|stop)_backup)'
                  AND NOT (pg_get_userbyid(usesysid) IN ({roles}) AND application_name IN ({agents})))
             SELECT count(CASE WHEN NOT busy THEN pg_terminate_backend(pid) END), count(*) FILTER (WHERE busy) FROM clients"
        );
        let mut row = self.sql.row("end old client sessions", &statement, deadline).await?.into_iter();
        let mut count = || row.next().flatten().and_then(|count| count.parse().ok()).unwrap_or(0);
        Ok(OldSessions { ended: count(), busy: count() })
    }
}
