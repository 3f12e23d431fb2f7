//! Maintains the superuser, replication and rewind roles. Only differences from the configuration are written: a
//! rewritten SCRAM secret has a new salt, which locks out a connection pooler that holds the old secret.

use crate::error::Error;
use crate::handle::Postgres;
use crate::process::postmaster::step_deadline;
use crate::settings::Settings;
use crate::sql::Sessions;
use crate::util::password::secret_matches;
use crate::util::quoting::{identifier, literal};
use postgres_protocol::password::scram_sha_256;
use primacy_os::spawn_blocking;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The functions that `pg_rewind` calls on its source.
pub(crate) const REWIND_FUNCTIONS: [&str; 4] = [
    "pg_catalog.pg_ls_dir(text, boolean, boolean)",
    "pg_catalog.pg_stat_file(text, boolean)",
    "pg_catalog.pg_read_binary_file(text)",
    "pg_catalog.pg_read_binary_file(text, bigint, bigint, boolean)",
];

/// Settings that keep role changes from waiting for a standby or a long-held lock, and from firing ordinary
/// event triggers.
const SESSION: &str = "SET LOCAL synchronous_commit = local; SET LOCAL lock_timeout = '1s'; \
                       SET LOCAL session_replication_role = replica;";

/// The timeout of one attempt in the background.
const ATTEMPT: Duration = Duration::from_secs(10);
/// The longest pause between two attempts.
const RETRY_MAX: Duration = Duration::from_secs(30);

impl Postgres {
    /// Runs [`Postgres::prepare_roles`] in the background until it succeeds or this server is no longer a primary.
    /// It begins after `delay`, and replaces the work of an earlier call.
    pub fn ensure_roles(&self, delay: Duration) {
        let this = self.clone();
        let task = tokio::spawn(async move {
            sleep(delay).await;
            let mut pause = Duration::from_millis(250);
            while let Err(error) = this.prepare_roles(Instant::now() + ATTEMPT).await {
                if !this.runs_as_primary() {
                    return;
                }
                tracing::warn!(
                    %error,
                    retry_ms = pause.as_millis(),
                    "could not set up the roles of postgresql.authentication; retrying"
                );
                sleep(pause).await;
                pause = RETRY_MAX.min(pause * 2);
            }
        });
        if let Some(earlier) = self.role_task.lock().replace(task.abort_handle()) {
            earlier.abort();
        }
    }

    pub(crate) fn runs_as_primary(&self) -> bool {
        self.postmaster.pid().is_some() && self.setup().is_standby().is_ok_and(|standby| !standby)
    }

    /// Creates missing roles and corrects attributes, passwords and grants that differ from the configuration.
    ///
    /// # Errors
    /// The first failure. The remaining steps are still attempted.
    pub async fn prepare_roles(&self, deadline: Instant) -> Result<(), Error> {
        let settings = self.setup();
        let mut result = Ok(());
        for name in
            BTreeSet::from([&settings.superuser.name, &settings.replication.name, &settings.rewind.name])
        {
            result = result.and(prepare_role(&self.setup(), &self.sql, name, deadline).await);
        }
        result.and(self.grant_rewind(deadline).await)
    }

    /// On a primary, grants the rewind role the functions that it lacks. Grants belong to a database, so they are
    /// needed again after the agent's database was dropped.
    ///
    /// # Errors
    /// If a statement fails.
    pub async fn grant_rewind(&self, deadline: Instant) -> Result<(), Error> {
        let role = &self.setup().rewind.name;
        if *role == self.setup().superuser.name || !self.runs_as_primary() {
            return Ok(());
        }
        let checks = REWIND_FUNCTIONS
            .map(|call| format!("has_function_privilege({}::name, '{call}', 'EXECUTE')", literal(role)));
        let granted = self
            .sql
            .row("read the rewind role's grants", &format!("SELECT {}", checks.join(", ")), deadline)
            .await?;
        let missing =
            REWIND_FUNCTIONS.into_iter().zip(granted).filter(|(_, granted)| granted.as_deref() != Some("t"));
        let functions = missing.map(|(call, _)| call).collect::<Vec<_>>().join(", ");
        if !functions.is_empty() {
            let script = format!("{SESSION} GRANT EXECUTE ON FUNCTION {functions} TO {}", identifier(role));
            self.sql.execute("grant the rewind role its functions", &script, deadline).await?;
            tracing::info!(role, "granted the role the functions that pg_rewind calls");
        }
        Ok(())
    }
}

async fn prepare_role(
    settings: &Settings,
    sql: &Sessions,
    role: &str,
    deadline: Instant,
) -> Result<(), Error> {
    let query = format!(
        "SELECT rolcanlogin, rolreplication OR rolsuper, rolpassword FROM (SELECT) AS one \
         LEFT JOIN pg_catalog.pg_authid ON rolname = {}::name",
        literal(role)
    );
    let mut row = sql.row("read a role", &query, deadline).await?.into_iter();
    let [login, replication, stored] = std::array::from_fn(|_| row.next().flatten());
    let mut attributes = Vec::new();
    if login.as_deref() != Some("t") {
        attributes.push("LOGIN");
    }
    if role == settings.replication.name && replication.as_deref() != Some("t") {
        attributes.push("REPLICATION");
    }
    let users = [&settings.rewind, &settings.replication, &settings.superuser];
    let password = users.iter().filter(|user| user.name == role).find_map(|user| user.password.clone());
    let secret = new_secret(role.to_owned(), password, stored).await?;
    if attributes.is_empty() && secret.is_none() {
        return Ok(());
    }
    let verb = if login.is_some() { "ALTER" } else { "CREATE" };
    let attributes = attributes.join(" ");
    let clause = secret.as_deref().map(|secret| format!("PASSWORD {}", literal(secret))).unwrap_or_default();
    let script = format!("{SESSION} {verb} ROLE {} {attributes} {clause}", identifier(role));
    sql.execute("set up the roles", &script, deadline).await?;
    if login.is_none() {
        tracing::info!(role, "created the role");
        return Ok(());
    }
    if !attributes.is_empty() {
        tracing::warn!(role, "added {attributes} to the role, because postgresql.authentication names it");
    }
    if secret.is_some() {
        tracing::warn!(
            role,
            "changed the role's password to the one in this member's postgresql.authentication"
        );
    }
    Ok(())
}

/// A new SCRAM secret for `password`; `None` if there is no password or the stored secret matches. It runs on
/// a blocking thread, because key derivation is too slow for the event loop.
async fn new_secret(
    role: String,
    password: Option<String>,
    stored: Option<String>,
) -> Result<Option<String>, Error> {
    let derive = move || {
        let password = password?;
        let unchanged = stored.is_some_and(|stored| secret_matches(&stored, &role, &password));
        (!unchanged).then(|| scram_sha_256(password.as_bytes()))
    };
    spawn_blocking(derive).await.map_err(|why| Error::io("hash a password")(why.into()))
}

impl Postgres {
    /// In synchronous mode, restores the roles if the superuser has lost `LOGIN`. This needs a session that
    /// is still open. After the next restart the agent would have none, and could not set the synchronous
    /// standbys.
    pub async fn restore_login(&self, deadline: Instant) {
        self.check_login(deadline).await;
    }

    /// Returns whether the login needs no further attention.
    pub(crate) async fn check_login(&self, deadline: Instant) -> bool {
        if !self.setup().synchronous || self.sql.pool.is_empty() {
            return !self.setup().synchronous;
        }
        let query = "SELECT rolcanlogin FROM pg_authid WHERE rolname = session_user";
        let login = self.sql.value("read the superuser role", query, self.sql.brief_deadline(deadline)).await;
        if login.as_ref().is_ok_and(|login| login == "f")
            && let Err(error) = self.prepare_roles(step_deadline(deadline)).await
        {
            tracing::warn!(%error, "the superuser cannot log in; run ALTER ROLE ... LOGIN before the next restart");
        }
        login.is_ok_and(|login| login == "t")
    }
}
