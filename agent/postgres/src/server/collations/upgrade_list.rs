//! Converts the list of unsorted indexes that a major upgrade by release 0.4.0 has left in the data directory.

use super::indexes::INDEX_COLLATIONS;
use super::{DEFAULT_ID, Stage};
use crate::error::Error;
use crate::handle::Postgres;
use crate::names::REINDEX;
use crate::util::files;
use primacy_os::format;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use tokio::time::Instant;

const DATABASES: &str =
    "SELECT json_object_agg(oid, datname) FROM pg_database WHERE datallowconn AND datconnlimit <> -2";

/// The contents of the file [`REINDEX`].
#[derive(Deserialize)]
struct List {
    /// The numbers of the indexes' files, by the OID of the database. A rebuilt index has another one.
    databases: BTreeMap<String, BTreeSet<u32>>,
}

fn read(data_dir: &Path) -> Result<Option<List>, Error> {
    let path = data_dir.join(REINDEX);
    let Some(text) = files::read(&path)? else { return Ok(None) };
    format::decode(text.as_bytes()).map(Some).map_err(|why| {
        Error::Unfit(format!("{} is invalid ({why}); run `reindexdb --all`, and delete it", path.display()))
    })
}

impl Postgres {
    /// Marks the collations of the listed indexes on a primary, and deletes the list.
    ///
    /// # Errors
    /// If the list is invalid, or the server does not answer by the deadline.
    pub async fn convert_upgrade_list(&self, deadline: Instant) -> Result<(), Error> {
        let Some(list) = read(&self.setup().data_dir)? else { return Ok(()) };
        let names: BTreeMap<String, String> = self.ask(&self.setup().database, DATABASES, deadline).await?;
        for (oid, files) in &list.databases {
            let Some(database) = names.get(oid) else { continue };
            let numbers: Vec<String> = files.iter().map(u32::to_string).collect();
            let query = format!(
                "{INDEX_COLLATIONS} SELECT to_json(ARRAY(SELECT DISTINCT id::bigint FROM used JOIN pg_class ON oid = indexrelid \
                 WHERE relfilenode = ANY ('{{{}}}') AND (id > {DEFAULT_ID} OR id = {DEFAULT_ID} AND EXISTS ( \
                   SELECT FROM pg_database, to_jsonb(pg_database) AS fields \
                    WHERE datname = current_database() AND fields ->> 'datcollversion' IS NOT NULL))))",
                numbers.join(",")
            );
            let collations: Vec<u32> = self.ask(database, &query, deadline).await?;
            self.index_session(database, collations).await?.record(Stage::Checking).await?;
        }
        files::remove(&self.setup().data_dir.join(REINDEX))
    }
}

#[test]
fn reads_the_released_list() {
    let data_dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../fixtures/v1-0.4.0/data");
    let list = read(&data_dir).expect("a valid list").expect("a list");
    assert_eq!(list.databases, BTreeMap::from([("5".to_owned(), BTreeSet::from([16391]))]));
}
