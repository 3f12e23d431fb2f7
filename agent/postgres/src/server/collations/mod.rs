//! Finds, verifies and rebuilds the indexes that were sorted with another version of a collation.
//!
//! The progress is stored in the catalogs, so it reaches the standbys and survives a failover. The recorded version of such a
//! collation is replaced by a [`Stage`], which no host has, until all its indexes are correct.

mod indexes;
mod standby_check;
mod upgrade_list;

pub(crate) use indexes::INDEX_COLLATIONS;
pub use indexes::{Index, IndexSession};
pub(crate) use standby_check::STANDBY_CHECK;

use crate::util::quoting::literal;
use serde::Deserialize;
use std::time::Duration;

/// The OID of a database's default collation.
pub(crate) const DEFAULT_ID: u32 = 100;

/// A collation whose recorded version differs from that of this host.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Collation {
    /// Its OID.
    pub id: u32,
    /// Its name, or the locale of a default collation.
    pub name: String,
    /// The version on this host.
    pub actual: String,
    recorded: String,
}

/// How far the repair of a database has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Indexes can give wrong results, so no client is admitted.
    Rebuilding,
    /// Each index is verified or invalid.
    Checking,
    /// All indexes are correct.
    Complete,
}

impl Stage {
    /// The text in place of the version; `None` for the real version.
    fn mark(self) -> Option<&'static str> {
        match self {
            Stage::Rebuilding => Some("primacy: rebuilding"),
            Stage::Checking => Some("primacy: checking"),
            Stage::Complete => None,
        }
    }
}

impl Collation {
    /// Whether the database is at this stage.
    pub fn is_at(&self, stage: Stage) -> bool {
        Some(self.recorded.as_str()) == stage.mark()
    }

    pub(crate) fn describe(&self) -> String {
        let Collation { name, actual, recorded, .. } = self;
        if self.is_at(Stage::Rebuilding) || self.is_at(Stage::Checking) {
            format!(
                "the indexes with the collation {name} are not all verified for its version on the primary"
            )
        } else {
            format!("the collation {name} has version {actual}, but the data was sorted with {recorded}")
        }
    }
}

/// The script that records `stage` for the collations of the present database that satisfy `condition`, and for its default one if
/// `is_default`. Before PostgreSQL 15, the collation with the same locale stands for that.
pub(crate) fn record_stage(condition: &str, is_default: bool, stage: Stage) -> String {
    let version = |actual: &str| stage.mark().map_or(actual.to_owned(), literal);
    let named = version("pg_collation_actual_version(oid)");
    let default = version("pg_database_collation_actual_version(oid)");
    let body = format!(
        "BEGIN
           UPDATE pg_collation SET collversion = {named} WHERE collversion IS NOT NULL AND ({condition});
           IF NOT {is_default} THEN
             RETURN;
           ELSIF to_regproc('pg_database_collation_actual_version') IS NOT NULL THEN
             UPDATE pg_database SET datcollversion = {default} WHERE datname = current_database();
           ELSE
             UPDATE pg_collation SET collversion = {named} WHERE collprovider = 'c'
                AND collname = (SELECT split_part(datcollate, '.', 1) FROM pg_database WHERE datname = current_database());
           END IF;
         END"
    );
    format!("DO {}", literal(&body))
}

/// An estimate of the time to verify and rebuild indexes of this size. The rate is rounded down from the measurement in
/// docs/development/benchmarks.md.
pub fn rebuild_time(bytes: u64) -> Duration {
    const BYTES_PER_SECOND: u64 = 10 << 20;
    Duration::from_millis(bytes / (BYTES_PER_SECOND / 1_000))
}
