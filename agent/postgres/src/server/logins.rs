//! Checks that replaced passwords give no access.

use crate::error::Error;
use crate::handle::Postgres;
use crate::util::password::secret_matches;
use crate::util::quoting::literal;
use primacy_os::spawn_blocking;
use tokio::time::Instant;

impl Postgres {
    /// Whether this server's catalog has the configured passwords. On a standby, that needs the replay of their change.
    ///
    /// # Errors
    /// If the server does not answer.
    pub async fn has_configured_passwords(&self, deadline: Instant) -> Result<bool, Error> {
        let settings = self.current_settings();
        for user in [&settings.superuser, &settings.replication, &settings.rewind] {
            let (role, Some(password)) = (user.name.clone(), user.password.clone()) else { continue };
            let query = format!(
                "SELECT coalesce(max(rolpassword), '') FROM pg_catalog.pg_authid WHERE rolname = {}::name",
                literal(&role)
            );
            let stored = self.sql.value("read a role", &query, deadline).await?;
            let matches = spawn_blocking(move || secret_matches(&stored, &role, &password)).await;
            if !matches.map_err(|why| Error::io("hash a password")(why.into()))? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Ends the physical replication of the replication role to remote standbys that are not among `members`. Such a
    /// session would otherwise outlast its password.
    ///
    /// # Errors
    /// If the server does not answer.
    pub async fn end_replication_except(&self, members: &[String], deadline: Instant) -> Result<(), Error> {
        // A clone in progress streams WAL under the name of its program.
        let kept: Vec<_> = members.iter().map(String::as_str).chain(["pg_basebackup"]).map(literal).collect();
        let script = format!(
            "SELECT pg_terminate_backend(pid) FROM pg_catalog.pg_stat_activity WHERE backend_type = 'walsender' \
             AND datid IS NULL AND client_addr IS NOT NULL AND usename = {}::name AND application_name NOT IN ({})",
            literal(&self.current_settings().replication.name),
            kept.join(", ")
        );
        self.sql.execute("end the replication to former members", &script, deadline).await.map(drop)
    }
}
