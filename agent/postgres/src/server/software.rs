//! Checks that this host has the locales, extensions and libraries that the databases use. Replication needs none of them.

use super::collations::{Collation, STANDBY_CHECK};
use crate::error::Error;
use crate::handle::Postgres;
use crate::sql::Sessions;
use crate::sql::session::{Libraries, Repeat, session_config};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use tokio::time::Instant;

const WHAT: &str = "check the locales and extensions";

/// One database of each locale comes first, because the time may not suffice for all. The columns depend on the version.
const DATABASES: &str = "\
SELECT coalesce(json_agg(json_build_array(datname, locale) ORDER BY place, datname), '[]')
  FROM (SELECT datname, locale, row_number() OVER (PARTITION BY locale ORDER BY oid DESC) AS place
          FROM pg_database, to_jsonb(pg_database) AS fields,
               concat_ws(' / ', fields ->> 'datlocale', fields ->> 'daticulocale', datcollate, nullif(datctype, datcollate)) AS locale
         WHERE datallowconn AND (NOT datistemplate OR {templates}) AND datconnlimit <> -2) AS ranked";

/// Returns the [`Findings`] of one database. PostgreSQL 14 has no version for the default collation, so that of the collation with
/// the same locale is used. `pg_depend` omits built-in collations, such as `unicode`. Swedish stands for ICU, because its version
/// includes that of the locale data.
const EXAMINE: &str = r"
DO $$ DECLARE item record; actual text; notes text[] := '{}'; missing text[] := '{}'; changed jsonb := '[]'; versions jsonb := '{}'; BEGIN
  FOR item IN
    SELECT oid, collname::text AS name, collversion AS recorded FROM pg_collation
     WHERE collprovider <> 'd' AND oid IN (SELECT refobjid FROM pg_depend WHERE refclassid = 'pg_collation'::regclass AND objid > 0)
        OR CASE WHEN oid >= 10000 OR collversion IS NULL THEN false
                WHEN collversion <> pg_collation_actual_version(oid) THEN
                  oid IN (SELECT attcollation FROM pg_attribute UNION SELECT rngcollation FROM pg_range)
                  OR EXISTS (SELECT FROM pg_index WHERE concat(indexprs, indpred) ~ (':inputcollids? (\(o )?(\d+ )*' || oid || '\M')) END
    UNION ALL
    SELECT NULL, coalesce(fields ->> 'datlocale', fields ->> 'daticulocale', datcollate), fields ->> 'datcollversion'
      FROM pg_database, to_jsonb(pg_database) AS fields WHERE datname = current_database()
  LOOP
    BEGIN
      IF item.oid IS NOT NULL THEN
        EXECUTE format('SELECT %L < %L COLLATE %s', 'a', 'b', item.oid::regcollation);
        actual := pg_collation_actual_version(item.oid);
      ELSIF to_regproc('pg_database_collation_actual_version') IS NOT NULL THEN
        SELECT pg_database_collation_actual_version(oid) INTO actual FROM pg_database WHERE datname = current_database();
      ELSE
        SELECT pg_collation_actual_version(oid), collversion INTO actual, item.recorded FROM pg_collation
         WHERE collprovider = 'c' AND collname = split_part(item.name, '.', 1);
      END IF;
      IF actual <> item.recorded THEN
        changed := changed || jsonb_build_object('id', coalesce(item.oid::bigint, 100), 'name', item.name, 'actual', actual, 'recorded', item.recorded);
      ELSIF actual IS NOT NULL THEN
        versions := versions || jsonb_build_object('collation ' || item.name, actual);
      END IF;
    EXCEPTION WHEN invalid_parameter_value OR feature_not_supported OR internal_error THEN
      missing := missing || format('the locale of the collation %s is missing or unusable', item.name);
    END;
  END LOOP;
  FOR item IN SELECT extname, name, default_version FROM pg_extension LEFT JOIN pg_available_extensions() ON name = extname WHERE {extensions} LOOP
    IF item.name IS NULL THEN
      notes := notes || format('the extension %s is not installed', item.extname);
    ELSIF item.default_version IS NOT NULL THEN
      versions := versions || jsonb_build_object('extension ' || item.extname, item.default_version);
    END IF;
  END LOOP;
  missing := missing || ARRAY(
    SELECT format('the library %s is missing', probin)
      FROM (SELECT DISTINCT probin FROM pg_proc WHERE oid >= 16384 AND probin <> '' AND oid IS DISTINCT FROM to_regproc('{check}')) AS used
     WHERE NOT EXISTS (
       SELECT FROM pg_config, unnest(ARRAY['', '.so']) AS suffix,
                   unnest(ARRAY[probin] || ARRAY(SELECT directory || '/' || replace(probin, '$libdir/', '')
                            FROM string_to_table(current_setting('dynamic_library_path'), ':') AS directory)) AS path
        WHERE CASE WHEN name = 'PKGLIBDIR' THEN NOT (pg_stat_file(replace(path, '$libdir', setting) || suffix, true)).isdir END));
  SELECT 'ICU ' || pg_collation_actual_version(oid) || ', C library ' || coalesce((
           SELECT pg_collation_actual_version(min(libc.oid)) FROM pg_collation AS libc WHERE collprovider = 'c' AND collversion IS NOT NULL), 'unknown')
    INTO actual FROM pg_collation WHERE collname = 'sv-x-icu' AND oid < 16384;
  PERFORM set_config('primacy.software', json_build_object('libraries', actual, 'notes', notes, 'missing', missing, 'changed', changed, 'versions', versions,
    'has_standby_check', (SELECT to_regproc('{check}') IS NOT NULL FROM pg_database WHERE datname = current_database() AND NOT datistemplate))::text, false);
END $$;
SELECT current_setting('primacy.software')";

/// How well a host's software suits the databases. Agents of different releases exchange it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SoftwareReport {
    /// Each problem, such as `the extension postgis is not installed`, with the databases that have it.
    pub problems: BTreeMap<String, Vec<String>>,
    /// The host's version of each object in use, such as `collation de-x-icu`.
    pub versions: BTreeMap<String, String>,
    /// The databases that could not be examined.
    pub unchecked: Vec<String>,
}

/// What an examination has found in one database.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct Findings {
    /// The locales and libraries whose absence fails queries.
    pub missing: Vec<String>,
    /// The collations of which this host has another version.
    pub changed: Vec<Collation>,
    /// The versions of this host's libraries for collations, if they are known.
    pub libraries: Option<String>,
    /// Whether it has the function with which standbys verify indexes; `None` for a template.
    pub has_standby_check: Option<bool>,
    /// The problems that change no query's result.
    notes: Vec<String>,
    versions: BTreeMap<String, String>,
}

/// The [`Findings`] of each database; `None` if it could not be examined.
pub type Examination = BTreeMap<String, Option<Findings>>;

/// What an examination covers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// What clients depend on.
    Queries,
    /// Also the extensions, whose files take longer to read.
    Extensions,
    /// Also the templates. A session in one delays `CREATE DATABASE`.
    Templates,
}

impl Postgres {
    /// Examines as many databases as the deadline allows, each in a session of its own.
    ///
    /// # Errors
    /// If the databases cannot be listed.
    pub async fn examine_software(&self, scope: Scope, deadline: Instant) -> Result<Examination, Error> {
        let query = DATABASES.replace("{templates}", &(scope == Scope::Templates).to_string());
        let databases: Vec<(String, String)> = parse(&self.sql.value(WHAT, &query, deadline).await?)?;
        let script = EXAMINE.replace("{extensions}", &(scope == Scope::Extensions).to_string());
        let script = script.replace("{check}", STANDBY_CHECK);
        let mut examination = Examination::new();
        for (database, locale) in databases {
            let findings = match self.examine_database(&database, &script, deadline).await {
                Ok(findings) => Some(findings),
                // The connection fails with `database locale is incompatible with operating system`, in the server's language.
                Err(Error::Sql { why, state, .. })
                    if why.contains("locale") || state.as_deref() == Some("XX000") =>
                {
                    let missing = vec![format!("the locale {locale} is missing or unusable")];
                    Some(Findings { missing, ..Findings::default() })
                }
                Err(error) => {
                    tracing::debug!(%error, database, "could not examine a database");
                    None
                }
            };
            examination.insert(database, findings);
        }
        Ok(examination)
    }

    /// The report for `primacy doctor`.
    ///
    /// # Errors
    /// If the databases cannot be listed.
    pub async fn check_software(&self, deadline: Instant) -> Result<SoftwareReport, Error> {
        let mut report = SoftwareReport::default();
        for (database, findings) in self.examine_software(Scope::Extensions, deadline).await? {
            let Some(Findings { missing, changed, notes, versions, .. }) = findings else {
                report.unchecked.push(database);
                continue;
            };
            report.versions.extend(versions);
            for problem in changed.iter().map(Collation::describe).chain(missing).chain(notes) {
                report.problems.entry(problem).or_default().push(database.clone());
            }
        }
        Ok(report)
    }

    async fn examine_database(
        &self,
        database: &str,
        script: &str,
        deadline: Instant,
    ) -> Result<Findings, Error> {
        if Instant::now() >= deadline {
            return Err(Error::TimedOut(WHAT));
        }
        let config = session_config(&self.setup(), database, Libraries::Skip);
        parse(&Sessions::value_in(&config, WHAT, script, Repeat::Harmless, deadline).await?)
    }
}

fn parse<T: serde::de::DeserializeOwned>(json: &str) -> Result<T, Error> {
    serde_json::from_str(json).map_err(|why| Error::io(WHAT)(why.into()))
}
