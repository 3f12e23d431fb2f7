//! Records the databases that the agent can fall back to, and disconnects when its sessions would block a user's
//! command.

use crate::error::Error;
use crate::handle::Postgres;
use crate::names::KNOWN_DATABASES;
use crate::process::Postmaster;
use crate::settings::Settings;
use crate::sql::Sessions;
use crate::sql::session::{Libraries, Repeat, session_config};
use crate::util::files;
use serde::de::DeserializeOwned;
use std::fs;
use tokio::time::Instant;

/// Lists the fallback databases, and checks whether a user's command is waiting for the agent to disconnect.
///
/// Dropping, renaming, moving or copying a database locks it and then waits five seconds for other sessions
/// to leave. Reading the lock table is expensive, so the statement texts are checked first.
const SESSIONS_QUERY: &str = "\
SELECT (SELECT json_agg(datname) FROM (SELECT datname FROM pg_database
         WHERE datallowconn AND NOT datistemplate ORDER BY oid LIMIT 4) AS oldest),
       CASE WHEN EXISTS (SELECT FROM pg_stat_get_activity(NULL) WHERE pid <> pg_backend_pid()
                            AND (state = 'disabled' OR state = 'active' AND lower(query COLLATE \"C\") LIKE '%database%'))
            THEN EXISTS (SELECT FROM pg_lock_status() JOIN pg_database ON objid = oid AND classid = pg_database.tableoid
                          WHERE datname = current_database() AND granted AND mode IN ('ShareLock', 'AccessExclusiveLock')) END";

impl Postgres {
    /// Runs a query that returns JSON in a new session.
    pub(crate) async fn ask<T: DeserializeOwned>(
        &self,
        database: &str,
        query: &str,
        deadline: Instant,
    ) -> Result<T, Error> {
        const WHAT: &str = "examine the databases";
        let config = session_config(&self.setup(), database, Libraries::Skip);
        let json = Sessions::value_in(&config, WHAT, query, Repeat::Harmless, deadline).await?;
        serde_json::from_str(&json).map_err(|why| Error::io(WHAT)(why.into()))
    }

    /// Whether [`Postgres::check_sessions`] could find anything. It cannot if the last probe shows that no transaction has
    /// ended since the previous check, and that no command on a database is running.
    pub fn has_session_checks_due(&self, login: bool) -> bool {
        !self
            .sql
            .snapshot()
            .zip(Some(login && self.setup().synchronous))
            .is_some_and(|probed| self.sql.is_checked(probed))
            || self.postmaster.is_stopping()
    }

    /// Runs [`Postgres::restore_login`] if `login` is set, records the fallback databases, and closes the sessions if a user's
    /// command or a smart shutdown waits for them.
    pub async fn check_sessions(&self, login: bool, deadline: Instant) {
        let probed = self.sql.snapshot().zip(Some(login && self.setup().synchronous));
        let has_login = !login || self.check_login(deadline).await;
        let is_complete =
            check_databases(&self.setup(), &self.postmaster, &self.sql, deadline).await && has_login;
        self.sql.set_checked(probed.filter(|_| is_complete));
    }
}

/// Returns whether the query succeeded.
async fn check_databases(
    settings: &Settings,
    postmaster: &Postmaster,
    sql: &Sessions,
    deadline: Instant,
) -> bool {
    if sql.pool.is_empty() {
        return false;
    }
    let row = sql.read_row("list the databases", SESSIONS_QUERY, deadline).await.unwrap_or_default();
    let has_succeeded = !row.is_empty();
    if row.get(1) == Some("t") || postmaster.is_stopping() {
        sql.pool.clear();
    }
    let path = settings.run_dir.join(KNOWN_DATABASES);
    if let Some(names) = row.into_iter().next().flatten().filter(|names| !files::has_content(&path, names)) {
        primacy_os::spawn_blocking(move || {
            if let Err(error) = fs::write(&path, names) {
                tracing::debug!(%error, "could not write {}", path.display());
            }
        });
    }
    has_succeeded
}
