//! Stops the writers of a primary with `SHARE` locks on its tables, which need no WAL and do not affect readers.
//!
//! `default_transaction_read_only` is no alternative, because PostgreSQL reports it to clients. libpq then refuses to connect with
//! `target_session_attrs=read-write`, and PgBouncer 1.26 keeps setting the value after it has been withdrawn.

use super::write_limit::USES_SPACE;
use crate::error::Error;
use crate::handle::Postgres;
use crate::sql::session::{Libraries, Repeat, Session, session_config};
use crate::util::quoting::literal;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

const WHAT: &str = "stop the writers";

/// The interval at which new databases and tables, and tables that were in use, are locked.
const RELOCK_INTERVAL: Duration = Duration::from_secs(1);

/// Whether a row of `pg_stat_activity` is the superuser on the Unix socket, which includes the agent.
const IS_OPERATOR: &str = "(client_port = -1 AND usename = session_user)";

/// Whether a session keeps a table from being locked, although it has written nothing.
const BLOCKS_LOCK: &str = "state = 'idle in transaction' AND pid IN (\
    SELECT pid FROM pg_locks WHERE mode = 'RowExclusiveLock' AND relation >= 16384)";

/// The rows ever written to a row of `pg_stat_database`, and of `pg_class`.
const DATABASE_WRITES: &str = "tup_inserted + tup_updated + tup_deleted";
const TABLE_WRITES: &str =
    "pg_stat_get_tuples_inserted(oid) + pg_stat_get_tuples_updated(oid) + pg_stat_get_tuples_deleted(oid)";

const TABLES: &str = "pg_class WHERE relkind IN ('r', 'p') AND relpersistence <> 't' AND oid >= 16384";

/// The sessions that hold the locks, by database. Dropping this value releases the locks.
#[derive(Debug, Default)]
pub struct TableLocks {
    holders: BTreeMap<String, Holder>,
    locked_at: Option<Instant>,
    /// The [`DATABASE_WRITES`] at the first round, as a JSON object by OID.
    earlier_writes: String,
}

#[derive(Debug)]
struct Holder {
    session: Session,
    pid: String,
    /// The [`TABLE_WRITES`] when the session began, as a JSON object by OID.
    earlier_writes: String,
}

impl Postgres {
    /// Runs one round, which the caller repeats several times per second while writes must stop. It cancels the statements that
    /// wait for `locks`, terminates the sessions that use space in spite of them, and takes missing locks. The superuser on the
    /// Unix socket may take any lock, but write rows only in a statement that drops or truncates something.
    ///
    /// This applies to the `databases` with these OIDs, or else to all.
    ///
    /// # Errors
    /// If the server does not answer, or the tables of a database cannot be locked.
    pub async fn block_writers(
        &self,
        locks: &mut TableLocks,
        databases: Option<&[u32]>,
        deadline: Instant,
    ) -> Result<(), Error> {
        let scope = databases.map_or("true".to_owned(), |oids| format!("datid = ANY (ARRAY{oids:?}::oid[])"));
        let pids: Vec<_> = locks.holders.values().map(|holder| holder.pid.as_str()).collect();
        let row = self.sql.row(WHAT, &interrupt_query(&pids.join(","), &scope), deadline).await?;
        let awaited = row.into_iter().next().flatten().unwrap_or_default();
        let before = locks.holders.len();
        locks.holders.retain(|_, it| !it.session.is_closed() && !awaited.split(',').any(|pid| pid == it.pid));
        if locks.holders.len() == before && locks.locked_at.is_some_and(|at| at.elapsed() < RELOCK_INTERVAL) {
            return Ok(());
        }
        locks.locked_at = Some(Instant::now());
        if locks.earlier_writes.is_empty() {
            let query = format!("SELECT json_object_agg(datid, {DATABASE_WRITES}) FROM pg_stat_database");
            locks.earlier_writes = self.sql.value(WHAT, &query, deadline).await?;
        }
        let names = self.sql.value(WHAT, &databases_query(locks, &scope), deadline).await?;
        let names: Vec<String> = serde_json::from_str(&names).map_err(|why| Error::io(WHAT)(why.into()))?;
        locks.holders.retain(|name, _| names.contains(name));
        let count = names.len();
        let mut result = Ok(());
        for (index, name) in names.into_iter().enumerate() {
            let script = |earlier: &str| lock_script(count - index - 1, count, earlier);
            let lock = self.lock_tables(&name, locks.holders.remove(&name), script, deadline);
            match timeout_at(deadline, lock).await.unwrap_or(Err(Error::TimedOut(WHAT))) {
                Ok(holder) => drop(locks.holders.insert(name, holder)),
                Err(error) => result = Err(error),
            }
        }
        result
    }

    async fn lock_tables(
        &self,
        database: &str,
        holder: Option<Holder>,
        script: impl Fn(&str) -> String,
        deadline: Instant,
    ) -> Result<Holder, Error> {
        let (session, script, known) = match holder {
            Some(Holder { session, pid, earlier_writes }) => {
                (session, script(&earlier_writes), Some((pid, earlier_writes)))
            }
            None => {
                let config = session_config(&self.setup(), database, Libraries::Skip);
                let script = format!(
                    "BEGIN; {}; SELECT pg_backend_pid(), coalesce(json_object_agg(oid, {TABLE_WRITES}), '{{}}') FROM {TABLES}",
                    script("{}")
                );
                (Session::connect(&config).await.map_err(|error| error.during(WHAT))?, script, None)
            }
        };
        let answer = session.run(&script, Repeat::Harmless, deadline).await.transpose();
        let closed = || Error::Sql { what: WHAT, why: "the connection was closed".to_owned(), state: None };
        let row = answer.map_err(|error| error.during(WHAT))?.ok_or_else(closed)?;
        let first = row.and_then(|row| Some((row.get(0)?.to_owned(), row.get(1)?.to_owned())));
        let (pid, earlier_writes) = known.or(first).ok_or_else(closed)?;
        Ok(Holder { session, pid, earlier_writes })
    }
}

/// Interrupts the writers, and returns the processes for which the operator waits. A session that waits for synchronous standbys
/// has committed, and its termination would show the commit to others before it is replicated.
fn interrupt_query(holders: &str, scope: &str) -> String {
    format!(
        "WITH clients AS (SELECT *, {IS_OPERATOR} AS is_operator FROM pg_stat_activity WHERE backend_type = 'client backend' AND {scope}), \
         waiters AS (SELECT pid, is_operator AND (mode <> 'RowExclusiveLock' OR query ~* '[[:<:]](drop|truncate)') AS may_pass \
           FROM clients JOIN pg_locks USING (pid) \
           WHERE CASE WHEN NOT granted THEN pg_blocking_pids(pid) && '{{{holders}}}' END) \
         SELECT (SELECT string_agg(array_to_string(pg_blocking_pids(pid), ','), ',') FROM waiters WHERE may_pass), \
           (SELECT count(pg_cancel_backend(pid)) FROM waiters WHERE NOT may_pass), \
           (SELECT count(pg_terminate_backend(pid)) FROM clients \
             WHERE NOT is_operator AND wait_event IS DISTINCT FROM 'SyncRep' AND ({USES_SPACE} OR {BLOCKS_LOCK}))"
    )
}

/// Selects the eight databases with the most writes since the first round, and then before it.
/// Only the first holder may take a connection that is reserved for superusers.
fn databases_query(locks: &TableLocks, scope: &str) -> String {
    let holders = locks.holders.len();
    let earlier = literal(&locks.earlier_writes);
    format!(
        "SELECT coalesce(json_agg(datname), '[]') FROM (SELECT datname FROM pg_database JOIN pg_stat_database USING (datname) \
           WHERE datallowconn AND NOT datistemplate AND datconnlimit <> -2 AND {scope} \
           ORDER BY {DATABASE_WRITES} - coalesce(({earlier}::jsonb ->> datid::text)::bigint, 0) DESC, {DATABASE_WRITES} DESC, datname \
           LIMIT least(8, greatest(1, {holders} + current_setting('max_connections')::int \
             - current_setting('superuser_reserved_connections')::int \
             - (SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'client backend')))) AS busiest"
    )
}

/// Locks the partitioned tables, which covers the rows routed to their partitions, and then the tables with the most writes.
/// All holders together use about a quarter of the shared lock table, which readers need too. Each of the `later`
/// databases is left half of an equal share. A table that is in use is left for a later round, so that this one stays short.
///
/// Writes since the `earlier` counts rank first. Single locks cannot be released, so such tables may exceed that quarter by half.
fn lock_script(later: usize, databases: usize, earlier: &str) -> String {
    format!(
        "SET lock_timeout = '20ms'; \
         DO $$ DECLARE name text; failures int := 0; \
           budget bigint := current_setting('max_locks_per_transaction')::bigint * current_setting('max_connections')::int / 4; \
           others bigint := (SELECT count(*) FROM pg_locks WHERE mode = 'ShareLock' AND relation > 0 AND pid <> pg_backend_pid()); \
           share bigint := greatest(budget / 2 / {databases}, budget - budget * {later} / 2 / {databases} - others); \
           held oid[] := ARRAY(SELECT relation FROM pg_locks WHERE mode = 'ShareLock' AND relation > 0 AND pid = pg_backend_pid()); \
           earlier jsonb := '{earlier}'; \
         BEGIN \
           PERFORM pg_stat_clear_snapshot(); \
           FOR name IN SELECT oid::regclass FROM (SELECT oid FROM {TABLES} \
               ORDER BY relkind, {TABLE_WRITES} - coalesce((earlier ->> oid::text)::bigint, 0) DESC, {TABLE_WRITES} DESC, \
                 relpages DESC, oid LIMIT share) AS busiest \
             WHERE oid <> ALL (held) LIMIT greatest(0, budget * 3 / 2 - others - cardinality(held)) \
           LOOP \
             BEGIN EXECUTE 'LOCK TABLE ONLY ' || name || ' IN SHARE MODE'; \
             EXCEPTION WHEN lock_not_available OR deadlock_detected OR undefined_table OR invalid_schema_name THEN \
               failures := failures + 1; \
             END; \
             EXIT WHEN failures = 10; \
           END LOOP; \
         END $$"
    )
}
