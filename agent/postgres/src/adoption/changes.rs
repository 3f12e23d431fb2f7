//! Predicts which parameters an adoption changes, without writing a file.

use super::survey::RunningServer;
use crate::config::Binaries;
use crate::error::Error;
use crate::handle::Postgres;
use crate::util::files;
use crate::util::parser::{assignment, parameters_in};
use crate::util::quoting::quoted;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use tokio::time::Instant;

type Parameters = BTreeMap<String, String>;

/// Parameters that locate the instance or its upstream. The agent always sets them, and `primary_conninfo` may contain
/// a password.
const NOT_COMPARED: [&str; 5] =
    ["config_file", "data_directory", "primary_conninfo", "primary_slot_name", "promote_trigger_file"];

/// A parameter whose value differs after the adoption.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParameterChange {
    /// The lowercase name.
    pub name: String,
    /// The value before; `None` for PostgreSQL's default.
    pub old: Option<String>,
    /// The value after; `None` for PostgreSQL's default.
    pub new: Option<String>,
    /// The running server keeps the old value until it is restarted.
    pub needs_restart: bool,
}

impl Postgres {
    /// The parameters that the server has from `config_file`, `ALTER SYSTEM` and its last command line.
    pub fn former_parameters(&self, config_file: &Path) -> BTreeMap<String, String> {
        let data_dir = &self.setup().data_dir;
        let mut parameters = parameters_in(config_file);
        parameters.extend(parameters_in(&data_dir.join("postgresql.auto.conf")));
        let command_line = files::read(&data_dir.join("postmaster.opts")).ok().flatten();
        parameters.extend(options(&command_line.unwrap_or_default()));
        parameters
    }

    /// The parameters that differ between `former`, which [`Postgres::former_parameters`] returns, and the agent's
    /// configuration. `server` is the running server, if the adoption will not restart it.
    ///
    /// # Errors
    /// If a file cannot be read.
    pub async fn parameter_changes(
        &self,
        former: &BTreeMap<String, String>,
        server: Option<&RunningServer>,
        deadline: Instant,
    ) -> Result<Vec<ParameterChange>, Error> {
        let mut old = former.clone();
        if let Some(server) = server {
            for (name, path) in [("hba_file", &server.hba_file), ("ident_file", &server.ident_file)] {
                old.insert(name.to_owned(), path.to_string_lossy().into_owned());
            }
        }
        let mut new = self.adopted_parameters().await?;
        for (name, file) in [("hba_file", "pg_hba.conf"), ("ident_file", "pg_ident.conf")] {
            let default = self.setup().data_dir.join(file).to_string_lossy().into_owned();
            for parameters in [&mut old, &mut new] {
                parameters.entry(name.to_owned()).or_insert_with(|| default.clone());
            }
        }
        let is_managed = |name: &str| {
            NOT_COMPARED.contains(&name)
                || name == "synchronous_standby_names" && !self.setup().ends_synchronous
        };
        let mut changes = Vec::new();
        for name in old.keys().chain(new.keys()).collect::<BTreeSet<_>>() {
            let old = old.get(name).cloned();
            let new = new.get(name).cloned();
            if old == new || is_managed(name) {
                continue;
            }
            let before = canonical(&self.binaries, name, old.as_deref(), deadline).await;
            if before.is_none() || before != canonical(&self.binaries, name, new.as_deref(), deadline).await {
                let needs_restart = server.is_some_and(|server| server.fixed.contains(name));
                changes.push(ParameterChange { name: name.clone(), old, new, needs_restart });
            }
        }
        Ok(changes)
    }

    /// The parameters that the server will have under the agent, in its present role.
    async fn adopted_parameters(&self) -> Result<Parameters, Error> {
        let mut settings = crate::Settings::clone(&self.current_settings());
        if !settings.base_conf().exists() {
            // The first start renames this file to the base file.
            settings.custom_conf = Some(settings.data_dir.join("postgresql.conf"));
        }
        let base = settings.base_conf();
        let primary = !settings.is_standby()?;
        let this = Postgres::new(settings);
        this.requested.set_primary(primary);
        let settings = this.setup();
        let config = this.binaries.without_unknown(&this.requested.for_role()).await;
        let sockets = this.sockets.directories(&config).await;
        let leftovers = self.leftovers()?.map(|found| found.parameters).unwrap_or_default();
        let retained = |path: &Path| {
            let mut found = parameters_in(path);
            found.retain(|name, _| {
                !leftovers.iter().any(|(file, removed)| removed == name && is_part(file, path))
            });
            found
        };
        let mut parameters = Parameters::new();
        for (name, value) in settings.main_conf(&config, &sockets, "", primary).lines().filter_map(assignment)
        {
            if !name.starts_with("include") {
                parameters.insert(name, value);
            } else if settings.data_dir.join(value) == base {
                parameters.extend(retained(&base));
            }
        }
        parameters.extend(retained(&settings.data_dir.join("postgresql.auto.conf")));
        let mut set = |name: &str, value: String| parameters.insert(name.to_owned(), value);
        let text = |path: &PathBuf| path.to_string_lossy().into_owned();
        set("unix_socket_directories", settings.socket_list(&sockets));
        set("hba_file", text(&settings.data_dir.join("pg_hba.conf")));
        set("restore_command", settings.restore_command.clone().filter(|_| !primary).unwrap_or_default());
        if !config.pg_ident.is_empty() {
            set("ident_file", text(&settings.ident_path()));
        }
        if primary && !settings.ends_synchronous {
            set("restart_after_crash", "off".to_owned());
        }
        Ok(parameters)
    }
}

/// The value as PostgreSQL prints it, so that `1GB` equals `1024MB` and an explicit default equals none. Returns
/// `None` if PostgreSQL does not know the parameter or refuses the value.
async fn canonical(
    binaries: &Binaries,
    name: &str,
    value: Option<&str>,
    deadline: Instant,
) -> Option<String> {
    let text = value.map(|value| format!("{name} = {}\n", quoted(value))).unwrap_or_default();
    let output = binaries.try_config(name, text, deadline).await.ok()?;
    output.succeeded.then_some(output.out)
}

/// Whether `file` is read as a part of `path`. Every file but `postgresql.auto.conf` belongs to the base configuration.
fn is_part(file: &Path, path: &Path) -> bool {
    file.ends_with("postgresql.auto.conf") == path.ends_with("postgresql.auto.conf")
}

/// The parameters in the text of `postmaster.opts`, where each argument is in double quotes.
fn options(command_line: &str) -> Parameters {
    let arguments = command_line.trim_end().strip_suffix('"').and_then(|line| line.split_once(" \""));
    let mut arguments = arguments.into_iter().flat_map(|(_, arguments)| arguments.split("\" \""));
    let mut found = Parameters::new();
    while let Some(argument) = arguments.next() {
        let setting = match argument {
            "-c" => arguments.next().and_then(|setting| setting.split_once('=')),
            "-h" => arguments.next().map(|value| ("listen_addresses", value)),
            "-k" => arguments.next().map(|value| ("unix_socket_directories", value)),
            "-p" => arguments.next().map(|value| ("port", value)),
            other => other.strip_prefix("--").and_then(|setting| setting.split_once('=')),
        };
        found.extend(
            setting.map(|(name, value)| (name.to_ascii_lowercase().replace('-', "_"), value.to_owned())),
        );
    }
    found
}

#[cfg(test)]
mod tests {
    #[test]
    fn reads_each_form_of_command_line_option() {
        let line = "/bin/postgres \"-D\" \"/a b\" \"--config-file=/etc/x.conf\" \"-c\" \"Work_Mem=1 MB\" \"-p\" \"1\"\n";
        let found = super::options(line);
        let found: Vec<_> = found.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        assert_eq!(found, [("config_file", "/etc/x.conf"), ("port", "1"), ("work_mem", "1 MB")]);
        assert!(super::options("/bin/postgres\n").is_empty());
    }
}
