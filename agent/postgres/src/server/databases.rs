//! Chooses the database that the agent connects to, and disconnects when its sessions would block a user's
//! command.

use crate::handle::Postgres;
use crate::names::KNOWN_DATABASES;
use crate::sql::pool::{TEMPLATE, Target};
use crate::sql::session::{Libraries, session_config};
use crate::util::files;
use std::fs;
use tokio::time::Instant;
use tokio_postgres::Config;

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

impl Target for Postgres {
    fn configured_database(&self) -> &str {
        &self.options.database
    }

    fn databases(&self) -> Vec<String> {
        let known = fs::read(self.setup().run_dir.join(KNOWN_DATABASES)).unwrap_or_default();
        let mut names = vec![self.configured_database().to_owned(), "postgres".to_owned()];
        names.extend(serde_json::from_slice::<Vec<String>>(&known).unwrap_or_default());
        names.push(TEMPLATE.to_owned());
        names
    }

    fn session_config(&self, database: &str, libraries: Libraries) -> Config {
        session_config(&self.setup(), database, libraries)
    }
}

impl Postgres {
    /// Whether [`Postgres::check_sessions`] could find anything. It cannot if the last probe shows that no transaction has
    /// ended since the previous check, and that no command on a database is running.
    pub fn has_session_checks_due(&self, login: bool) -> bool {
        let probed = self.probed_snapshot(login);
        probed.is_none() || probed != self.state().checked_snapshot || self.is_stopping()
    }

    /// Runs [`Postgres::restore_login`] if `login` is set, and then [`Postgres::maintain_sessions`].
    pub async fn check_sessions(&self, login: bool, deadline: Instant) {
        let probed = self.probed_snapshot(login);
        let has_login = !login || self.check_login(deadline).await;
        let is_complete = self.check_databases(deadline).await && has_login;
        self.state().checked_snapshot = probed.filter(|_| is_complete);
    }

    fn probed_snapshot(&self, login: bool) -> Option<(String, bool)> {
        let checks_login = login && self.setup().synchronous;
        Some((self.state().probed_snapshot.clone()?, checks_login))
    }

    /// Records the fallback databases, and closes the sessions if a user's command or a smart shutdown waits for them.
    pub async fn maintain_sessions(&self, deadline: Instant) {
        self.check_databases(deadline).await;
    }

    /// Returns whether the query succeeded.
    async fn check_databases(&self, deadline: Instant) -> bool {
        if self.pool.is_empty() {
            return false;
        }
        let row = self.read_row("list the databases", SESSIONS_QUERY, deadline).await.unwrap_or_default();
        let has_succeeded = !row.is_empty();
        if row.get(1).and_then(Option::as_deref) == Some("t") || self.is_stopping() {
            self.pool.clear();
        }
        let path = self.setup().run_dir.join(KNOWN_DATABASES);
        if let Some(names) =
            row.into_iter().next().flatten().filter(|names| !files::has_content(&path, names))
        {
            tokio::task::spawn_blocking(move || {
                if let Err(error) = fs::write(&path, names) {
                    tracing::debug!(%error, "could not write {}", path.display());
                }
            });
        }
        has_succeeded
    }
}
