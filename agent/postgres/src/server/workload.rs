//! Reads the conditions that stop the applications of a running server: used-up connections, lock queues, WAL that slots retain, and
//! old transaction IDs.

use crate::error::Error;
use crate::handle::Postgres;
use crate::sql::Sessions;
use crate::sql::session::{Libraries, Repeat, session_config};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// The state of a server's sessions and slots. Agents of different releases exchange it, so a new field needs a default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Workload {
    /// The client sessions.
    pub connections: u64,
    /// The number of sessions at which ordinary roles are refused.
    pub connection_limit: u64,
    /// The role with the most sessions.
    pub busiest: Option<RoleSessions>,
    /// `None` if no session waits for a lock. Advisory locks do not count, because applications wait for them on purpose.
    pub lock_queue: Option<LockQueue>,
    /// The replication slots that retain WAL.
    pub slots: Vec<SlotRetention>,
    /// `max_wal_size` in bytes.
    pub max_wal_bytes: u64,
    /// The database that is closest to a wraparound.
    pub oldest: OldestDatabase,
    /// What has the oldest snapshot or transaction, such as `prepared transaction x`.
    pub horizon: Option<Horizon>,
}

/// The sessions of one role.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoleSessions {
    /// The role's name.
    pub role: String,
    /// Their number.
    pub sessions: u64,
}

/// The sessions that wait for locks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockQueue {
    /// Their number.
    pub waiting: u64,
    /// The longest wait.
    pub seconds: u64,
    /// The session at the head of that queue; `None` for a prepared transaction.
    pub blocker: Option<Blocker>,
}

/// A session that holds a lock, and waits for none. Its query is left out, because that can contain secrets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blocker {
    /// The ID of the server process.
    pub pid: u32,
    /// The role, or the kind of a background process.
    pub user: String,
    /// The database.
    pub database: String,
    /// The `state` in `pg_stat_activity`.
    pub state: String,
    /// The age of its transaction.
    pub seconds: u64,
}

/// The WAL that a replication slot retains.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotRetention {
    /// The slot's name.
    pub name: String,
    /// The distance from its `restart_lsn` to the end of the WAL.
    pub bytes: u64,
    /// A consumer is connected.
    pub is_active: bool,
}

/// The age of a database's unfrozen rows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OldestDatabase {
    /// The database.
    pub name: String,
    /// The greater of its ages in transaction IDs and in multixact IDs.
    pub age: u64,
    /// The age of that kind at which autovacuum begins to freeze.
    pub freeze_age: u64,
}

/// What keeps `VACUUM` from freezing newer rows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Horizon {
    /// A description.
    pub holder: String,
    /// Its age in transaction IDs.
    pub age: u64,
}

/// `pg_locks` is read only while a session waits, because that locks all partitions of the lock table. Every snapshot is as old as
/// the oldest open transaction, so that transaction is named first.
const QUERY: &str = "\
WITH RECURSIVE sessions AS (
  SELECT * FROM pg_catalog.pg_stat_activity
), waits AS (
  SELECT pid, waitstart FROM pg_catalog.pg_locks
   WHERE NOT granted AND locktype <> 'advisory' AND EXISTS (SELECT FROM sessions WHERE wait_event_type = 'Lock')
), chain(pid) AS (
  (SELECT pid FROM waits ORDER BY waitstart LIMIT 1)
  UNION SELECT unnest(pg_blocking_pids(pid)) FROM chain
), blocker AS (
  SELECT pid, coalesce(usename, backend_type) AS user, coalesce(datname, '') AS database, coalesce(state, 'active') AS state,
         greatest(extract(epoch FROM now() - xact_start), 0)::bigint AS seconds
    FROM chain JOIN sessions USING (pid) WHERE pid NOT IN (SELECT pid FROM waits) ORDER BY xact_start LIMIT 1
), slots AS (
  SELECT slot_name AS name, active AS is_active, greatest(written - restart_lsn, 0)::bigint AS bytes
    FROM pg_catalog.pg_replication_slots,
         CAST(CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_lsn() END AS pg_lsn) AS written
   WHERE restart_lsn IS NOT NULL ORDER BY 1
), ages(name, age, freeze_age) AS (
  SELECT datname, age(datfrozenxid), current_setting('autovacuum_freeze_max_age')::int FROM pg_catalog.pg_database
  UNION ALL SELECT datname, mxid_age(datminmxid), current_setting('autovacuum_multixact_freeze_max_age')::int
    FROM pg_catalog.pg_database
), horizons(holder, age, is_snapshot) AS (
  SELECT 'session ' || pid, age(backend_xid), false FROM sessions
  UNION ALL SELECT 'session ' || pid, age(backend_xmin), true FROM sessions
  UNION ALL SELECT 'prepared transaction ' || quote_literal(gid), age(transaction), false FROM pg_catalog.pg_prepared_xacts
  UNION ALL SELECT 'slot ' || slot_name, greatest(age(xmin), age(catalog_xmin)), true FROM pg_catalog.pg_replication_slots
)
SELECT json_build_object(
  'connections', (SELECT count(*) FROM sessions WHERE backend_type = 'client backend'),
  'connection_limit', current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int
      - coalesce(current_setting('reserved_connections', true)::int, 0),
  'busiest', (SELECT json_build_object('role', usename, 'sessions', count(*)) FROM sessions
               WHERE backend_type = 'client backend' AND usename IS NOT NULL GROUP BY usename ORDER BY count(*) DESC LIMIT 1),
  'lock_queue', (SELECT json_build_object('waiting', count(*), 'blocker', (SELECT to_json(blocker) FROM blocker),
                          'seconds', greatest(extract(epoch FROM now() - min(waitstart)), 0)::bigint)
                   FROM waits HAVING count(*) > 0),
  'slots', (SELECT coalesce(json_agg(slots), '[]') FROM slots),
  'max_wal_bytes', pg_size_bytes(current_setting('max_wal_size')),
  'oldest', (SELECT to_json(ages) FROM ages ORDER BY age DESC LIMIT 1),
  'horizon', (SELECT to_json(horizons) FROM horizons WHERE age > 0 ORDER BY age DESC, is_snapshot LIMIT 1))";

impl Postgres {
    /// # Errors
    /// If the server does not answer by the deadline.
    pub async fn workload(&self, deadline: Instant) -> Result<Workload, Error> {
        let what = "read the sessions and slots";
        let row = self.sql.read_frequent_row(what, QUERY, deadline).await?;
        super::json::parse(what, row)
    }

    /// Opens and closes a session. The agent's other sessions stay open, and so keep working when no new one does.
    ///
    /// # Errors
    /// If that fails, or does not end by the deadline.
    pub async fn try_new_session(&self, deadline: Instant) -> Result<(), Error> {
        let what = "open a new session";
        let row = self.sql.read_row(what, "SELECT current_database()", deadline).await?;
        let config = session_config(&self.setup(), row.get(0).unwrap_or_default(), Libraries::Skip);
        Sessions::value_in(&config, what, "SELECT 1", Repeat::Harmless, deadline).await.map(drop)
    }
}
