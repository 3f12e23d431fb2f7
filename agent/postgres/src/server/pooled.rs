//! The queries for connection poolers: who may log in through one, what a login depends on, and which of its transactions are still open.

use crate::error::Error;
use crate::handle::Postgres;
use crate::util::quoting::literal;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// A session's present transaction.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct OpenTransaction {
    /// The ID of the server process.
    pub pid: u32,
    /// The role.
    pub user: String,
    /// The database.
    pub database: String,
    /// The `application_name`.
    pub application: String,
    /// The client's address.
    pub client: String,
    /// The `state` in `pg_stat_activity`.
    pub state: String,
    /// Its age.
    pub seconds: u64,
}

/// The roles that may log in through a pooler. They have no `Debug`, so that they cannot be logged by accident.
#[derive(Deserialize)]
pub struct PooledRoles {
    /// The SCRAM verifier of each role.
    pub verifiers: BTreeMap<String, String>,
    /// Hashes of the settings and privileges that a session gets at its start, by database and then by role. The empty name
    /// stands for all of them.
    pub logins: BTreeMap<String, BTreeMap<String, i64>>,
}

/// Values that change with the results of the other queries, and are much cheaper to read.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct PoolerChanges {
    /// For [`Postgres::pooled_roles`].
    pub catalogs: String,
    /// For [`Postgres::login_configuration`].
    pub configuration: String,
}

/// The standbys that have not replayed the WAL up to a position.
#[derive(Clone, Debug, Deserialize)]
pub struct LaggingStandbys {
    /// The position, as PostgreSQL writes it.
    pub position: String,
    /// Their `application_name`.
    pub names: BTreeSet<String>,
}

/// Each change of a row gives it a new `xmin`.
const CHANGES: &str = "SELECT json_build_object(
    'configuration', concat(pg_postmaster_start_time(), pg_conf_load_time()),
    'catalogs', concat_ws(' ',
        (SELECT row(sum(xmin::text::bigint), count(*) FILTER (WHERE rolvaliduntil <= now())) FROM pg_catalog.pg_authid),
        (SELECT row(sum(xmin::text::bigint)) FROM pg_catalog.pg_auth_members),
        (SELECT row(sum(xmin::text::bigint)) FROM pg_catalog.pg_db_role_setting),
        (SELECT row(sum(xmin::text::bigint)) FROM pg_catalog.pg_database)))";

/// The limit of PostgreSQL 18. Earlier versions let a role store a longer one, at which PgBouncer stops reading the roles.
const VERIFIER_BYTES_MAX: usize = 512;

/// The parameters that a pooled session keeps after a reload: those that PgBouncer sets for each client, and those that only a
/// login reads.
const LOGIN_PARAMETERS: &str = "application_name,client_encoding,datestyle,default_transaction_read_only,intervalstyle,\
    scram_iterations,search_path,standard_conforming_strings,timezone,local_preload_libraries,session_preload_libraries";

impl Postgres {
    /// # Errors
    /// If the server does not answer.
    pub async fn pooler_changes(&self, deadline: Instant) -> Result<PoolerChanges, Error> {
        self.read_json("look for changes of the roles", CHANGES, deadline).await
    }

    /// Leaves out the roles that can act as a superuser or replicate, the rewind role, and expired passwords. An MD5 hash is left
    /// out too, because it suffices to log in, and so is a name that is not UTF-8.
    ///
    /// # Errors
    /// If the server does not answer.
    pub async fn pooled_roles(&self, deadline: Instant) -> Result<PooledRoles, Error> {
        // The set operations and the grouping take linear time, whatever statistics the catalogs have. Memberships decide about
        // the setting `role`, and about the rules for groups in `pg_hba.conf`.
        let query = format!(
            "WITH RECURSIVE privileged AS (
               SELECT oid FROM pg_catalog.pg_authid WHERE rolsuper OR rolreplication
                   OR rolname IN ('pg_execute_server_program', 'pg_read_server_files', 'pg_write_server_files')
               UNION SELECT member FROM pg_catalog.pg_auth_members JOIN privileged ON roleid = privileged.oid
             ), pooled AS (
               SELECT oid FROM pg_catalog.pg_authid
                WHERE rolcanlogin AND rolname <> {}::name AND (rolvaliduntil > now()) IS NOT FALSE
                  AND starts_with(rolpassword, 'SCRAM-SHA-256$') AND octet_length(rolpassword) <= {VERIFIER_BYTES_MAX}
               EXCEPT TABLE privileged
             ), admitted(database, role) AS (
               SELECT oid, grantee FROM pg_catalog.pg_database, aclexplode(coalesce(datacl, acldefault('d', datdba)))
                WHERE privilege_type = 'CONNECT'
               UNION SELECT database, member FROM pg_catalog.pg_auth_members JOIN admitted ON roleid = role
             ), memberships(role, granted, version) AS (
               SELECT member, roleid, xmin::text FROM pg_catalog.pg_auth_members
               UNION SELECT role, roleid, next.xmin::text FROM pg_catalog.pg_auth_members AS next JOIN memberships ON member = granted
             ), facts(database, role, fact) AS (
               SELECT setdatabase, setrole, setconfig::text FROM pg_catalog.pg_db_role_setting
               UNION ALL SELECT oid, 0, row(oid, datallowconn, datconnlimit)::text FROM pg_catalog.pg_database
               UNION ALL SELECT 0, oid, row(oid, rolinherit, rolconnlimit)::text FROM pg_catalog.pg_authid
               UNION ALL SELECT database, role, 'CONNECT' FROM admitted
               UNION ALL SELECT 0, role, row(granted, version)::text FROM memberships
             ), hashes AS (
               SELECT database, role, hashtextextended(string_agg(fact, ' ' ORDER BY fact), 0) AS hash FROM facts GROUP BY 1, 2
             ), databases AS (
               SELECT database, json_object_agg(CASE role WHEN 0 THEN '' ELSE pg_get_userbyid(role) END, hash) AS roles
                 FROM hashes GROUP BY 1
             )
             SELECT json_build_object(
               'verifiers', (SELECT coalesce(json_object_agg(rolname, rolpassword), '{{}}')
                               FROM pooled JOIN pg_catalog.pg_authid USING (oid)),
               'logins', (SELECT json_object_agg(coalesce(datname, ''), roles)
                            FROM databases LEFT JOIN pg_catalog.pg_database ON oid = database))",
            literal(&self.setup().rewind.name)
        );
        let mut roles: PooledRoles = self.read_json("read the roles for a pooler", &query, deadline).await?;
        roles.verifiers.retain(|name, _| !name.contains(char::REPLACEMENT_CHARACTER));
        for hashes in roles.logins.values_mut() {
            hashes.retain(|role, _| role.is_empty() || roles.verifiers.contains_key(role));
        }
        Ok(roles)
    }

    /// A hash of what the server's version and files decide about a pooled login. Members with the same settings have the same one.
    ///
    /// # Errors
    /// If the server does not answer.
    pub async fn login_configuration(&self, deadline: Instant) -> Result<i64, Error> {
        let query = format!(
            "SELECT hashtextextended(concat_ws(' ', current_setting('server_version'),
               (SELECT string_agg(row(lower(name), setting)::text, ' ' ORDER BY lower(name)) FROM pg_catalog.pg_file_settings
                 WHERE applied AND lower(name) = ANY ('{{{LOGIN_PARAMETERS}}}')),
               (SELECT string_agg(row(type, database, user_name, address, netmask, auth_method, options)::text, ' ')
                  FROM pg_catalog.pg_hba_file_rules
                 WHERE type <> 'local' AND database <> '{{replication}}' AND NOT user_name <@ ARRAY[{}, current_user::text])), 0)",
            literal(&self.setup().rewind.name)
        );
        self.read_json("read the settings for a pooler", &query, deadline).await
    }

    /// The connected standbys that are behind `position`, or by default behind this server.
    ///
    /// # Errors
    /// If the server does not answer.
    pub async fn lagging_standbys(
        &self,
        position: Option<&str>,
        deadline: Instant,
    ) -> Result<LaggingStandbys, Error> {
        let own = "CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_lsn() END";
        let query = format!(
            "SELECT json_build_object('position', goal, 'names', ARRAY(
               SELECT application_name FROM pg_catalog.pg_stat_replication WHERE replay_lsn < goal))
               FROM CAST({} AS pg_lsn) AS goal",
            position.map_or(own.to_owned(), literal)
        );
        self.read_json("compare the standbys' replay for a pooler", &query, deadline).await
    }

    /// The server processes among `pids` that do not exist.
    ///
    /// # Errors
    /// If the server does not answer.
    pub async fn ended_processes(
        &self,
        pids: &BTreeSet<u32>,
        deadline: Instant,
    ) -> Result<BTreeSet<u32>, Error> {
        let query = format!(
            "SELECT coalesce(json_agg(pid), '[]') FROM unnest({}) AS pid
              WHERE pid NOT IN (SELECT pid FROM pg_catalog.pg_stat_activity)",
            array(pids)
        );
        self.read_json("look for a pooler's server processes", &query, deadline).await
    }

    /// The transactions of the server processes `pids` that are older than `age`, the oldest first. A transaction that has
    /// failed has no start time, so the time of its failure counts. So does the end of one whose client has not read its result.
    ///
    /// # Errors
    /// If the server does not answer.
    pub async fn open_transactions(
        &self,
        pids: &BTreeSet<u32>,
        age: Duration,
        deadline: Instant,
    ) -> Result<Vec<OpenTransaction>, Error> {
        let query = format!(
            "SELECT coalesce(json_agg(open ORDER BY seconds DESC), '[]') FROM (
               SELECT pid, coalesce(usename, '') AS user, datname AS database, application_name AS application,
                      coalesce(host(client_addr), 'a local socket') AS client, state,
                      extract(epoch FROM now() - coalesce(xact_start, state_change))::bigint AS seconds
                 FROM pg_catalog.pg_stat_activity
                WHERE pid = ANY ({})
                  AND coalesce(xact_start, state_change) < now() - interval '{} ms') AS open",
            array(pids),
            age.as_millis()
        );
        self.read_json("read the open transactions", &query, deadline).await
    }

    async fn read_json<T: DeserializeOwned>(
        &self,
        what: &'static str,
        query: &str,
        deadline: Instant,
    ) -> Result<T, Error> {
        let row = self.sql.read_row(what, query, deadline).await?;
        super::json::parse(what, row)
    }
}

fn array(pids: &BTreeSet<u32>) -> String {
    let pids: Vec<String> = pids.iter().map(u32::to_string).collect();
    format!("'{{{}}}'::bigint[]", pids.join(","))
}
