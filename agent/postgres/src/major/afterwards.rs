//! Checks the running new version: that it commits, and that the old data directory has nothing that it lacks.

use super::workspace::{Tree, blocking};
use crate::datadir::manifest::QuarantinedDir;
use crate::error::Error;
use crate::handle::Postgres;
use crate::sql::Sessions;
use crate::sql::session::{Libraries, Repeat, session_config};
use serde::Deserialize;
use std::collections::BTreeSet;
use std::path::Path;
use tokio::time::Instant;

/// A transaction waits for the synchronous standbys only if it has written WAL.
const COMMIT: &str =
    "SET synchronous_commit = on; SELECT pg_logical_emit_message(true, 'primacy', 'upgraded')";

const DATABASES: &str = "SELECT json_agg(datname) FROM pg_database WHERE datallowconn AND datconnlimit <> -2";

/// Returns a [`Relation`] for each permanent one whose first file is missing or empty.
const WITHOUT_DATA: &str = "\
SELECT coalesce(json_agg(json_build_object('name', oid::regclass::text, 'path', path, 'exists', size IS NOT NULL, 'is_users', oid >= 16384)), '[]')
  FROM pg_class, pg_relation_filepath(oid) AS path, pg_stat_file(path, true)
 WHERE relpersistence = 'p' AND path IS NOT NULL AND coalesce(size, 0) = 0";

#[derive(Deserialize)]
struct Relation {
    name: String,
    path: String,
    exists: bool,
    /// It is not a catalog.
    is_users: bool,
}

impl Postgres {
    /// Commits a transaction on the primary, and waits for its synchronous standbys as a client would.
    ///
    /// # Errors
    /// If the server still rejects clients, or has not committed by the deadline.
    pub async fn commit_once(&self, deadline: Instant) -> Result<(), Error> {
        if self.hba.rejects_clients() {
            return Err(Error::Unfit(
                "the primary rejects clients until its synchronous standbys stream".to_owned(),
            ));
        }
        let config = session_config(&self.setup(), &self.options.database, Libraries::Load);
        Sessions::value_in(&config, "commit a transaction", COMMIT, Repeat::Harmless, deadline)
            .await
            .map(drop)
    }

    /// Checks that every relation has its file, and that none is empty whose file in the `old` data directory should be the same one.
    ///
    /// # Errors
    /// The first such relation, or if a database cannot be examined.
    pub async fn check_upgraded_relations(
        &self,
        old: Option<&QuarantinedDir>,
        deadline: Instant,
    ) -> Result<(), Error> {
        // The files of a member that was cloned are independent of the old ones, and `VACUUM` may have emptied them since.
        let linked =
            old.map(|old| old.path.clone()).filter(|path| path.join("global/pg_control.old").exists());
        let filled = match linked {
            Some(path) => blocking(move |_| filled_files(&path)).await?,
            None => BTreeSet::new(),
        };
        let databases: Vec<String> = self.ask(&self.options.database, DATABASES, deadline).await?;
        for database in databases {
            let relations: Vec<Relation> = self.ask(&database, WITHOUT_DATA, deadline).await?;
            for Relation { name, path, exists, is_users } in relations {
                if !exists {
                    return Err(Error::Unfit(format!(
                        "the file {path} of {name} in database {database} is missing"
                    )));
                }
                if is_users && filled.contains(within_tablespace(&path)) {
                    return Err(Error::Unfit(format!(
                        "{name} in database {database} is empty, but its file in the old data directory has data"
                    )));
                }
            }
        }
        Ok(())
    }
}

/// The files in `data_dir` that are not empty, as [`within_tablespace`] names them.
fn filled_files(data_dir: &Path) -> Result<BTreeSet<String>, Error> {
    let files = Tree::read(data_dir, &["base", "pg_tblspc"])?.files;
    let is_filled = |path: &&String| data_dir.join(path).metadata().is_ok_and(|found| found.len() > 0);
    Ok(files.iter().filter(is_filled).map(|path| within_tablespace(path).to_owned()).collect())
}

/// The end of a relation's path that an upgrade keeps: the database's directory and the file.
fn within_tablespace(path: &str) -> &str {
    path.rmatch_indices('/').nth(1).map_or(path, |(at, _)| &path[at + 1..])
}
