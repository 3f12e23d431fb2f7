//! Compares neighbouring keys of an index on a standby, where no function can be created to call `amcheck`.

use super::indexes::{Index, IndexSession};
use crate::error::Error;
use crate::sql::session::Repeat;

/// Builds a query that scans the index `{oid}` and looks for a key that is out of order, and runs it if the planner obeys.
///
/// The session is a superuser's, so an index that depends on a function, operator or type of a user is not evaluated. Neither is one
/// whose table has such an expression in another index, or any in its statistics, because the planner simplifies those. Objects that
/// `initdb` has created have no row in `pg_depend`, or an OID below 16384.
const CHECK: &str = r#"
DO $$ DECLARE index oid := {oid}; scan text; plan text; is_sorted boolean; BEGIN
  SELECT format('SELECT NOT EXISTS (SELECT FROM (SELECT %s FROM ONLY %s WHERE %s WINDOW w AS (ORDER BY %s) OFFSET 0) AS keys WHERE CASE %s END)',
           string_agg(format('%1$s AS k%2$s, lag(%1$s) OVER w AS p%2$s', key, n), ', ' ORDER BY n),
           min(indrelid::regclass::text), coalesce(min(pg_get_expr(indpred, indrelid)), 'true'),
           string_agg(concat(key, CASE WHEN is_descending THEN ' DESC' END,
                             CASE WHEN indoption[n - 1] & 2 = 2 THEN ' NULLS FIRST' ELSE ' NULLS LAST' END), ', ' ORDER BY n),
           string_agg(format('WHEN p%1$s IS DISTINCT FROM k%1$s THEN p%1$s %2$s k%1$s', n,
                             CASE WHEN is_descending THEN '<' ELSE '>' END), ' ' ORDER BY n))
    INTO scan
    FROM pg_index, generate_series(1, indnkeyatts) AS n,
         LATERAL (SELECT indoption[n - 1] & 1 = 1 AS is_descending,
                         concat('(', pg_get_indexdef(index, n, false), ')',
                                ' COLLATE ' || nullif(indcollation[n - 1], 0)::regcollation) AS key) AS part
   WHERE indexrelid = index AND NOT EXISTS (
           SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = index AND refobjid >= 16384
              AND refclassid IN ('pg_proc'::regclass, 'pg_operator'::regclass, 'pg_type'::regclass, 'pg_opclass'::regclass))
     AND NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = index AND atttypid >= 16384)
     AND NOT EXISTS (
           SELECT FROM pg_index AS other JOIN pg_depend ON classid = 'pg_class'::regclass AND objid = other.indexrelid
            WHERE other.indrelid = pg_index.indrelid AND refobjid >= 16384
              AND refclassid IN ('pg_proc'::regclass, 'pg_operator'::regclass, 'pg_type'::regclass))
     AND NOT EXISTS (SELECT FROM pg_statistic_ext WHERE stxrelid = indrelid AND stxexprs IS NOT NULL)
  HAVING count(*) > 0;
  IF scan IS NOT NULL THEN
    SET LOCAL enable_sort = off; SET LOCAL enable_incremental_sort = off; SET LOCAL enable_seqscan = off;
    SET LOCAL constraint_exclusion = off;
    EXECUTE 'EXPLAIN (FORMAT JSON) ' || scan INTO plan;
    IF plan !~ '"Node Type": "(Incremental )?Sort"'
       AND strpos(plan, '"Index Name": ' || (SELECT to_json(relname) FROM pg_class WHERE oid = index)) > 0 THEN
      EXECUTE scan INTO is_sorted;
    END IF;
  END IF;
  PERFORM set_config('primacy.is_sorted', coalesce(is_sorted, false)::text, false);
END $$;
SELECT current_setting('primacy.is_sorted')"#;

impl IndexSession {
    /// Whether the keys of all visible rows are known to be in this host's order. This only reads.
    ///
    /// # Errors
    /// If the query fails, as when it conflicts with recovery.
    pub async fn is_sorted(&self, index: &Index) -> Result<bool, Error> {
        if !index.is_btree || !index.is_valid {
            return Ok(false);
        }
        let script = CHECK.replace("{oid}", &index.oid.to_string());
        Ok(self.run("check the order of an index", &script, Repeat::Never).await? == "true")
    }
}
