//! The part of the survey that finds the collations on which a database's indexes depend.

use serde::Deserialize;
use std::collections::BTreeMap;

/// Returns a [`UsedCollation`] for each collation of an index's columns, expressions or predicate, and of the
/// types within its columns. The default collation has the OID 100; `jsonb` compares its strings with it.
pub(super) const COLLATIONS: &str = r"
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
         string_to_table(found[1], ' ') AS id),
collations AS (
  SELECT oid AS id, collname::text AS name, collprovider::text AS provider,
         coalesce(fields ->> 'colllocale', fields ->> 'colliculocale', fields ->> 'collcollate') AS locale,
         coalesce(collversion, pg_collation_actual_version(oid)) AS version
    FROM pg_collation, to_jsonb(pg_collation) AS fields
   WHERE collprovider <> 'd' AND oid IN (SELECT id FROM used)
  UNION ALL
  SELECT 100, locale, fields ->> 'datlocprovider', locale, fields ->> 'datcollversion'
    FROM pg_database, to_jsonb(pg_database) AS fields,
         coalesce(fields ->> 'datlocale', fields ->> 'daticulocale', datcollate) AS locale
   WHERE datname = current_database())
SELECT coalesce(json_agg(found), '[]')
  FROM (SELECT name, provider = 'i' AS is_icu, locale, version, current_database() AS database,
               (SELECT oid::bigint FROM pg_database WHERE datname = current_database()) AS database_oid,
               json_object_agg(indexrelid::regclass::text, relfilenode::bigint) AS indexes
          FROM collations JOIN used USING (id) JOIN pg_class ON oid = indexrelid
         WHERE version IS NOT NULL AND provider IN ('c', 'i') AND relfilenode <> 0 AND relpersistence = 'p'
         GROUP BY name, provider, locale, version) AS found";

/// A collation that the indexes of one database depend on.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct UsedCollation {
    pub name: String,
    pub is_icu: bool,
    pub locale: String,
    /// The version with which the data was sorted.
    pub version: String,
    pub database: String,
    pub database_oid: u32,
    /// The number of each index's file, by its name.
    pub indexes: BTreeMap<String, u32>,
}
