//! Falls back to the last accepted `pg_hba` lines when PostgreSQL cannot start with the configured ones.
//!
//! Only a running server can validate these lines, and a server does not start if they contain an error. The
//! lines that were last accepted are therefore saved for each role.

use crate::config::Hba;
use crate::names::{ACCEPTED_HBA_PRIMARY, ACCEPTED_HBA_STANDBY};
use crate::settings::DesiredConfig;
use crate::util::files;
use std::path::PathBuf;

/// The name by which `log.loggers` selects the messages of this module.
const LOGGER: &str = "primacy_postgres::server::config::hba_fallback";

impl Hba {
    /// Saves the configured lines as accepted, after the server has loaded them.
    pub(crate) async fn save_accepted(&self) {
        let desired = self.requested.desired();
        let current = self.requested.for_role();
        if !self.has_lines(&current.pg_hba) {
            // The server has not loaded the configured lines: it started with the fallback lines, or the
            // configuration changed during the start.
            return;
        }
        *self.rejected_lines.lock() = None;
        let roles = [(false, &*desired), (true, desired.primary.as_deref().unwrap_or(&desired))];
        if roles.iter().all(|(_, config)| !config.pg_hba.is_empty())
            && let Err(error) = self.discard_suspended().await
        {
            tracing::warn!(target: LOGGER, %error, "could not remove the replaced lines from pg_hba.conf");
        }
        for (primary, config) in roles {
            let path = self.accepted_path(primary);
            let lines = config.pg_hba.join("\n");
            if config.pg_hba == current.pg_hba
                && !files::has_content(&path, &lines)
                && let Err(error) = files::write(path, lines.into_bytes()).await
            {
                tracing::warn!(target: LOGGER,
                    %error,
                    "could not save the accepted pg_hba lines; a start with invalid lines cannot fall back to them"
                );
            }
        }
    }

    /// If the last start failed because of `pg_hba.conf`, records that and returns a message. PostgreSQL's
    /// own message is not passed on, because it may quote a secret from the file.
    pub(crate) fn detect_rejection(&self) -> Option<String> {
        self.postmaster.last_failure().filter(|output| output.contains("pg_hba.conf"))?;
        let lines = self.requested.for_role().pg_hba.clone();
        *self.rejected_lines.lock() = Some(lines);
        Some(format!("pg_hba contains an invalid line; see {}", self.postmaster.log_path().display()))
    }

    /// The configuration for the next start, with the last accepted `pg_hba` lines in place of rejected ones.
    pub(crate) fn startup_config(&self) -> DesiredConfig {
        let mut config = DesiredConfig::clone(&self.requested.for_role());
        let rejected = self.rejected_lines.lock().as_ref() == Some(&config.pg_hba);
        let path = self.accepted_path(self.requested.is_primary());
        if rejected && let Ok(Some(accepted)) = files::read(&path) {
            tracing::error!(target: LOGGER,
                standing = "configuration",
                "the configured pg_hba is invalid; starting with the last accepted lines. Correct pg_hba and reload"
            );
            config.pg_hba = accepted.lines().map(str::to_owned).collect();
        }
        config
    }

    fn accepted_path(&self, primary: bool) -> PathBuf {
        self.setup.get().run_dir.join(if primary { ACCEPTED_HBA_PRIMARY } else { ACCEPTED_HBA_STANDBY })
    }
}
