//! Finds the indexes that the new version would read in another order, and tracks them until they are
//! rebuilt.
//!
//! PostgreSQL cannot warn about a predefined collation after an upgrade, because `initdb` has recorded the
//! new version. The new data directory therefore gets a list of the indexes' files. `pg_upgrade` keeps the
//! numbers of those, and a rebuilt index has another one, so the list never changes and is right in every
//! clone and backup.

use super::scratch::Scratch;
use super::survey::Survey;
use super::used_collations::UsedCollation;
use super::workspace::{MajorUpgrade, unlimited};
use crate::error::Error;
use crate::handle::Postgres;
use crate::names::REINDEX;
use crate::util::dirs::remove_all;
use crate::util::files;
use crate::util::quoting::literal;
use primacy_os::format;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use tokio::time::Instant;

/// The C library has one version for all its locales.
const LIBC_VERSION: &str = "SELECT max(collversion) FROM pg_collation WHERE collprovider = 'c'";

/// A collation of which the new version of PostgreSQL has another version.
#[derive(Clone, Debug)]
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
                    "PostgreSQL {} lacks the collation {} of database {} ({error}); install a build that has \
                     it",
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

    /// Lists the indexes of the `changed` collations in the data directory `new`, together with those of
    /// earlier upgrades.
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
    /// The indexes whose collation has changed in a major upgrade, and that have not been rebuilt since, by
    /// database.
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
        let names: BTreeMap<String, String> = self.ask(&self.setup().database, DATABASES, deadline).await?;
        for (oid, files) in &list.databases {
            let Some(database) = names.get(oid) else { continue };
            let numbers: Vec<String> = files.iter().map(u32::to_string).collect();
            // The operator passes these names to `REINDEX`, so the server converts them.
            let query = format!(
                "SET client_encoding = UTF8; SELECT to_json(ARRAY(SELECT oid::regclass::text FROM pg_class \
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

#[test]
fn reads_the_released_list() {
    let data_dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../fixtures/v1-0.4.0/data");
    let list = Reindex::read(&data_dir).expect("a list");
    assert_eq!(list.databases, BTreeMap::from([("5".to_owned(), BTreeSet::from([16391]))]));
}
