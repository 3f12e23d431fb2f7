//! Keeps a server from using more disk space. The caller decides when.

use crate::error::Error;
use crate::handle::Postgres;
use crate::names::FULL_DISK_CONF;
use crate::util::files;
use tokio::time::Instant;

/// Autovacuum is off because it writes WAL for every page of a newly loaded table. Recycled WAL files would keep their space.
/// Statements are not logged, because clients repeat the canceled ones, and the log is usually on the same volume.
const PARAMETERS: &str = "\
autovacuum = off
wal_recycle = off
log_min_error_statement = panic
log_parameter_max_length_on_error = 0
log_min_duration_statement = -1
log_min_duration_sample = -1
log_transaction_sample_rate = 0
";

/// Selects the sessions that have written or have temporary files, which are named after their process.
pub(super) const USES_SPACE: &str = "backend_xid IS NOT NULL OR pid::text IN (\
    SELECT substring(name FROM '[0-9]+') FROM pg_tablespace, pg_ls_tmpdir(oid) WHERE spcname <> 'pg_global')";

impl Postgres {
    /// Stops the server's own use of space, or ends that, also for later starts. [`Postgres::block_writers`] stops that of
    /// clients. `rejects_clients` admits only the local superuser and other members.
    ///
    /// # Errors
    /// If a file cannot be written, or a running server cannot be signaled.
    pub async fn limit_writes(&self, is_limited: bool, rejects_clients: bool) -> Result<(), Error> {
        let path = self.setup().run_dir.join(FULL_DISK_CONF);
        self.hba.set_lacks_space(rejects_clients);
        let mut text = String::new();
        if is_limited {
            text += PARAMETERS;
            let level = self.setup().user_parameters(&self.requested.for_role()).remove("log_statement");
            if level.is_some_and(|level| !level.eq_ignore_ascii_case("none")) {
                text += "log_statement = ddl\n";
            }
        }
        files::write(path, text.into_bytes()).await?;
        if self.refresh_hba().await? { self.postmaster.reload() } else { Ok(()) }
    }

    /// Whether this or an earlier agent has limited the writes.
    pub fn has_write_limit(&self) -> bool {
        self.setup().run_dir.join(FULL_DISK_CONF).metadata().is_ok_and(|file| file.len() > 0)
    }

    /// Ends the sessions that a new limit does not reach: those that are using space, or all if clients are rejected.
    ///
    /// # Errors
    /// If the server does not answer.
    pub async fn terminate_writers(&self, deadline: Instant) -> Result<(), Error> {
        self.postmaster.reload_and_wait(deadline).await?;
        let clients = if self.hba.lacks_space() { "true" } else { USES_SPACE };
        let statement = format!(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE backend_type = 'autovacuum worker' \
             OR backend_type = 'client backend' AND (application_name, usename) <> ('primacy', session_user) AND ({clients})"
        );
        self.sql.execute("terminate writing sessions", &statement, deadline).await
    }

    /// Ends the workers of subscriptions, which ignore the limit. PostgreSQL starts them again after a few seconds.
    ///
    /// # Errors
    /// If the server does not answer.
    pub async fn interrupt_subscriptions(&self, deadline: Instant) -> Result<(), Error> {
        let statement = "SELECT pg_terminate_backend(pid) FROM pg_stat_get_subscription(NULL)";
        self.sql.execute("interrupt subscriptions", statement, deadline).await
    }
}
