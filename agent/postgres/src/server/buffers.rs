//! Lists the pages in a primary's buffers, and reports how a server's buffers are used.

use crate::error::Error;
use crate::handle::Postgres;
use crate::sql::Sessions;
use crate::sql::session::{Libraries, Repeat, session_config};
use tokio::time::Instant;

/// The use of a running server's buffers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BufferUse {
    /// `shared_buffers`, in pages.
    pub buffers: u64,
    /// How often a buffer has been given to another page.
    pub allocations: u64,
    /// How often sessions have accessed a page. Replay does not count.
    pub accesses: u64,
    /// A role without the privileges of `pg_monitor` has a session, or any client runs a long statement.
    pub has_clients: bool,
    /// The server's start time.
    pub started: String,
}

const USE_QUERY: &str = "\
SELECT pg_size_bytes(current_setting('shared_buffers')) / current_setting('block_size')::int, pg_stat_get_buf_alloc(),
       (SELECT sum(pg_stat_get_db_blocks_fetched(oid)) FROM pg_database),
       EXISTS (SELECT FROM pg_stat_get_activity(NULL) WHERE backend_type = 'client backend' AND application_name <> 'primacy'
                  AND (NOT pg_has_role(usesysid, 'pg_monitor', 'member')
                       OR state = 'active' AND query_start < now() - interval '10 s')),
       pg_postmaster_start_time()";

/// The session's database, and an event trigger that would fire in it. From PostgreSQL 17, the session disables all of them.
const TRIGGER_QUERY: &str = "\
SELECT current_database(), min(evtname::text) FROM pg_event_trigger
 WHERE evtenabled IN ('A', 'R') AND evtevent LIKE 'ddl_command%' AND coalesce('CREATE FUNCTION' = ANY (evttags), true)
   AND current_setting('event_triggers', true) IS DISTINCT FROM 'off'";

/// The most bitmaps in a list, which bounds its size to 8 MB.
const BITMAPS_MAX: u64 = 100_000;

/// The base 2 logarithm of the pages for which one bit stands. The bitmaps can then span three times the buffers.
fn coarseness(buffers: u64) -> u32 {
    (3 * buffers).div_ceil(64 * BITMAPS_MAX).next_power_of_two().ilog2()
}

/// The rollback leaves no object and does not wait for standbys. A function in the select list returns its rows one by one,
/// whereas in `FROM` they would go to a temporary file.
fn survey(shift: u32) -> String {
    format!(
        "BEGIN; SET LOCAL work_mem = '64MB'; SET LOCAL enable_hashagg = on; SET LOCAL enable_sort = off;
         CREATE FUNCTION pg_temp.primacy_buffers(OUT id int, OUT file oid, OUT space oid, OUT db oid, OUT fork smallint,
             OUT block bigint, OUT dirty bool, OUT uses smallint, OUT pins int)
           RETURNS SETOF record LANGUAGE c AS '$libdir/pg_buffercache', 'pg_buffercache_pages';
         WITH bitmaps AS (
           SELECT (b).space, (b).db, (b).file, (b).fork, (b).block >> (6 + {shift}) AS number,
                  bit_or(1::bigint << (((b).block >> {shift}) & 63)::int) AS bits, sum((b).uses) AS uses
             FROM (SELECT pg_temp.primacy_buffers() AS b) AS buffers WHERE (b).fork < 3
            GROUP BY 1, 2, 3, 4, 5 ORDER BY uses DESC LIMIT {BITMAPS_MAX}),
         lines AS (
           SELECT floor(ln(uses + 1)) AS heat,
                  concat_ws(' ', space, db, file, fork, string_agg(number || ':' || to_hex(bits), ' ' ORDER BY number)) AS line
             FROM bitmaps GROUP BY 1, space, db, file, fork)
         SELECT format(E'pages-1 %s %s\\n%s', current_setting('block_size')::bigint << {shift},
                       pg_size_bytes(current_setting('segment_size')), string_agg(line, E'\\n' ORDER BY heat DESC)) FROM lines;
         ROLLBACK"
    )
}

impl Postgres {
    /// Queries the statistics of the buffers.
    ///
    /// # Errors
    /// If the server does not answer by the deadline.
    pub async fn buffer_use(&self, deadline: Instant) -> Result<BufferUse, Error> {
        let row = self.sql.read_row("read the buffer statistics", USE_QUERY, deadline).await?;
        let text = |column: usize| row.get(column).unwrap_or_default();
        let [buffers, allocations, accesses] = [0, 1, 2].map(|column| text(column).parse().unwrap_or(0));
        Ok(BufferUse {
            buffers,
            allocations,
            accesses,
            has_clients: text(3) == "t",
            started: text(4).to_owned(),
        })
    }

    /// Lists the pages in the `buffers` of a primary, the most used first. This takes a transaction ID and writes a little WAL.
    ///
    /// The first line is `pages-1 BYTES_PER_BIT BYTES_PER_SEGMENT`. The others are `TABLESPACE DATABASE FILENODE FORK`, followed by
    /// bitmaps of 64 bits as `NUMBER:HEX`.
    ///
    /// # Errors
    /// If the library of `pg_buffercache` is missing, an event trigger would fire, or the server does not answer by the deadline.
    pub async fn list_hot_pages(&self, buffers: u64, deadline: Instant) -> Result<String, Error> {
        const WHAT: &str = "list the pages in the buffers";
        let mut row = self.sql.read_row(WHAT, TRIGGER_QUERY, deadline).await?.into_iter();
        let database = row.next().flatten().unwrap_or_default();
        if let Some(trigger) = row.next().flatten() {
            return Err(Error::Unfit(format!(
                "the event trigger {trigger} in database {database} would fire; enable it without ALWAYS or REPLICA"
            )));
        }
        // A session of its own keeps the probes running, and returns its memory when it ends.
        let config = session_config(&self.setup(), &database, Libraries::Skip);
        match Sessions::value_in(&config, WHAT, &survey(coarseness(buffers)), Repeat::Never, deadline).await {
            Err(Error::Sql { state: Some(state), .. }) if state == "58P01" => Err(Error::Unfit(
                "the library pg_buffercache is missing; install PostgreSQL's contrib package".to_owned(),
            )),
            result => result,
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn warming_is_exact_up_to_16_gb_of_buffers() {
        assert_eq!([0, 3, 16, 17, 256].map(|gigabytes| super::coarseness(gigabytes << 17)), [0, 0, 0, 1, 4]);
    }
}
