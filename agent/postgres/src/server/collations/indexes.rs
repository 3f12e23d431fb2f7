//! The work on the indexes of one database.

use super::{DEFAULT_ID, Stage, record_stage};
use crate::error::Error;
use crate::handle::Postgres;
use crate::sql::session::{Libraries, OWNER_PATH, Repeat, Session, session_config};
use crate::util::quoting::literal;
use serde::Deserialize;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// Defines `used`: each index with the collations of its columns, expressions and predicate, and of the types within its columns.
/// The default collation has the OID 100; `jsonb` compares its strings with it.
pub(crate) const INDEX_COLLATIONS: &str = r"
WITH RECURSIVE keys AS (
  SELECT indexrelid, atttypid AS root
    FROM pg_index JOIN pg_attribute ON attrelid = indexrelid AND attnum <= indnkeyatts
   WHERE indexrelid >= 16384),
parts (root, part, id) AS (
  SELECT root, root, 0::oid FROM keys
  UNION
  SELECT root, contained.* FROM parts, LATERAL (
    SELECT greatest(typbasetype, typelem), 0::oid FROM pg_type WHERE oid = part
    UNION ALL
    SELECT atttypid, attcollation FROM pg_type JOIN pg_attribute ON attrelid = typrelid
     WHERE oid = part AND attnum > 0
    UNION ALL
    SELECT rngsubtype, rngcollation FROM pg_range WHERE part IN (rngtypid, rngmultitypid)) AS contained),
used AS (
  SELECT indexrelid, unnest(indcollation::oid[]) AS id FROM pg_index WHERE indexrelid >= 16384
  UNION
  SELECT indexrelid, CASE WHEN part = 'jsonb'::regtype THEN 100 ELSE id END FROM keys JOIN parts USING (root)
  UNION
  SELECT indexrelid, id::oid
    FROM pg_index,
         regexp_matches(concat(indexprs, indpred), ':inputcollids? (?:\(o )?(\d+(?: \d+)*)', 'g') AS found,
         string_to_table(found[1], ' ') AS id)";

/// Returns each [`Index`] that sorts by one of the collations `{ids}`: constraints first, and then by size. Some access methods and
/// operator classes only hash or compare bytes. An invalid constraint, or an index that is being built, is the user's. `pg_relation_size`
/// would wait for the locks of prepared transactions.
const AFFECTED: &str = "
SELECT coalesce(json_agg(found ORDER BY NOT is_constraint, bytes), '[]') FROM (
  SELECT indexrelid::bigint AS oid, relfilenode::bigint AS file, indexrelid::regclass::text AS name,
         indisunique OR indisexclusion AS is_constraint, indisvalid AS is_valid, amname = 'btree' AS is_btree,
         indexprs IS NOT NULL OR indpred IS NOT NULL AS is_computed,
         greatest(relpages * current_setting('block_size')::bigint, (pg_stat_file(pg_relation_filepath(indexrelid), true)).size) AS bytes,
         NOT indisvalid AND relname ~ '_cc(new|old)[0-9]*$' AS is_leftover
    FROM pg_index JOIN pg_class ON pg_class.oid = indexrelid JOIN pg_am ON pg_am.oid = relam
   WHERE indexrelid IN (SELECT indexrelid FROM used WHERE id = ANY ('{ids}'::oid[]))
     AND relkind = 'i' AND relpersistence <> 't' AND amname NOT IN ('hash', 'spgist', 'bloom')
     AND EXISTS (SELECT FROM pg_opclass WHERE pg_opclass.oid = ANY (indclass::oid[])
                    AND (opcname !~ 'pattern_ops|trgm|tsvector|bloom|jsonb' OR opcname = 'jsonb_ops' AND amname = 'btree'))
     AND (indisvalid OR relname ~ '_cc(new|old)[0-9]*$' OR indisready AND NOT indisunique AND NOT indisexclusion)
     AND (indisvalid OR indexrelid NOT IN (SELECT index_relid FROM pg_stat_progress_create_index WHERE index_relid IS NOT NULL))) AS found";

/// The definition of a function that calls the library of `amcheck`, so that the user's database needs no such extension.
pub(super) const AMCHECK: &str =
    "(regclass, boolean) RETURNS void AS '$libdir/amcheck', 'bt_index_check' LANGUAGE C STRICT";

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// A statement on an index runs for as long as it needs.
const UNLIMITED: Duration = Duration::from_secs(21 * 86_400);

/// An index whose order depends on a changed collation.
#[derive(Clone, Debug, Deserialize)]
pub struct Index {
    pub(super) oid: u32,
    /// The number of its file, which changes when it is rebuilt.
    pub file: u32,
    /// Its name, with the schema and any quotes.
    pub name: String,
    /// It enforces a unique or exclusion constraint.
    pub is_constraint: bool,
    /// Queries use it.
    pub is_valid: bool,
    /// Its size.
    pub bytes: u64,
    /// An interrupted `REINDEX CONCURRENTLY` has left it behind.
    pub is_leftover: bool,
    pub(super) is_btree: bool,
    /// It has an expression or a predicate, whose values can have changed too.
    pub(super) is_computed: bool,
}

/// A session in a database with changed collations.
pub struct IndexSession {
    session: Session,
    collations: Vec<u32>,
}

impl Postgres {
    /// Connects to a `database` in which the `collations` with these OIDs have changed.
    ///
    /// # Errors
    /// If the connection fails.
    pub async fn index_session(&self, database: &str, collations: Vec<u32>) -> Result<IndexSession, Error> {
        const WHAT: &str = "connect to verify indexes";
        let config = session_config(&self.setup(), database, Libraries::Skip);
        let connected =
            timeout(CONNECT_TIMEOUT, Session::connect(&config)).await.map_err(|_| Error::TimedOut(WHAT))?;
        Ok(IndexSession { session: connected.map_err(|error| error.during(WHAT))?, collations })
    }
}

impl IndexSession {
    /// Returns the first value of the script's result.
    pub(super) async fn run(
        &self,
        what: &'static str,
        script: &str,
        repeat: Repeat,
    ) -> Result<String, Error> {
        let closed = || Error::Sql { what, why: "the connection was closed".to_owned(), state: None };
        let answer = self.session.run(script, repeat, Instant::now() + UNLIMITED).await.ok_or_else(closed)?;
        let row = answer.map_err(|error| error.during(what))?;
        Ok(row.unwrap_or_default().into_iter().next().flatten().unwrap_or_default())
    }

    fn ids(&self) -> String {
        let ids: Vec<String> = self.collations.iter().map(u32::to_string).collect();
        format!("{{{}}}", ids.join(","))
    }

    /// The affected indexes, constraints first.
    ///
    /// # Errors
    /// If the query fails.
    pub async fn indexes(&self) -> Result<Vec<Index>, Error> {
        const WHAT: &str = "list the indexes of a changed collation";
        let affected = AFFECTED.replace("{ids}", &self.ids());
        let query = format!("SET client_encoding = UTF8; {INDEX_COLLATIONS}{affected}");
        let json = self.run(WHAT, &query, Repeat::Never).await?;
        serde_json::from_str(&json).map_err(|why| Error::io(WHAT)(why.into()))
    }

    /// Stores how far the repair has come.
    ///
    /// # Errors
    /// If the statement fails.
    pub async fn record(&self, stage: Stage) -> Result<(), Error> {
        let condition = format!("oid = ANY ('{}'::oid[])", self.ids());
        let script = record_stage(&condition, self.collations.contains(&DEFAULT_ID), stage);
        self.run("record the version of a collation", &script, Repeat::Never).await.map(drop)
    }

    /// Whether the index is in this host's order. That blocks no client. An invalid index that passes becomes valid. Only a B-tree can
    /// pass, and only if `amcheck` is installed.
    ///
    /// # Errors
    /// If the index is locked, or the session has ended.
    pub async fn verify(&self, index: &Index) -> Result<bool, Error> {
        if !index.is_btree {
            return Ok(false);
        }
        let mut result = self.run_amcheck(index, index.is_computed || !index.is_valid).await;
        // This class is for names that the index's functions do not find. The order can be checked without them.
        let lacks_name =
            matches!(&result, Err(Error::Sql { state: Some(state), .. }) if state.starts_with("42"));
        if lacks_name && index.is_valid {
            result = self.run_amcheck(index, false).await;
        }
        match result {
            Ok(()) => Ok(true),
            // These classes are for corruption, a missing file, and an unsupported function.
            Err(Error::Sql { state: Some(state), why, .. })
                if matches!(state.get(..2), Some("XX" | "58" | "0A")) =>
            {
                tracing::debug!(index = index.name, why, "an index has not passed the verification");
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    async fn run_amcheck(&self, index: &Index, reads_table: bool) -> Result<(), Error> {
        let call = format!("SELECT pg_temp.check_index({}, {reads_table})", index.oid);
        let check = format!("{OWNER_PATH}; {call}; RESET search_path");
        let define = format!("CREATE OR REPLACE FUNCTION pg_temp.check_index{AMCHECK}");
        // The statements are one transaction.
        let script = if index.is_valid {
            format!("{define}; {check}")
        } else {
            format!("{define}; {}; {check}; {}", set_valid(index, true), discard_plans(index))
        };
        self.run("verify an index", &script, Repeat::Never).await.map(drop)
    }

    /// Keeps queries from using an index that enforces no constraint.
    ///
    /// # Errors
    /// If the statement fails.
    pub async fn invalidate(&self, index: &Index) -> Result<(), Error> {
        let script = format!("{}; {}", set_valid(index, false), discard_plans(index));
        self.run("invalidate an index", &script, Repeat::Never).await.map(drop)
    }

    /// Rebuilds the index, while all statements on its table wait.
    ///
    /// # Errors
    /// If the table is in use for over a second, or its rows violate the constraint.
    pub async fn rebuild(&self, index: &Index) -> Result<(), Error> {
        self.run("rebuild an index", &rebuild_script(index), Repeat::Never).await.map(drop)
    }

    /// Like [`IndexSession::rebuild`], but waits for the table. All later statements on it wait too.
    ///
    /// # Errors
    /// If its rows violate the constraint.
    pub async fn rebuild_when_unlocked(&self, index: &Index) -> Result<(), Error> {
        self.run("rebuild an index", &rebuild_script(index), Repeat::Patient).await.map(drop)
    }

    /// Rebuilds the index without blocking clients. That waits for all older transactions.
    ///
    /// # Errors
    /// If the statement fails.
    pub async fn rebuild_concurrently(&self, index: &Index) -> Result<(), Error> {
        let statement = format!("REINDEX INDEX CONCURRENTLY {}", index.name);
        self.run("rebuild an index", &statement, Repeat::PatientWithOwnerPath).await.map(drop)
    }

    /// Drops a [leftover](Index::is_leftover).
    ///
    /// # Errors
    /// If the statement fails.
    pub async fn drop_leftover(&self, index: &Index) -> Result<(), Error> {
        let statement = format!("DROP INDEX CONCURRENTLY IF EXISTS {}", index.name);
        self.run("drop an unfinished index", &statement, Repeat::Patient).await.map(drop)
    }
}

/// The lock on the table keeps queries off the index while `REINDEX` waits for earlier writers.
fn rebuild_script(index: &Index) -> String {
    let body = format!(
        "DECLARE locking text; rebuilding text; BEGIN
           SELECT CASE WHEN relkind = 'r' THEN 'LOCK TABLE ONLY ' || indrelid::regclass END, 'REINDEX INDEX ' || indexrelid::regclass
             INTO STRICT locking, rebuilding FROM pg_index JOIN pg_class ON pg_class.oid = indrelid WHERE indexrelid = {};
           IF locking IS NOT NULL THEN
             EXECUTE locking;
           END IF;
           {OWNER_PATH};
           EXECUTE rebuilding;
         END",
        index.oid
    );
    format!("DO {}", literal(&body))
}

fn set_valid(index: &Index, is_valid: bool) -> String {
    format!("UPDATE pg_index SET indisvalid = {is_valid} WHERE indexrelid = {}", index.oid)
}

/// Any update of a table's row makes all sessions plan their queries on it again.
fn discard_plans(index: &Index) -> String {
    let table = format!("SELECT indrelid FROM pg_index WHERE indexrelid = {}", index.oid);
    format!("UPDATE pg_class SET relname = relname WHERE oid = ({table})")
}
