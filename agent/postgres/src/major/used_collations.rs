//! The part of the survey that finds the collations on which a database's indexes depend.

use crate::server::collations::INDEX_COLLATIONS;
use serde::Deserialize;

/// The query that returns each [`UsedCollation`].
pub(super) fn query() -> String {
    format!("{INDEX_COLLATIONS},{COLLATIONS}")
}

const COLLATIONS: &str = r"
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
               id = 100 AS is_default,
               json_agg(indexrelid::regclass::text ORDER BY indexrelid::regclass::text) AS indexes,
               coalesce(sum(pg_relation_size(indexrelid)) FILTER (WHERE indisunique OR indisexclusion), 0)
                 AS unique_bytes
          FROM collations JOIN used USING (id) JOIN pg_index USING (indexrelid)
          JOIN pg_class ON oid = indexrelid
         WHERE version IS NOT NULL AND provider IN ('c', 'i') AND relfilenode <> 0 AND relpersistence = 'p'
         GROUP BY id, name, provider, locale, version) AS found";

/// A collation that the indexes of one database depend on.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct UsedCollation {
    pub name: String,
    pub is_icu: bool,
    pub locale: String,
    /// The version with which the data was sorted.
    pub version: String,
    pub database: String,
    /// It is the database's default collation.
    pub is_default: bool,
    pub indexes: Vec<String>,
    /// The size of those that enforce a constraint.
    pub unique_bytes: u64,
}
