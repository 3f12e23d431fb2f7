//! The queries for connection poolers: who may log in through one, and which of its transactions are still open.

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

impl Postgres {
    /// The SCRAM verifier of each role that may log in through a pooler. That excludes superusers and their members, replication roles, the rewind
    /// role, and expired passwords. An MD5 hash is left out too, because it suffices to log in, and so is a name that is not UTF-8.
    ///
    /// # Errors
    /// If the server does not answer.
    pub async fn pooled_roles(&self, deadline: Instant) -> Result<BTreeMap<String, String>, Error> {
        let query = format!(
            "SELECT coalesce(json_object_agg(rolname, rolpassword), '{{}}') FROM pg_catalog.pg_authid AS role \
             WHERE rolcanlogin AND NOT rolsuper AND NOT rolreplication AND rolname <> {}::name \
             AND NOT EXISTS (SELECT FROM pg_catalog.pg_authid WHERE rolsuper AND pg_has_role(role.oid, oid, 'MEMBER')) \
             AND starts_with(rolpassword, 'SCRAM-SHA-256$') AND (rolvaliduntil > now()) IS NOT FALSE",
            literal(&self.setup().rewind.name)
        );
        let mut roles: BTreeMap<String, String> =
            self.read_json("read the roles for a pooler", &query, deadline).await?;
        roles.retain(|name, _| !name.contains(char::REPLACEMENT_CHARACTER));
        Ok(roles)
    }

    /// The transactions of the server processes `pids` that are older than `age`, the oldest first. A transaction that has
    /// failed has no start time, so the time of its failure counts.
    ///
    /// # Errors
    /// If the server does not answer.
    pub async fn open_transactions(
        &self,
        pids: &BTreeSet<u32>,
        age: Duration,
        deadline: Instant,
    ) -> Result<Vec<OpenTransaction>, Error> {
        let pids: Vec<String> = pids.iter().map(u32::to_string).collect();
        let query = format!(
            "SELECT coalesce(json_agg(open ORDER BY seconds DESC), '[]') FROM (
               SELECT pid, coalesce(usename, '') AS user, datname AS database, application_name AS application,
                      coalesce(host(client_addr), 'a local socket') AS client, state,
                      extract(epoch FROM now() - coalesce(xact_start, state_change))::bigint AS seconds
                 FROM pg_catalog.pg_stat_activity
                WHERE pid = ANY ('{{{}}}'::bigint[]) AND state <> 'idle'
                  AND coalesce(xact_start, state_change) < now() - interval '{} ms') AS open",
            pids.join(","),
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
        let text = row.into_iter().next().flatten().unwrap_or_default();
        // The parser's message could quote a verifier.
        let invalid = |_| Error::Sql { what, why: "the result is invalid".to_owned(), state: None };
        serde_json::from_str(&text).map_err(invalid)
    }
}
