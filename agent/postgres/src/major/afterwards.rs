//! Checks the running new version: that it commits, and that the old data directory has nothing that it
//! lacks.

use super::workspace::blocking;
use crate::datadir::manifest::QuarantinedDir;
use crate::datadir::tree::{Tree, split_relation};
use crate::error::Error;
use crate::handle::Postgres;
use crate::sql::Sessions;
use crate::sql::session::{Libraries, Repeat, session_config};
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// A transaction waits for the synchronous standbys only if it has written WAL.
const COMMIT: &str =
    "SET synchronous_commit = on; SELECT pg_logical_emit_message(true, 'primacy', 'upgraded')";

const DATABASES: &str = "SELECT json_agg(datname) FROM pg_database WHERE datallowconn AND datconnlimit <> -2";

/// Returns a [`Relation`] for each permanent one.
const RELATIONS: &str = "\
SELECT json_agg(json_build_object('name', oid::regclass::text, 'path', path, 'is_index', indisvalid IS TRUE,
                'is_users', oid >= 16384 AND relkind <> 'S' AND relnamespace <> 'pg_catalog'::regnamespace))
  FROM pg_class LEFT JOIN pg_index ON indexrelid = oid, pg_relation_filepath(oid) AS path
 WHERE relpersistence = 'p' AND path IS NOT NULL";

/// How often a problem must be found. The catalogs and the files are read at different moments, between which
/// a relation can be dropped.
const ROUNDS: usize = 3;
const ROUND_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Deserialize)]
struct Relation {
    name: String,
    /// Its first file.
    path: String,
    /// It is a valid index, and so has at least one page.
    is_index: bool,
    /// It is a table or an index that an upgrade links.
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
        let config = session_config(&self.setup(), &self.setup().database, Libraries::Load);
        Sessions::value_in(&config, "commit a transaction", COMMIT, Repeat::Harmless, deadline)
            .await
            .map(drop)
    }

    /// Checks that every relation has its first file, and that no index is empty. If this member has linked
    /// its files to the `old` data directory, each segment that has data there must still be the live one.
    ///
    /// # Errors
    /// The first damaged relation, or if a database cannot be examined.
    pub async fn check_upgraded_relations(
        &self,
        old: Option<&QuarantinedDir>,
        deadline: Instant,
    ) -> Result<(), Error> {
        let databases: Vec<String> = self.ask(&self.setup().database, DATABASES, deadline).await?;
        for database in databases {
            let mut lasting = self.damaged_relations(&database, old, deadline).await?;
            for _ in 1..ROUNDS {
                if !lasting.is_empty() {
                    sleep(ROUND_INTERVAL).await;
                    lasting = &lasting & &self.damaged_relations(&database, old, deadline).await?;
                }
            }
            if let Some(problem) = lasting.first() {
                return Err(Error::Unfit(format!("in database {database}, {problem}")));
            }
        }
        Ok(())
    }

    async fn damaged_relations(
        &self,
        database: &str,
        old: Option<&QuarantinedDir>,
        deadline: Instant,
    ) -> Result<BTreeSet<String>, Error> {
        let relations: Vec<Relation> = self.ask(database, RELATIONS, deadline).await?;
        let data_dir = self.setup().data_dir.clone();
        let old = old.map(|old| old.path.clone());
        blocking(move |_| {
            let mut problems = BTreeSet::new();
            for Relation { name, path, is_index, .. } in &relations {
                let problem = match data_dir.join(path).metadata() {
                    Err(error) => format!("the file {path} of {name} cannot be read: {error}"),
                    Ok(found) if *is_index && found.len() == 0 => {
                        format!("the file {path} of the index {name} is empty")
                    }
                    Ok(_) => continue,
                };
                problems.insert(problem);
            }
            if let Some(old) = old {
                problems.extend(lost_links(&data_dir, &old, &relations)?);
            }
            Ok(problems)
        })
        .await
    }
}

/// Describes the segments of `relations` that have data in the directory `old`, and are not linked into
/// `data_dir`. PostgreSQL truncates a segment before it removes it, so a linked one never stays behind. A
/// member that was cloned shares no file, and has none.
fn lost_links(data_dir: &Path, old: &Path, relations: &[Relation]) -> Result<Vec<String>, Error> {
    let users = relations.iter().filter(|relation| relation.is_users);
    let by_file: BTreeMap<&str, &Relation> =
        users.map(|relation| (within_tablespace(&relation.path), relation)).collect();
    let mut is_linked = false;
    let mut lost = Vec::new();
    for file in Tree::read(old, &["base", "pg_tblspc"])?.files {
        let (first, suffix) = split_relation(&file);
        let Some(relation) = by_file.get(within_tablespace(first)).filter(|_| !suffix.starts_with('_'))
        else {
            continue;
        };
        let Ok(before) = old.join(&file).metadata() else { continue };
        let path = format!("{}{suffix}", relation.path);
        if data_dir
            .join(&path)
            .metadata()
            .is_ok_and(|live| live.dev() == before.dev() && live.ino() == before.ino())
        {
            is_linked = true;
        } else if before.len() > 0 {
            lost.push(format!(
                "the file {path} of {} is missing or was replaced, and {} has its data",
                relation.name,
                old.join(&file).display()
            ));
        }
    }
    Ok(if is_linked { lost } else { Vec::new() })
}

/// The end of a relation's path that an upgrade keeps: the database's directory and the file.
fn within_tablespace(path: &str) -> &str {
    path.rmatch_indices('/').nth(1).map_or(path, |(at, _)| &path[at + 1..])
}
