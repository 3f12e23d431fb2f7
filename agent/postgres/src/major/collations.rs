//! Finds the indexes that the new version would read in another order, and tracks them until they are rebuilt.
//!
//! PostgreSQL cannot warn about a predefined collation after an upgrade, because `initdb` has recorded the new version. The new data
//! directory therefore gets a list of the indexes' files. `pg_upgrade` keeps the numbers of those, and a rebuilt index has another one,
//! so the list never changes and is right in every clone and backup.

use super::scratch::Scratch;
use super::survey::Survey;
use super::workspace::{MajorUpgrade, unlimited};
use crate::error::Error;
use crate::format;
use crate::handle::Postgres;
use crate::names::REINDEX;
use crate::util::dirs::remove_all;
use crate::util::files;
use crate::util::quoting::literal;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use tokio::time::Instant;

/// Returns a [`UsedCollation`] for each collation of an index's columns, expressions or predicate, and of the types within its columns.
/// The default collation has the OID 100; `jsonb` compares its strings with it.
pub(super) const COLLATIONS: &str = r"
WITH RECURSIVE keys AS (
  SELECT indexrelid, atttypid AS root FROM pg_index JOIN pg_attribute ON attrelid = indexrelid AND attnum <= indnkeyatts
   WHERE indexrelid >= 16384),
parts (root, part, id) AS (
  SELECT root, root, 0::oid FROM keys
  UNION
  SELECT root, contained.* FROM parts, LATERAL (
    SELECT greatest(typbasetype, typelem), 0::oid FROM pg_type WHERE oid = part
    UNION ALL
    SELECT atttypid, attcollation FROM pg_type JOIN pg_attribute ON attrelid = typrelid WHERE oid = part AND attnum > 0
    UNION ALL
    SELECT rngsubtype, rngcollation FROM pg_range WHERE part IN (rngtypid, rngmultitypid)) AS contained),
used AS (
  SELECT indexrelid, unnest(indcollation::oid[]) AS id FROM pg_index WHERE indexrelid >= 16384
  UNION
  SELECT indexrelid, CASE WHEN part = 'jsonb'::regtype THEN 100 ELSE id END FROM keys JOIN parts USING (root)
  UNION
  SELECT indexrelid, id::oid
    FROM pg_index, regexp_matches(concat(indexprs, indpred), ':inputcollids? (?:\(o )?(\d+(?: \d+)*)', 'g') AS found,
         string_to_table(found[1], ' ') AS id),
collations AS (
  SELECT oid AS id, collname::text AS name, collprovider::text AS provider,
         coalesce(fields ->> 'colllocale', fields ->> 'colliculocale', fields ->> 'collcollate') AS locale,
         coalesce(collversion, pg_collation_actual_version(oid)) AS version
    FROM pg_collation, to_jsonb(pg_collation) AS fields WHERE collprovider <> 'd' AND oid IN (SELECT id FROM used)
  UNION ALL
  SELECT 100, locale, fields ->> 'datlocprovider', locale, fields ->> 'datcollversion'
    FROM pg_database, to_jsonb(pg_database) AS fields, coalesce(fields ->> 'datlocale', fields ->> 'daticulocale', datcollate) AS locale
   WHERE datname = current_database())
SELECT coalesce(json_agg(found), '[]')
  FROM (SELECT name, provider = 'i' AS is_icu, locale, version, current_database() AS database,
               (SELECT oid::bigint FROM pg_database WHERE datname = current_database()) AS database_oid,
               json_object_agg(indexrelid::regclass::text, relfilenode::bigint) AS indexes
          FROM collations JOIN used USING (id) JOIN pg_class ON oid = indexrelid
         WHERE version IS NOT NULL AND provider IN ('c', 'i') AND relfilenode <> 0 AND relpersistence = 'p'
         GROUP BY name, provider, locale, version) AS found";

/// The C library has one version for all its locales.
const LIBC_VERSION: &str = "SELECT max(collversion) FROM pg_collation WHERE collprovider = 'c'";

/// A collation that the indexes of one database depend on.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct UsedCollation {
    name: String,
    is_icu: bool,
    locale: String,
    /// The version with which the data was sorted.
    version: String,
    database: String,
    database_oid: u32,
    /// The number of each index's file, by its name.
    indexes: BTreeMap<String, u32>,
}

/// A collation of which the new version of PostgreSQL has another version.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ChangedCollation {
    /// Its name, or the locale of a database's default collation.
    pub name: String,
    /// The version with which the data was sorted.
    pub old_version: String,
    /// The version after the upgrade.
    pub new_version: String,
    /// The database that uses it.
    pub database: String,
    /// The indexes in that database that must be rebuilt.
    pub indexes: Vec<String>,
    database_oid: u32,
    files: Vec<u32>,
}

/// The contents of the file [`REINDEX`].
#[derive(Default, Serialize, Deserialize)]
struct Reindex {
    /// The numbers of the indexes' files, by the OID of the database.
    databases: BTreeMap<String, BTreeSet<u32>>,
}

impl Reindex {
    fn read(data_dir: &Path) -> Result<Reindex, Error> {
        let path = data_dir.join(REINDEX);
        let Some(text) = files::read(&path)? else { return Ok(Reindex::default()) };
        format::decode(text.as_bytes()).map_err(|why| {
            Error::Unfit(format!(
                "{} is invalid ({why}); run `reindexdb --all`, and delete it",
                path.display()
            ))
        })
    }
}

impl MajorUpgrade {
    /// Compares the collations of the surveyed indexes with the new version's.
    ///
    /// # Errors
    /// If the new version lacks one, or its temporary server fails.
    pub async fn changed_collations(&self, survey: &Survey) -> Result<Vec<ChangedCollation>, Error> {
        if survey.collations.is_empty() {
            return Ok(Vec::new());
        }
        let empty = survey.of_empty_cluster();
        let scratch = Scratch::new(
            &self.postgres.setup(),
            &self.bin_dir,
            self.to,
            self.dir().join("collations"),
            &empty,
        );
        scratch.create(&empty).await?;
        scratch.start().await?;
        let changed = self.compare(&scratch, &survey.collations).await;
        scratch.stop().await?;
        remove_all(scratch.dir().to_owned(), unlimited()).await?;
        changed
    }

    async fn compare(
        &self,
        scratch: &Scratch,
        used: &[UsedCollation],
    ) -> Result<Vec<ChangedCollation>, Error> {
        let mut changed = Vec::new();
        for collation in used {
            let of_icu = format!(
                "BEGIN; CREATE COLLATION public.used (provider = icu, locale = {}); \
                 SELECT collversion FROM pg_collation WHERE collname = 'used'; ROLLBACK",
                literal(&collation.locale)
            );
            let query = if collation.is_icu { &of_icu } else { LIBC_VERSION };
            let new_version = scratch.value("create it", query).await.map_err(|error| {
                Error::Unfit(format!(
                    "PostgreSQL {} lacks the collation {} of database {} ({error}); install a build that has it",
                    self.to, collation.name, collation.database
                ))
            })?;
            if !new_version.is_empty() && new_version != collation.version {
                changed.push(ChangedCollation {
                    name: collation.name.clone(),
                    old_version: collation.version.clone(),
                    new_version,
                    database: collation.database.clone(),
                    indexes: collation.indexes.keys().cloned().collect(),
                    database_oid: collation.database_oid,
                    files: collation.indexes.values().copied().collect(),
                });
            }
        }
        Ok(changed)
    }

    /// Lists the indexes of the `changed` collations in the data directory `new`, together with those of earlier upgrades.
    pub(super) async fn record_indexes(&self, changed: &[ChangedCollation], new: &Path) -> Result<(), Error> {
        let mut list = Reindex::read(&self.postgres.setup().data_dir)?;
        for collation in changed {
            list.databases.entry(collation.database_oid.to_string()).or_default().extend(&collation.files);
        }
        if list.databases.is_empty() {
            return Ok(());
        }
        files::write(new.join(REINDEX), serde_json::json!(format::versioned(&list)).to_string().into_bytes())
            .await
    }
}

impl Postgres {
    /// The indexes whose collation has changed in a major upgrade, and that have not been rebuilt since, by database.
    ///
    /// # Errors
    /// If the list is invalid, or the server does not answer by the deadline.
    pub async fn indexes_to_rebuild(
        &self,
        deadline: Instant,
    ) -> Result<BTreeMap<String, Vec<String>>, Error> {
        const DATABASES: &str =
            "SELECT json_object_agg(oid, datname) FROM pg_database WHERE datallowconn AND datconnlimit <> -2";
        let list = Reindex::read(&self.setup().data_dir)?;
        let mut found = BTreeMap::new();
        if list.databases.is_empty() {
            return Ok(found);
        }
        let names: BTreeMap<String, String> = self.ask(&self.options.database, DATABASES, deadline).await?;
        for (oid, files) in &list.databases {
            let Some(database) = names.get(oid) else { continue };
            let numbers: Vec<String> = files.iter().map(u32::to_string).collect();
            let query = format!(
                "SELECT to_json(ARRAY(SELECT oid::regclass::text FROM pg_class \
                 WHERE relkind = 'i' AND relfilenode = ANY ('{{{}}}') ORDER BY 1))",
                numbers.join(",")
            );
            let indexes: Vec<String> = self.ask(database, &query, deadline).await?;
            if !indexes.is_empty() {
                found.insert(database.clone(), indexes);
            }
        }
        Ok(found)
    }
}
