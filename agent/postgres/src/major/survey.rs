//! Asks the running server for everything that an upgrade depends on.

use crate::error::Error;
use crate::handle::Postgres;
use crate::sql::Sessions;
use crate::sql::session::{Libraries, Repeat, session_config};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::Instant;

const WHAT: &str = "examine the databases";

/// The columns of `pg_database` and the parameters depend on the version.
const CLUSTER: &str = "\
SELECT json_build_object(
  'superuser', (SELECT rolname FROM pg_roles WHERE oid = 10),
  'settings', (SELECT jsonb_object_agg(name, setting) FROM pg_settings WHERE name ~ '^max_' OR name IN
                 ('data_checksums', 'wal_segment_size', 'shared_preload_libraries', 'dynamic_library_path'))
    || (SELECT jsonb_strip_nulls(jsonb_build_object('encoding', pg_encoding_to_char(encoding), 'collate', datcollate, 'ctype', datctype,
                 'provider', fields -> 'datlocprovider', 'locale', coalesce(fields ->> 'datlocale', fields ->> 'daticulocale')))
          FROM pg_database, to_jsonb(pg_database) AS fields WHERE datname = 'template0'),
  'databases', (SELECT json_object_agg(datname, datallowconn AND datconnlimit <> -2) FROM pg_database WHERE datname <> 'template0'),
  'logical_slots', ARRAY(SELECT slot_name FROM pg_replication_slots WHERE slot_type = 'logical' AND NOT temporary),
  'followers', ARRAY(SELECT application_name FROM pg_stat_replication WHERE state <> 'backup'
                        AND pid NOT IN (SELECT active_pid FROM pg_replication_slots WHERE slot_type = 'logical' AND active)),
  'subscriptions', ARRAY(SELECT subname FROM pg_subscription),
  'prepared', ARRAY(SELECT gid FROM pg_prepared_xacts))";

/// The tables of extensions do not count as data, because an extension may read them while the schema is dumped.
const DATABASE: &str = "\
WITH heaps AS (
  SELECT oid, reltoastrelid FROM pg_class WHERE relkind IN ('r', 'm') AND relpersistence <> 't' AND (oid >= 16384 OR relname = 'pg_largeobject')
     AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = pg_class.oid AND deptype = 'e')),
tables AS (SELECT oid FROM heaps UNION SELECT reltoastrelid FROM heaps),
relations AS (SELECT oid FROM tables UNION SELECT indexrelid FROM pg_index JOIN tables ON oid = indrelid)
SELECT json_build_object(
  'data', ARRAY(SELECT path FROM relations, pg_relation_filepath(oid) AS path WHERE path IS NOT NULL),
  'tables', (SELECT count(*) FROM pg_class WHERE oid >= 16384 AND relkind IN ('r', 'p', 'S')),
  'catalog_bytes', (SELECT sum(pg_total_relation_size(oid)) FROM pg_class WHERE oid < 16384 AND relkind = 'r' AND relname <> 'pg_largeobject'),
  'unlogged', ARRAY(SELECT format('%s in database %s', oid::regclass, current_database()) FROM pg_class
                     WHERE relpersistence = 'u' AND relkind IN ('r', 'S')),
  'extensions', ARRAY(SELECT extname FROM pg_extension),
  'libraries', ARRAY(SELECT DISTINCT probin FROM pg_proc WHERE oid >= 16384 AND probin <> ''))";

/// What a server has that matters to an upgrade.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Survey {
    /// The role that `initdb` has created.
    pub(super) superuser: String,
    /// Some parameters, and the encoding and locale of `template0`.
    settings: BTreeMap<String, String>,
    /// Whether each database accepts connections.
    pub(super) databases: BTreeMap<String, bool>,
    /// The logical replication slots.
    pub logical_slots: Vec<String>,
    /// The `application_name` of each client of physical replication.
    pub followers: Vec<String>,
    /// The subscriptions.
    pub subscriptions: Vec<String>,
    /// The prepared transactions.
    pub prepared: Vec<String>,
    /// The unlogged tables and sequences.
    pub unlogged: Vec<String>,
    /// The first file of each table and index whose contents `pg_upgrade` does not read.
    pub(super) data: BTreeSet<String>,
    /// The most tables and sequences in one database. A dump locks all of them.
    pub(super) tables: u64,
    pub(super) catalog_bytes: u64,
    pub(super) extensions: BTreeSet<String>,
    pub(super) libraries: BTreeSet<String>,
}

impl Survey {
    pub(super) fn setting(&self, name: &str) -> &str {
        self.settings.get(name).map_or("", String::as_str)
    }

    pub(super) fn number(&self, name: &str) -> u64 {
        self.setting(name).parse().unwrap_or(0)
    }

    /// Whether the server's lock table has room for a dump of the schema.
    pub fn allows_dump(&self) -> bool {
        self.tables <= self.number("max_locks_per_transaction") * self.number("max_connections")
    }
}

impl Postgres {
    /// Examines the running server and each of its databases.
    ///
    /// # Errors
    /// If the server does not answer, or a database refuses connections.
    pub async fn survey_for_upgrade(&self, deadline: Instant) -> Result<Survey, Error> {
        let ask = async |database: &str, query| {
            let config = session_config(&self.setup(), database, Libraries::Skip);
            let json = Sessions::value_in(&config, WHAT, query, Repeat::Harmless, deadline).await?;
            serde_json::from_str::<Survey>(&json).map_err(|why| Error::io(WHAT)(why.into()))
        };
        let mut survey = ask(&self.options.database, CLUSTER).await?;
        for (database, accepts_connections) in survey.databases.clone() {
            if !accepts_connections {
                return Err(Error::Unfit(format!(
                    "the database {database} accepts no connections, which pg_upgrade needs; drop it, or use ALTER DATABASE ... \
                     ALLOW_CONNECTIONS true"
                )));
            }
            let found = ask(&database, DATABASE).await?;
            survey.data.extend(found.data);
            survey.unlogged.extend(found.unlogged);
            survey.extensions.extend(found.extensions);
            survey.libraries.extend(found.libraries);
            survey.tables = survey.tables.max(found.tables);
            survey.catalog_bytes += found.catalog_bytes;
        }
        Ok(survey)
    }
}
