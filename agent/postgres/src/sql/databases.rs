//! Which database the agent connects to, and when it leaves one.

use crate::{Instant, Postgres, files};
use std::fs;

/// The default template of `CREATE DATABASE`.
pub(super) const TEMPLATE: &str = "template1";

/// In the run directory: some databases that accepted connections at the last probe. It is only a hint, and is not synced.
const KNOWN: &str = "databases.json";

/// Dropping, renaming, moving or copying a database locks it and then waits five seconds for other sessions to leave. Reading the lock
/// table is expensive, so the statement texts are checked first.
const QUESTION: &str = "\
SELECT (SELECT json_agg(datname) FROM (SELECT datname FROM pg_database
         WHERE datallowconn AND NOT datistemplate ORDER BY oid LIMIT 4) AS oldest),
       CASE WHEN EXISTS (SELECT FROM pg_stat_get_activity(NULL) WHERE pid <> pg_backend_pid()
                            AND (state = 'disabled' OR state = 'active' AND lower(query COLLATE \"C\") LIKE '%database%'))
            THEN EXISTS (SELECT FROM pg_lock_status() JOIN pg_database ON objid = oid AND classid = pg_database.tableoid
                          WHERE datname = current_database() AND granted AND mode IN ('ShareLock', 'AccessExclusiveLock')) END";

impl Postgres {
    pub(super) fn configured_database(&self) -> &str {
        &self.options.database
    }

    /// The databases to try, in order.
    pub(super) fn databases(&self) -> Vec<String> {
        let known = fs::read(self.setup().run_dir.join(KNOWN)).unwrap_or_default();
        let mut names = vec![self.configured_database().to_owned(), "postgres".to_owned()];
        names.extend(serde_json::from_slice::<Vec<String>>(&known).unwrap_or_default());
        names.push(TEMPLATE.to_owned());
        names
    }

    /// Records the fallback databases, and closes the sessions if a user's command or a smart shutdown waits for them.
    pub async fn maintain_sessions(&self, by: Instant) {
        if self.pool.is_empty() {
            return;
        }
        let row = self.row("list the databases", QUESTION, by).await.unwrap_or_default();
        if row.get(1).and_then(Option::as_deref) == Some("t") || self.is_stopping() {
            self.pool.clear();
        }
        let path = self.setup().run_dir.join(KNOWN);
        if let Some(names) = row.into_iter().next().flatten().filter(|names| !files::says(&path, names)) {
            tokio::task::spawn_blocking(move || {
                if let Err(error) = fs::write(&path, names) {
                    tracing::debug!(%error, "could not write {}", path.display());
                }
            });
        }
    }
}
