//! Falls back to the last accepted `pg_hba` lines when PostgreSQL cannot start with the configured ones.
//!
//! Only a running server can validate these lines, and a server does not start if they contain an error. The
//! lines that were last accepted are therefore saved for each role.

use crate::handle::Postgres;
use crate::names::{ACCEPTED_HBA_PRIMARY, ACCEPTED_HBA_STANDBY};
use crate::settings::DesiredConfig;
use crate::util::files;
use std::path::PathBuf;

impl Postgres {
    /// Saves the configured lines as accepted, after the server has loaded them.
    pub(crate) async fn save_accepted_hba(&self) {
        let (desired, current) = (self.desired_config(), self.role_config());
        if !self.has_hba(&current.pg_hba) {
            // The server has not loaded the configured lines: it started with the fallback lines, or the
            // configuration changed during the start.
            return;
        }
        self.state().rejected_hba = None;
        let roles = [(false, &desired), (true, desired.primary.as_deref().unwrap_or(&desired))];
        if roles.iter().all(|(_, config)| !config.pg_hba.is_empty())
            && let Err(error) = self.discard_suspended_hba().await
        {
            tracing::warn!(%error, "could not remove the replaced lines from pg_hba.conf");
        }
        for (primary, config) in roles {
            let (path, lines) = (self.accepted_hba_path(primary), config.pg_hba.join("\n"));
            if config.pg_hba == current.pg_hba
                && !files::has_content(&path, &lines)
                && let Err(error) = files::write(path, lines.into_bytes()).await
            {
                tracing::warn!(
                    %error,
                    "could not save the accepted pg_hba lines; a start with invalid lines cannot fall back to them"
                );
            }
        }
    }

    /// If the last start failed because of `pg_hba.conf`, records that and returns a message. PostgreSQL's
    /// own message is not passed on, because it may quote a secret from the file.
    pub(crate) fn detect_hba_rejection(&self) -> Option<String> {
        self.last_failure().filter(|output| output.contains("pg_hba.conf"))?;
        let lines = self.role_config().pg_hba.clone();
        self.state().rejected_hba = Some(lines);
        Some(format!("pg_hba contains an invalid line; see {}", self.log_path().display()))
    }

    /// The configuration for the next start, with the last accepted `pg_hba` lines in place of rejected ones.
    pub(crate) fn startup_config(&self) -> DesiredConfig {
        let mut config = DesiredConfig::clone(&self.role_config());
        let rejected = self.state().rejected_hba.as_ref() == Some(&config.pg_hba);
        let path = self.accepted_hba_path(self.state().primary);
        if rejected && let Ok(Some(accepted)) = files::read(&path) {
            tracing::error!(
                standing = "configuration",
                "the configured pg_hba is invalid; starting with the last accepted lines. Correct pg_hba and reload"
            );
            config.pg_hba = accepted.lines().map(str::to_owned).collect();
        }
        config
    }

    fn accepted_hba_path(&self, primary: bool) -> PathBuf {
        self.setup().run_dir.join(if primary { ACCEPTED_HBA_PRIMARY } else { ACCEPTED_HBA_STANDBY })
    }
}
