//! Applies configuration changes to a running server, after validating them.

use crate::error::Error;
use crate::handle::Postgres;
use crate::names::{CANDIDATE_CONF, SOURCES_CONF};
use crate::server::config::defaults::STANDBY_DEFAULTS;
use crate::server::config::parser::parameters_in;
use crate::settings::DesiredConfig;
use crate::util::files;
use crate::util::quoting::{literal, quoted};
use crate::version::Feature;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// A server that does not answer a query within this time is reconfigured without SQL.
const SQL_TIMEOUT: Duration = Duration::from_secs(3);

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
        let _exclusive = self.reconfigure_lock.lock().await;
        self.state().primary = true;
        let desired = self.desired_config();
        if desired.primary.is_none() && !self.is_deferred() {
            return self.remove_standby_defaults().await;
        }
        let parameters = self.role_config().parameters.clone();
        let common = DesiredConfig { primary: None, ..desired.clone() };
        let primary = Some(Arc::new(DesiredConfig { parameters, ..common.clone() }));
        for config in [desired, DesiredConfig { primary, ..common.clone() }, common] {
            match self.apply(&Arc::new(config), deadline).await {
                // An error from a server that has exited is not a rejection of the configuration.
                Err(why @ (Error::Unfit(_) | Error::Program { .. } | Error::Sql { .. }))
                    if self.postmaster_pid().is_some() =>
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
        self.revert();
        self.remove_standby_defaults().await
    }

    async fn remove_standby_defaults(&self) -> Result<(), Error> {
        let remove =
            |text: &[u8]| String::from_utf8_lossy(text).replacen(STANDBY_DEFAULTS, "", 1).into_bytes();
        if files::update(self.setup().data_dir.join("postgresql.conf"), remove).await? {
            self.reload()?;
        }
        Ok(())
    }

    /// Whether [`Postgres::reconfigure`] has to be repeated, because the server did not run or did not answer.
    pub fn is_deferred(&self) -> bool {
        self.state().deferred
    }

    /// Returns to the configuration that a server last accepted.
    fn revert(&self) {
        let mut state = self.state();
        (state.desired, state.deferred) = (Arc::clone(&state.accepted), false);
    }

    /// The configured parameters that `ALTER SYSTEM` has set to another value on this server.
    pub fn overridden_parameters(&self) -> Vec<String> {
        let mut altered = parameters_in(&self.setup().data_dir.join("postgresql.auto.conf"));
        let config = self.role_config();
        altered.retain(|name, value| config.parameters.get(name).is_some_and(|desired| desired != value));
        altered.into_keys().collect()
    }

    /// Whether exactly this configuration is already in effect.
    pub fn is_applied(&self, config: &DesiredConfig) -> bool {
        let state = self.state();
        !state.deferred && *state.accepted == *config && *state.desired == *config
    }

    /// Whether the running server's files were written for a different configuration, by an earlier agent.
    pub async fn has_stale_config(&self) -> bool {
        if self.postmaster_pid().is_none() || self.identity().is_none() {
            return false;
        }
        let (settings, config) = (&self.setup(), self.without_unknown(&self.role_config()).await);
        let primary = settings.is_standby().is_ok_and(|standby| !standby);
        let main = settings.main_conf(&config, &self.sockets(&config).await, "", primary);
        let has_text = |name, text: String| files::has_content(&settings.data_dir.join(name), &text);
        let ident = self.generated_ident().unwrap_or_default();
        !(has_text("postgresql.conf", main)
            && self.has_hba(&config.pg_hba)
            && ident.lines().skip(1).eq(&config.pg_ident))
    }

    fn set_desired(&self, config: Arc<DesiredConfig>) {
        let mut state = self.state();
        (state.desired, state.deferred) = (config, true);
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
        let _exclusive = self.reconfigure_lock.lock().await;
        self.state().default_sockets = None;
        // A backup gets its identity file only after its recovery.
        let is_being_restored = self.identity().is_none() && self.progress().is_some();
        if is_being_restored || self.postmaster_pid().is_none() {
            self.validate_parameters(&config, deadline).await?;
            // Write nothing: a clone or a rewind may be working on the data directory.
            self.set_desired(Arc::new(config));
            return Ok(false);
        }
        if self.identity().is_none() {
            return Err(Error::Unfit(
                "the running PostgreSQL is not managed by this agent: its data \
                 directory has no identity file"
                    .to_owned(),
            ));
        }
        self.apply(&Arc::new(config), deadline).await.inspect_err(|_| self.revert())
    }

    /// Applies a configuration to the running server. If the server rejects it, the files are restored,
    /// because a server ignores all later reloads while its files contain an error.
    ///
    /// Returns false if the server answers no SQL. It gets the parameters nevertheless, because it may be
    /// promoted in that state; lines for `pg_hba.conf` wait until it can check them.
    async fn apply(&self, config: &Arc<DesiredConfig>, deadline: Instant) -> Result<bool, Error> {
        self.validate(config, deadline).await?;
        let answer = self.execute("connect", "SELECT 1", deadline.min(Instant::now() + SQL_TIMEOUT)).await;
        if self.postmaster_pid().is_none() {
            self.set_desired(Arc::clone(config));
            return Ok(false);
        }
        self.state().primary = !self.setup().is_standby()?;
        let path = self.setup().data_dir.join("postgresql.conf");
        let (main, hba, ident) = (files::read_bytes(&path)?, self.hba_rules()?, self.generated_ident());
        self.set_desired(Arc::clone(config));
        if answer.is_err() {
            self.write_parameters(&self.role_config()).await?;
            if files::read_bytes(&path)? != main {
                self.reload()?;
            }
            return Ok(false);
        }
        if let Err(error) = self.write_and_reload(deadline).await {
            files::write(path, main).await?;
            self.edit_hba(|rules| *rules = hba).await?;
            self.restore_ident(ident).await?;
            // Reload the restored files, because the server may have loaded the bad values and be rejecting
            // sessions. If this fails because the server has exited, `error` already says why.
            let _ = self.reload();
            let transient = is_transient(&error) || self.postmaster_pid().is_none();
            return if transient { Ok(false) } else { Err(error) };
        }
        let mut state = self.state();
        (state.accepted, state.deferred) = (Arc::clone(config), false);
        Ok(true)
    }

    /// Checks that the server would start with [`Settings::wishes`](crate::Settings::wishes). It succeeds if
    /// there is no data directory yet.
    ///
    /// # Errors
    /// PostgreSQL's objection, or a timeout.
    pub async fn validate_config(&self, deadline: Instant) -> Result<(), Error> {
        // An adopted data directory gets the agent's configuration files only at its first start.
        if self.identity().is_none() || !files::exists(&self.setup().data_dir.join(SOURCES_CONF))? {
            return Ok(());
        }
        self.validate(&self.setup().wishes, deadline).await
    }

    /// Checks that this PostgreSQL version accepts the values of the parameters, except the
    /// [unknown ones](Postgres::unknown_parameters). It needs no data directory and writes no file.
    ///
    /// # Errors
    /// PostgreSQL's objection, or a timeout.
    pub async fn validate_parameters(&self, all: &DesiredConfig, deadline: Instant) -> Result<(), Error> {
        for config in [Some(all), all.primary.as_deref()].into_iter().flatten() {
            let config = self.without_unknown(config).await;
            let lines = config.parameters.iter().map(|(name, value)| format!("{name} = {}\n", quoted(value)));
            let output = self.try_config(lines.collect(), deadline).await?;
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
        let (path, data_dir) = (self.setup().run_dir.join(CANDIDATE_CONF), &self.setup().data_dir);
        for config in [Some(config), config.primary.as_deref()].into_iter().flatten() {
            let text = self.setup().main_conf(
                &self.without_unknown(config).await,
                &self.sockets(config).await,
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
        let desired = Arc::clone(&self.state().desired);
        let current = self.role_config();
        let other = if self.state().primary { Some(&desired) } else { desired.primary.as_ref() };
        if let Some(other) = other.filter(|other| other.pg_hba != current.pg_hba) {
            // Also validate the `pg_hba` lines for the other role (primary or standby), so that a mistake in
            // them is not first discovered during a failover.
            let before = self.append_trial_hba(&other.pg_hba).await?;
            self.check_hba(before, deadline).await?;
        }
        self.write_desired_config(&current).await?;
        self.check_hba(self.hba_head().lines().count(), deadline).await?;
        if !current.pg_ident.is_empty() && self.setup().has(Feature::IdentFileMappings) {
            self.check_ident(deadline).await?;
        }
        self.reload_and_check(deadline).await?;
        self.save_accepted_hba().await;
        Ok(())
    }

    /// Has the server parse `pg_hba.conf` without loading it, and reports errors after the first `before`
    /// lines.
    pub(crate) async fn check_hba(&self, before: usize, deadline: Instant) -> Result<(), Error> {
        // In `pg_hba_file_rules`, a line that has a `type` is valid, and its `error` is only a warning. Each
        // message is cut at the first colon, because the rest may quote a secret.
        let included = self.included_file("hba_file");
        let query = format!(
            "SELECT string_agg(format('line %s: %s', coalesce(line_number || ' of ' || {included}, \
             (line_number - {before})::text), split_part(error, ': ', 1)), '; ') FROM pg_hba_file_rules \
             WHERE error IS NOT NULL AND type IS NULL AND (line_number > {before} OR {included} IS NOT NULL)"
        );
        let errors = self.row("check pg_hba", &query, deadline).await?;
        if let Some(errors) = errors.into_iter().next().flatten() {
            return Err(Error::Unfit(format!("pg_hba: {errors}")));
        }
        Ok(())
    }

    /// An SQL expression for the file that a rule is in; null for the main file, which `parameter` names.
    fn included_file(&self, parameter: &str) -> String {
        if self.setup().has(Feature::HbaIncludes) {
            format!("nullif(file_name, current_setting('{parameter}'))")
        } else {
            "NULL::text".to_owned()
        }
    }

    /// Has the server parse `pg_ident.conf`, and reports errors. They would not prevent a start.
    async fn check_ident(&self, deadline: Instant) -> Result<(), Error> {
        // A server that uses another `ident_file` cannot check this one until it is restarted.
        let path = literal(&self.setup().ident_path().to_string_lossy());
        let included = self.included_file("ident_file");
        let query = format!(
            "SELECT string_agg(format('line %s: %s', coalesce(line_number || ' of ' || {included}, \
             (line_number - 1)::text), split_part(error, ': ', 1)), '; ') \
             FROM pg_ident_file_mappings WHERE error IS NOT NULL AND current_setting('ident_file') = {path}"
        );
        let errors = self.row("check pg_ident", &query, deadline).await?;
        if let Some(errors) = errors.into_iter().next().flatten() {
            return Err(Error::Unfit(format!("pg_ident: {errors}")));
        }
        Ok(())
    }

    /// The parameters that need a restart, as a JSON object with `old_value` and `new_value` for each; null
    /// if there are none.
    ///
    /// # Errors
    /// If the server does not answer by the deadline.
    pub async fn pending_restart(&self, deadline: Instant) -> Result<Value, Error> {
        let row = self.row("list the parameters that need a restart", PENDING_RESTART, deadline).await?;
        let pending = row.into_iter().next().flatten();
        Ok(pending.and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default())
    }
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
