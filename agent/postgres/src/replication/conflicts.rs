//! Finds and terminates the sessions for which a standby's replay waits. With `max_standby_streaming_delay = -1` it waits forever.

use crate::error::Error;
use crate::handle::Postgres;
use crate::process::children::Kind;
use crate::server::config::sync_standbys::SyncStandbys;
use crate::settings::Upstream;
use rustix::process::Signal;
use serde::Deserialize;
use tokio::time::Instant;

/// The startup process, if it waits for a session. PostgreSQL 19 calls the wait for a buffer pin `BufferCleanup`.
const CONFLICT: &str = "\
SELECT pid, wait_event_type, wait_event FROM pg_stat_get_activity(NULL) WHERE backend_type = 'startup'
   AND (wait_event LIKE 'RecoveryConflict%' OR wait_event_type IN ('Lock', 'BufferPin') OR wait_event = 'BufferCleanup')";

/// Whether a `client` is in a transaction. The start is unknown without `track_activities`.
pub(super) const IN_TRANSACTION: &str = "(xact_start IS NOT NULL OR backend_xmin IS NOT NULL)";

/// Whether a `client` can be the cause of the `conflict`. A session that pins a buffer also has a lock on its relation.
/// `pg_blocking_pids` knows nothing about the startup process.
const MAY_BLOCK: &str = "\
CASE WHEN conflict.wait_event_type = 'Lock' THEN client.pid IN (
            SELECT held.pid FROM pg_lock_status() AS held JOIN pg_lock_status() AS wanted USING (database, relation)
             WHERE held.granted AND NOT wanted.granted AND wanted.pid = conflict.pid)
     WHEN conflict.wait_event = 'RecoveryConflictSnapshot' THEN backend_xmin IS NOT NULL
     WHEN conflict.wait_event LIKE 'Buffer%' THEN client.pid IN (SELECT pid FROM pg_lock_status() WHERE relation > 0)
     ELSE xact_start IS NOT NULL END";

#[derive(Deserialize)]
struct Terminated {
    pid: u32,
    application: Option<String>,
    query: Option<String>,
}

impl Postgres {
    /// Whether replay waits for a session.
    ///
    /// # Errors
    /// If the server does not answer by the deadline.
    pub async fn has_recovery_conflict(&self, deadline: Instant) -> Result<bool, Error> {
        let query = format!("SELECT EXISTS ({CONFLICT})");
        let deadline = self.sql.brief_deadline(deadline);
        Ok(self.sql.value("check for recovery conflicts", &query, deadline).await? == "t")
    }

    /// Terminates and logs up to `count` sessions for which replay may be waiting, and returns their number. PostgreSQL reveals only the
    /// holders of locks, so in other conflicts the oldest snapshots come first.
    ///
    /// # Errors
    /// If the server does not answer by the deadline.
    pub async fn end_recovery_conflict(&self, count: u32, deadline: Instant) -> Result<usize, Error> {
        self.terminate_readers(MAY_BLOCK, count, "commits wait for this standby to reconnect", deadline).await
    }

    pub(super) async fn terminate_readers(
        &self,
        condition: &str,
        count: u32,
        reason: &str,
        deadline: Instant,
    ) -> Result<usize, Error> {
        let what = "terminate sessions that block replay";
        // The query is escaped, because its database may have another encoding.
        let statement = format!(
            "WITH chosen AS MATERIALIZED (SELECT client.pid, application_name AS application, \
                    encode(substr(convert_to(query, 'SQL_ASCII'), 1, 200), 'escape') AS query \
               FROM pg_stat_get_activity(NULL) AS client, ({CONFLICT}) AS conflict \
              WHERE backend_type = 'client backend' AND client.pid <> pg_backend_pid() AND {condition} \
              ORDER BY age(backend_xmin) DESC, xact_start LIMIT {count}) \
             SELECT json_agg(chosen) FROM chosen WHERE pg_terminate_backend(pid)"
        );
        let rows = self.sql.value(what, &statement, self.sql.brief_deadline(deadline)).await?;
        let sessions: Vec<Terminated> = serde_json::from_str(&rows).unwrap_or_default();
        for Terminated { pid, application, query } in &sessions {
            tracing::warn!(
                pid,
                application,
                query,
                "terminated a session to let WAL replay continue, because {reason}"
            );
        }
        Ok(sessions.len())
    }

    /// Makes replay check whether its conflict has ended. It otherwise does so only once a second.
    pub fn wake_replay(&self) {
        self.postmaster
            .children_of_kind(Kind::Startup)
            .for_each(|startup| startup.process.signal(Signal::USR1));
    }

    /// The standbys for which the commits of `source` wait, whoever has set them. The names are in lowercase, and may include `*`.
    ///
    /// # Errors
    /// If `source` accepts no replication connection from this member.
    pub async fn sync_standbys_of(
        &self,
        source: &Upstream,
        deadline: Instant,
    ) -> Result<SyncStandbys, Error> {
        let text =
            self.setup().replication_command(source, "SHOW synchronous_standby_names", deadline).await?;
        let (head, names) = text.split_once('(').unwrap_or((if text.is_empty() { "0" } else { "1" }, &text));
        Ok(SyncStandbys {
            members: names.split(',').map(|name| name.trim_matches([' ', '"', ')']).to_lowercase()).collect(),
            needed: head.trim_matches(|it: char| !it.is_ascii_digit()).parse().unwrap_or(1),
        })
    }
}
