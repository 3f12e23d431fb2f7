//! Applies configuration changes to a running server, after validating them.

use crate::config::hba::{RuleFile, check_rules};
use crate::error::Error;
use crate::handle::Postgres;
use crate::names::{CANDIDATE_CONF, SOURCES_CONF};
use crate::process::Postmaster;
use crate::server::commit_library::LibraryState;
use crate::server::config::defaults::STANDBY_DEFAULTS;
use crate::settings::DesiredConfig;
use crate::settings::Settings;
use crate::sql::session::{Libraries, Session, session_config};
use crate::util::files;
use crate::util::parser::parameters_in;
use crate::util::quoting::{literal, quoted};
use crate::version::Feature;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// A server that does not answer a query within this time is reconfigured without SQL.
const SQL_TIMEOUT: Duration = Duration::from_secs(3);

/// The configuration key that turns the commit library on.
const LIBRARY_KEY: &str = "primacy.commit_library";

/// Lists the parameters that need a restart, with their old and new values in Patroni's format. It includes
/// the [limits](crate::server::limits) that were raised on a standby's command line.
const PENDING_RESTART: &str = "\
SELECT json_object_agg(name, json_build_object('old_value', current_setting(name), 'new_value', wanted))
  FROM pg_settings AS known, LATERAL (SELECT coalesce(
         (SELECT setting FROM pg_file_settings AS file WHERE file.name = known.name ORDER BY seqno DESC LIMIT 1),
         boot_val) AS wanted) AS files
 WHERE CASE WHEN source = 'command line' THEN name LIKE 'max%' AND setting <> wanted ELSE pending_restart END";

impl Postgres {
    /// Applies the configuration of a primary, including changes that the server missed as a standby. A part that
    /// PostgreSQL refuses is logged and left out.
    ///
    /// # Errors
    /// If the files cannot be written, or the server is gone.
    pub async fn apply_primary_config(&self, deadline: Instant) -> Result<(), Error> {
        let _exclusive = self.requested.exclusive().await;
        self.requested.set_primary(true);
        let desired = self.desired_config();
        if desired.primary.is_none() && !self.is_deferred() {
            return remove_standby_defaults(&self.setup(), &self.postmaster).await;
        }
        let parameters = self.requested.for_role().parameters.clone();
        let common = DesiredConfig { primary: None, ..desired.clone() };
        let primary = Some(Arc::new(DesiredConfig { parameters, ..common.clone() }));
        for config in [desired, DesiredConfig { primary, ..common.clone() }, common] {
            match self.apply(&Arc::new(config), deadline).await {
                // An error from a server that has exited is not a rejection of the configuration.
                Err(why @ (Error::Unfit(_) | Error::Program { .. } | Error::Sql { .. }))
                    if self.postmaster.pid().is_some() =>
                {
                    tracing::error!(
                        standing = "configuration",
                        error = %why,
                        "PostgreSQL refuses a part of the primary's configuration; correct it and reload"
                    );
                }
                result => return result.map(drop),
            }
        }
        self.requested.revert();
        remove_standby_defaults(&self.setup(), &self.postmaster).await
    }

    /// Whether [`Postgres::reconfigure`] has to be repeated, because the server did not run or did not answer.
    pub fn is_deferred(&self) -> bool {
        self.requested.is_deferred()
    }

    /// The configured parameters that `ALTER SYSTEM` has set to another value on this server.
    pub fn overridden_parameters(&self) -> Vec<String> {
        let mut altered = parameters_in(&self.setup().data_dir.join("postgresql.auto.conf"));
        let config = self.requested.for_role();
        altered.retain(|name, value| config.parameters.get(name).is_some_and(|desired| desired != value));
        altered.into_keys().collect()
    }

    /// Whether exactly this configuration is already in effect.
    pub fn is_applied(&self, config: &DesiredConfig) -> bool {
        self.requested.is_applied(config)
    }

    /// Whether the running server's files were written for a different configuration, by an earlier agent.
    pub async fn has_stale_config(&self) -> bool {
        if !self.postmaster.is_managed() {
            return false;
        }
        let settings = &self.setup();
        let config = self.binaries.without_unknown(&self.requested.for_role()).await;
        let primary = settings.is_standby().is_ok_and(|standby| !standby);
        let main = settings.main_conf(&config, &self.sockets.directories(&config).await, "", primary);
        let has_text = |name, text: String| files::has_content(&settings.data_dir.join(name), &text);
        let ident = self.setup().generated_ident().unwrap_or_default();
        !(has_text("postgresql.conf", main)
            && self.hba.has_lines(&config.pg_hba)
            && ident.lines().skip(1).eq(&config.pg_ident))
    }

    /// Applies a new configuration, and keeps it for later starts. Parameters that need a restart stay
    /// pending.
    ///
    /// Returns true if a running server has accepted it. Otherwise it is kept for the next start, and its
    /// `pg_hba` lines have not been validated.
    ///
    /// # Errors
    /// If PostgreSQL rejects the configuration, or validation does not finish by the deadline. Nothing is
    /// changed then.
    pub async fn reconfigure(&self, config: DesiredConfig, deadline: Instant) -> Result<bool, Error> {
        let _exclusive = self.requested.exclusive().await;
        self.sockets.forget_default();
        // A backup gets its identity file only after its recovery.
        let is_being_restored = self.identity().is_none() && self.progress().is_some();
        if is_being_restored || self.postmaster.pid().is_none() {
            self.validate_parameters(&config, deadline).await?;
            // Write nothing: a clone or a rewind may be working on the data directory.
            self.requested.request(Arc::new(config));
            return Ok(false);
        }
        if self.identity().is_none() {
            return Err(Error::Unfit(
                "the running PostgreSQL is not managed by this agent: its data \
                 directory has no identity file"
                    .to_owned(),
            ));
        }
        self.apply(&Arc::new(config), deadline).await.inspect_err(|_| self.requested.revert())
    }

    /// Applies a configuration to the running server. If the server rejects it, the files are restored,
    /// because a server ignores all later reloads while its files contain an error.
    ///
    /// Returns false if the server answers no SQL. It gets the parameters nevertheless, because it may be
    /// promoted in that state; lines for `pg_hba.conf` wait until it can check them.
    async fn apply(&self, config: &Arc<DesiredConfig>, deadline: Instant) -> Result<bool, Error> {
        self.validate(config, deadline).await?;
        let answer =
            self.sql.execute("connect", "SELECT 1", deadline.min(Instant::now() + SQL_TIMEOUT)).await;
        if self.postmaster.pid().is_none() {
            self.requested.request(Arc::clone(config));
            return Ok(false);
        }
        self.requested.set_primary(!self.setup().is_standby()?);
        let path = self.setup().data_dir.join("postgresql.conf");
        let main = files::read_bytes(&path)?;
        let hba = self.hba.rules()?;
        let ident = self.setup().generated_ident();
        self.requested.request(Arc::clone(config));
        if answer.is_err() {
            self.write_parameters(&self.requested.for_role()).await?;
            if files::read_bytes(&path)? != main {
                self.postmaster.reload()?;
            }
            return Ok(false);
        }
        if let Err(error) = self.write_and_reload(deadline).await {
            files::write(path, main).await?;
            self.hba.edit(|rules| *rules = hba).await?;
            self.setup().restore_ident(ident).await?;
            // Reload the restored files, because the server may have loaded the bad values and be rejecting
            // sessions. If this fails because the server has exited, `error` already says why.
            let _ = self.postmaster.reload();
            let transient = is_transient(&error) || self.postmaster.pid().is_none();
            return if transient { Ok(false) } else { Err(error) };
        }
        self.requested.accept(Arc::clone(config));
        Ok(true)
    }

    /// Checks that the server would start with [`Settings::desired`](crate::Settings::desired). It succeeds if
    /// there is no data directory yet.
    ///
    /// # Errors
    /// PostgreSQL's objection, or a timeout.
    pub async fn validate_config(&self, deadline: Instant) -> Result<(), Error> {
        // An adopted data directory gets the agent's configuration files only at its first start.
        if self.identity().is_none() || !files::exists(&self.setup().data_dir.join(SOURCES_CONF))? {
            return Ok(());
        }
        self.validate(&self.setup().desired, deadline).await
    }

    /// Checks that this PostgreSQL version accepts the values of the parameters, except the
    /// [unknown ones](Postgres::unknown_parameters). It needs no data directory and writes no file.
    ///
    /// # Errors
    /// PostgreSQL's objection, or a timeout.
    pub async fn validate_parameters(&self, all: &DesiredConfig, deadline: Instant) -> Result<(), Error> {
        for config in [Some(all), all.primary.as_deref()].into_iter().flatten() {
            let config = self.binaries.without_unknown(config).await;
            let lines = config.parameters.iter().map(|(name, value)| format!("{name} = {}\n", quoted(value)));
            let output = self.binaries.try_config("port", lines.collect(), deadline).await?;
            if !output.succeeded {
                let messages = output.err.lines().filter_map(|line| Some(line.split_once(":  ")?.1));
                let messages = messages.filter(|line| !line.contains("configuration file"));
                let messages: Vec<_> = messages.filter_map(|line| line.split(" in file ").next()).collect();
                return Err(if messages.is_empty() {
                    output.into_error()
                } else {
                    Error::Unfit(messages.join("; "))
                });
            }
        }
        Ok(())
    }

    /// Validates a configuration with `postgres -C`, which exits before it modifies anything. A running
    /// server would survive an invalid configuration and then fail at its next start.
    async fn validate(&self, config: &DesiredConfig, deadline: Instant) -> Result<(), Error> {
        let path = self.setup().run_dir.join(CANDIDATE_CONF);
        let data_dir = &self.setup().data_dir;
        for config in [Some(config), config.primary.as_deref()].into_iter().flatten() {
            let text = self.setup().main_conf(
                &self.binaries.without_unknown(config).await,
                &self.sockets.directories(config).await,
                &format!("{}/", data_dir.display()),
                false,
            );
            files::write(path.clone(), text.into_bytes()).await?;
            let file = format!("config_file={}", path.display());
            let reader = self.setup().program("postgres").arg("-D").arg(data_dir);
            let effective = reader.args(["-c", &file, "-C", "data_directory"]).run(deadline).await?;
            if std::fs::canonicalize(effective.trim_end_matches('\n')).ok() != data_dir.canonicalize().ok() {
                // `data_directory` would override the `-D` option.
                let effective = effective.trim_end();
                return Err(Error::Unfit(format!(
                    "data_directory is set to {effective}; remove that line from PostgreSQL's configuration"
                )));
            }
        }
        Ok(())
    }

    async fn write_and_reload(&self, deadline: Instant) -> Result<(), Error> {
        let desired = self.requested.desired();
        let current = self.requested.for_role();
        let other = if self.requested.is_primary() { Some(&desired) } else { desired.primary.as_ref() };
        if let Some(other) = other.filter(|other| other.pg_hba != current.pg_hba) {
            // Also validate the `pg_hba` lines for the other role (primary or standby), so that a mistake in
            // them is not first discovered during a failover.
            let before = self.hba.append_trial(&other.pg_hba).await?;
            self.hba.check(before, deadline).await?;
        }
        self.write_desired_config(&current).await?;
        self.hba.check(self.hba.head().lines().count(), deadline).await?;
        if !current.pg_ident.is_empty() && self.setup().has(Feature::IdentFileMappings) {
            // A server that uses another `ident_file` cannot check this one until it is restarted.
            let path = literal(&self.setup().ident_path().to_string_lossy());
            let is_used = format!("current_setting('ident_file') = {path}");
            check_rules(&self.sql, RuleFile::Ident, 1, &is_used, deadline).await?;
        }
        self.reload_and_check(deadline).await?;
        self.hba.save_accepted().await;
        Ok(())
    }

    /// Reloads the configuration, and fails if that makes the server reject new sessions.
    async fn reload_and_check(&self, deadline: Instant) -> Result<(), Error> {
        let config = session_config(&self.setup(), &self.setup().database, Libraries::Load);
        let accepted = matches!(
            timeout_at(self.sql.brief_deadline(deadline), Session::connect(&config)).await,
            Ok(Ok(_))
        );
        self.postmaster.reload_and_wait(deadline).await?;
        if accepted
            && let Ok(Err(error)) = timeout_at(deadline, Session::connect(&config)).await
            && error.depends_on_database()
        {
            return Err(error.during("connect with the new configuration"));
        }
        Ok(())
    }

    /// The parameters that need a restart, as a JSON object with `old_value` and `new_value` for each; null
    /// if there are none. They include `primacy.commit_library` if a restart would change the state of `library`.
    ///
    /// # Errors
    /// If the server does not answer by the deadline.
    pub async fn pending_restart(&self, library: LibraryState, deadline: Instant) -> Result<Value, Error> {
        let pending = self.sql.value("list the parameters that need a restart", PENDING_RESTART, deadline);
        let mut pending: Value = serde_json::from_str(&pending.await?).unwrap_or_default();
        if library == LibraryState::PendingRestart {
            pending[LIBRARY_KEY] = json!({"old_value": "off", "new_value": "on"});
        } else if library == LibraryState::Active && !self.setup().commit_library {
            pending[LIBRARY_KEY] = json!({"old_value": "on", "new_value": "off"});
        }
        Ok(pending)
    }
}

async fn remove_standby_defaults(settings: &Settings, postmaster: &Postmaster) -> Result<(), Error> {
    let remove = |text: &[u8]| String::from_utf8_lossy(text).replacen(STANDBY_DEFAULTS, "", 1).into_bytes();
    if files::update(settings.data_dir.join("postgresql.conf"), remove).await? {
        postmaster.reload()?;
    }
    Ok(())
}

/// Whether the server was busy, starting or stopping (SQLSTATE classes 53, 55 and 57), rather than refusing a change.
fn is_transient(error: &Error) -> bool {
    match error {
        Error::Sql { state: Some(state), .. } => {
            ["53", "55", "57"].iter().any(|class| state.starts_with(class))
        }
        other => matches!(other, Error::TimedOut(_) | Error::Sql { .. }),
    }
}
