//! Writes `postgresql.conf` and `pg_ident.conf`, and removes conflicting lines from `postgresql.auto.conf`.

use crate::config::hba_source::ident_source;
use crate::error::Error;
use crate::handle::Postgres;
use crate::names::{
    BASE_CONF, BASE_IDENT, FULL_DISK_CONF, HOLD_CONF, LISTEN_CONF, PATHS_CONF, SLOTS_CONF, SOURCES_CONF,
    SYNC_CONF,
};
use crate::server::config::sources::Sources;
use crate::server::config::sync_standbys::SYNC_PARAMETERS;
use crate::settings::{DesiredConfig, Settings};
use crate::util::files;
use crate::util::parser::assignment;
use crate::util::quoting::quoted;
use crate::version::Feature;
use primacy_os::permissions;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt::Write as _;
use std::fs;
use std::path::PathBuf;

/// The first line of a generated `pg_ident.conf`. It is compared when the file is read back.
const IDENT_HEADER: &str = "# Written by primacy.\n";

const RECOVERY_END: &str = "recovery_end_command";

/// Parameters that the agent manages. A value set by the user would break its operation.
const MANAGED_PARAMETERS: [&str; 8] = [
    "hba_file",
    "listen_addresses",
    "port",
    "primary_conninfo",
    "primary_slot_name",
    "promote_trigger_file",
    "restore_command",
    "unix_socket_directories",
];

impl Postgres {
    /// Writes all configuration files. They name no WAL source and suspend archiving.
    ///
    /// # Errors
    /// If a file cannot be written.
    pub async fn write_config(&self) -> Result<(), Error> {
        let dir = &self.setup().data_dir;
        let base = dir.join(BASE_CONF);
        let main = dir.join("postgresql.conf");
        // A dangling link must not be replaced by the generated file, which would then include itself.
        match (base.is_symlink() || files::exists(&base)?, files::exists(&main)?) {
            (true, _) => {}
            (false, true) => {
                fs::rename(main, base).map_err(Error::io("rename postgresql.conf to postgresql.base.conf"))?
            }
            // Create an empty base file if there is no `postgresql.conf`, as on Debian, which keeps it
            // outside the data directory.
            (false, false) => files::write(base, Vec::new()).await?,
        }
        permissions::restrict(dir);
        permissions::repair(dir);
        self.include_new_external_conf();
        self.hba.copy_source().await?;
        self.write_desired_config(&self.hba.startup_config()).await?;
        self.setup().clean_auto_conf().await?;
        self.setup().write_initial_sync_conf().await?;
        self.setup().write_sources(&Sources::Closed).await
    }

    /// Makes the external configuration file the base file if it has appeared since the agent started. Debian's
    /// `pg_createcluster`, as a bootstrap or replica method, creates it together with the data directory.
    fn include_new_external_conf(&self) {
        let settings = self.setup();
        let directory = |path: &PathBuf| path.canonicalize().ok()?.parent().map(PathBuf::from);
        let found = settings.external_conf.as_ref().filter(|path| {
            directory(path).is_some_and(|directory| settings.data_dir.canonicalize().ok() != Some(directory))
        });
        if settings.custom_conf.is_none() && found.is_some() {
            self.setup.edit(|settings| settings.custom_conf = found.cloned());
            self.sockets.forget_default();
        }
    }

    /// Writes the user's parameters, `pg_ident.conf` and `pg_hba.conf`. A start and a reload may call this
    /// concurrently; the later writer has also read the more recent configuration.
    pub(crate) async fn write_desired_config(&self, config: &DesiredConfig) -> Result<(), Error> {
        self.write_parameters(config).await?;
        self.setup().write_ident(&config.pg_ident).await?;
        self.hba.write(&config.pg_hba).await
    }

    /// Writes `postgresql.conf`.
    pub(crate) async fn write_parameters(&self, config: &DesiredConfig) -> Result<(), Error> {
        let known = self.binaries.without_unknown(config).await;
        let sockets = self.sockets.directories(config).await;
        let config = &known;
        let ident = if config.pg_ident.is_empty() {
            ident_source(&self.setup(), &self.requested.for_role())
        } else {
            Some(self.setup().ident_path())
        };
        let path = self.setup().run_dir.join(PATHS_CONF);
        let text = self.setup().paths_conf(&sockets, ident);
        if !files::has_content(&path, &text) {
            files::write(path, text.into_bytes()).await?;
        }
        // PostgreSQL logs a missing file whenever it reads its configuration, as for `pg_file_settings`.
        if !files::exists(&self.setup().run_dir.join(FULL_DISK_CONF))? {
            files::create_empty(self.setup().run_dir.clone(), vec![FULL_DISK_CONF.to_owned()]).await?;
        }
        self.write_listen_files().await?;
        if !files::exists(&self.setup().run_dir.join(HOLD_CONF))? {
            self.hold_subscriptions(false).await?;
        }
        let main = self.setup().main_conf(config, &sockets, "", self.requested.is_primary());
        files::write(self.setup().data_dir.join("postgresql.conf"), main.into_bytes()).await
    }
}

impl Settings {
    /// Writes the configured lines of `pg_ident.conf`. Without any, the user's own file is kept or restored.
    async fn write_ident(&self, lines: &[String]) -> Result<(), Error> {
        if !lines.is_empty() {
            return self.write_generated_ident(IDENT_HEADER.to_owned() + &lines.join("\n") + "\n").await;
        }
        let path = self.ident_path();
        let base_ident = self.data_dir.join(BASE_IDENT);
        let generated = self.generated_ident().is_some();
        if files::exists(&base_ident)? && (generated || !files::exists(&path)?) {
            files::rename(base_ident, path).await
        } else if generated {
            files::write(path, IDENT_HEADER.into()).await
        } else {
            Ok(())
        }
    }

    /// The contents of `pg_ident.conf`, if the agent generated it.
    pub(crate) fn generated_ident(&self) -> Option<String> {
        let text = files::read(&self.ident_path()).ok().flatten();
        text.filter(|text| text.starts_with(IDENT_HEADER))
    }

    async fn write_generated_ident(&self, text: String) -> Result<(), Error> {
        let path = self.ident_path();
        if files::exists(&path)? && self.generated_ident().is_none() {
            files::rename(path.clone(), self.data_dir.join(BASE_IDENT)).await?;
        }
        files::write(path, text.into_bytes()).await
    }

    /// Restores `pg_ident.conf` to a state that [`Settings::generated_ident`] returned earlier.
    pub(crate) async fn restore_ident(&self, generated: Option<String>) -> Result<(), Error> {
        match generated {
            Some(text) => self.write_generated_ident(text).await,
            None => self.write_ident(&[]).await,
        }
    }

    /// Removes the parameters that the agent manages from `postgresql.auto.conf`. All other lines stay.
    pub(crate) async fn clean_auto_conf(&self) -> Result<(), Error> {
        let path = self.data_dir.join("postgresql.auto.conf");
        let text = files::read_bytes(&path)?;
        let mut kept = Vec::new();
        for line in text.split_inclusive(|byte| *byte == b'\n') {
            let readable = String::from_utf8_lossy(line);
            let name = name_in(&readable);
            if is_managed(&readable) || self.synchronous && SYNC_PARAMETERS.contains(&name.as_str()) {
                tracing::warn!(
                    parameter = %name,
                    "removing a parameter from postgresql.auto.conf, because the agent manages it"
                );
            } else {
                kept.extend_from_slice(line);
            }
        }
        if kept == text { Ok(()) } else { files::write(path, kept).await }
    }

    /// The command line of the postmaster.
    pub(crate) fn argv(&self) -> Vec<OsString> {
        let program = crate::util::programs::path(&self.bin_dir, "postgres").into_os_string();
        vec![program, "-D".into(), self.data_dir.clone().into_os_string()]
    }

    fn paths_conf(&self, sockets: &[PathBuf], ident: Option<PathBuf>) -> String {
        let hba = quoted(&self.hba_path().to_string_lossy());
        let mut text =
            format!("unix_socket_directories = {}\nhba_file = {hba}\n", quoted(&self.socket_list(sockets)));
        if let Some(ident) = ident {
            writeln!(text, "ident_file = {}", quoted(&ident.to_string_lossy())).expect("writing to a string");
        }
        text
    }

    /// The path of `pg_ident.conf`.
    pub(crate) fn ident_path(&self) -> PathBuf {
        self.data_dir.join("pg_ident.conf")
    }

    /// The text of `postgresql.conf`. `dir` is the prefix of included files, for a copy outside the data
    /// directory.
    pub(crate) fn main_conf(
        &self,
        config: &DesiredConfig,
        sockets: &[PathBuf],
        dir: &str,
        primary: bool,
    ) -> String {
        let required = self.required_parameters();
        let mut parameters: BTreeMap<&str, &str> =
            required.iter().map(|(name, value)| (*name, value.as_str())).collect();
        parameters.extend(config.parameters.iter().map(|(name, value)| (name.as_str(), value.as_str())));
        parameters.retain(|name, _| !MANAGED_PARAMETERS.contains(&name.to_ascii_lowercase().as_str()));
        if self.has(Feature::PromoteTriggerFile) {
            parameters.insert("promote_trigger_file", "");
        }
        let recovery_end = self.recovery_end_command(parameters.get(RECOVERY_END).copied());
        parameters.extend(recovery_end.as_deref().map(|command| (RECOVERY_END, command)));
        let sockets = sockets.iter().filter(|directory| **directory != self.run_dir);
        let port = self.port.to_string();
        let sockets = self.socket_list(sockets);
        parameters.insert("port", &port);
        parameters.insert("listen_addresses", "");
        parameters.insert("unix_socket_directories", &sockets);
        parameters.entry("cluster_name").or_insert(&self.scope);
        let base = match &self.custom_conf {
            Some(_) => self.base_conf().to_string_lossy().into_owned(),
            None => format!("{dir}{BASE_CONF}"),
        };
        let mut text = format!(
            "# Written by primacy at start and reload; your own settings are in {base}.\n{}include {}\n",
            self.tuning_defaults(primary) + self.archive_defaults(config),
            quoted(&base)
        );
        for (name, value) in parameters {
            writeln!(text, "{name} = {}", quoted(value)).expect("writing to a string");
        }
        for optional in [SLOTS_CONF, PATHS_CONF, FULL_DISK_CONF, LISTEN_CONF, HOLD_CONF] {
            let path = quoted(&self.run_dir.join(optional).to_string_lossy());
            writeln!(text, "include_if_exists {path}").expect("writing to a string");
        }
        for generated in [SOURCES_CONF, SYNC_CONF] {
            writeln!(text, "include {}", quoted(&format!("{dir}{generated}"))).expect("writing to a string");
        }
        text
    }
}

/// The lowercase name of the parameter that a configuration line sets; empty for other lines.
fn name_in(line: &str) -> String {
    assignment(line).unwrap_or_default().0
}

fn is_managed(line: &str) -> bool {
    let name = name_in(line);
    name.starts_with("recovery_target") || MANAGED_PARAMETERS.contains(&name.as_str())
}

#[cfg(test)]
mod tests {
    use super::is_managed;

    #[test]
    fn recognizes_only_managed_parameters() {
        assert!(is_managed("primary_conninfo = 'host=x'"));
        assert!(is_managed("Recovery_Target_Time='now'"));
        assert!(!is_managed("work_mem = '64MB'"));
        assert!(!is_managed("# primary_conninfo"));
    }
}
