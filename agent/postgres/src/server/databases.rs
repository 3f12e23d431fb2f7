//! Records the databases that the agent can fall back to, and disconnects when its sessions would block a user's
//! command.

use crate::handle::Postgres;
use crate::names::KNOWN_DATABASES;
use crate::process::Postmaster;
use crate::settings::Settings;
use crate::sql::Sessions;
use crate::util::files;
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
