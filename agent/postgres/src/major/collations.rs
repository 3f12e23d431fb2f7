//! Finds the collations of which the new version has another version, and marks them in the new catalogs.
//!
//! `initdb` records the new version of each predefined collation, so PostgreSQL would not notice the
//! change. The mark makes the new primary [verify and rebuild](crate::server::collations) their indexes.

use super::scratch::Scratch;
use super::survey::Survey;
use super::used_collations::UsedCollation;
use super::workspace::{MajorUpgrade, unlimited};
use crate::error::Error;
use crate::server::collations::{Stage, record_stage};
use crate::sql::Sessions;
use crate::sql::session::{Libraries, Repeat, session_config};
use crate::util::dirs::remove_all;
use crate::util::quoting::literal;
use serde::{Deserialize, Serialize};

/// The C library has one version for all its locales.
const LIBC_VERSION: &str = "SELECT max(collversion) FROM pg_collation WHERE collprovider = 'c'";

/// A collation of which the new version of PostgreSQL has another version.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ChangedCollation {
    /// Its name, or the locale of a database's default collation.
    pub name: String,
    /// The version with which the data was sorted.
    pub old_version: String,
    /// The version after the upgrade.
    pub new_version: String,
    /// The database that uses it.
    pub database: String,
    /// The indexes in that database that depend on it.
    pub indexes: Vec<String>,
    /// The size of those that are verified, and possibly rebuilt, before clients are admitted.
    pub unique_bytes: u64,
    is_default: bool,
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
                    indexes: collation.indexes.clone(),
                    unique_bytes: collation.unique_bytes,
                    is_default: collation.is_default,
                });
            }
        }
        Ok(changed)
    }
}

/// Marks the `changed` collations in the upgraded directory.
pub(super) async fn mark(changed: &[ChangedCollation], new: &Scratch) -> Result<(), Error> {
    if changed.is_empty() {
        return Ok(());
    }
    new.start().await?;
    let marked = mark_in_databases(changed, new).await;
    new.stop().await?;
    marked
}

async fn mark_in_databases(changed: &[ChangedCollation], new: &Scratch) -> Result<(), Error> {
    for collation in changed {
        let condition = format!("NOT {} AND collname = {}", collation.is_default, literal(&collation.name));
        let script = record_stage(&condition, collation.is_default, Stage::Rebuilding);
        let config = session_config(&new.settings, &collation.database, Libraries::Skip);
        Sessions::value_in(&config, "mark a changed collation", &script, Repeat::Never, unlimited()).await?;
    }
    Ok(())
}
