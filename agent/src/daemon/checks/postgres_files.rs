//! Checks the files and directories that PostgreSQL's configuration and the clone options name outside the
//! data directory.

use anyhow::{Context, ensure};
use primacy_instance::preflight;
use primacy_member::host::directories;
use primacy_member::settings::{Postgres, Settings};
use primacy_postgres::{names, parameters_in};
use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};

fn base_conf(postgres: &Postgres) -> PathBuf {
    postgres.own_conf().unwrap_or_else(|| postgres.data_dir.join(names::BASE_CONF))
}

/// The parameters of the base configuration file, overridden by the agent's own.
fn parameters(postgres: &Postgres) -> BTreeMap<String, String> {
    let mut parameters = parameters_in(&base_conf(postgres));
    parameters.extend(postgres.parameters.clone());
    parameters
}

/// Refuses a `data_directory` with which PostgreSQL would run on another directory than the one that the
/// agent fences.
pub(super) fn check_data_directory(postgres: &Postgres) -> anyhow::Result<()> {
    let Some(named) = parameters(postgres).remove("data_directory") else { return Ok(()) };
    let place = match postgres.parameters.contains_key("data_directory") {
        true => "postgresql.parameters".to_owned(),
        false => base_conf(postgres).display().to_string(),
    };
    let resolved = |path: &Path| directories::resolve(path).unwrap_or_else(|_| path.to_owned());
    ensure!(
        resolved(Path::new(&named)) == resolved(&postgres.data_dir),
        "{place}: data_directory is {named}, but postgresql.data_dir is {}; make them equal, or remove \
         data_directory",
        postgres.data_dir.display()
    );
    Ok(())
}

/// Checks that this user can read the base configuration and the TLS files, and can write the directories for
/// a clone.
pub(super) fn check_access(settings: &Settings) -> anyhow::Result<()> {
    let postgres = &settings.postgres;
    if let Some(path) = postgres.own_conf() {
        let key = if postgres.custom_conf.is_some() { "custom_conf" } else { "config_dir" };
        File::open(&path).with_context(|| format!("postgresql.{key}: could not read {}", path.display()))?;
    }
    let mut parameters = parameters(postgres);
    parameters.extend(parameters_in(&postgres.data_dir.join("postgresql.auto.conf")));
    let is_on = |value: &String| ["on", "true", "yes", "1"].contains(&value.to_ascii_lowercase().as_str());
    if parameters.get("ssl").is_some_and(is_on) {
        for name in ["ssl_cert_file", "ssl_key_file", "ssl_ca_file"] {
            // A relative path is in the data directory, which a clone may still have to create.
            let Some(path) = parameters.get(name).filter(|path| path.starts_with('/')) else { continue };
            File::open(path).with_context(|| {
                format!(
                    "PostgreSQL will not start with ssl = on; install {name} {path} and give this user read \
                     access (on Debian: adduser postgres ssl-cert)"
                )
            })?;
        }
    }
    let mut options = vec![("postgresql.basebackup: waldir", &settings.bootstrap.basebackup)];
    options.extend(
        (!preflight::has_data(settings)).then_some(("bootstrap.initdb: waldir", &settings.bootstrap.initdb)),
    );
    for (key, options) in options {
        let mut dirs = options.iter().filter_map(|option| option.strip_prefix("waldir=")).map(Path::new);
        dirs.try_for_each(
            |dir| if dir.is_absolute() { directories::check_writable(key, dir) } else { Ok(()) },
        )?;
    }
    postgres.aside_dir.iter().try_for_each(|dir| {
        ensure!(dir.is_dir(), "primacy.aside.dir: {} is not a directory; create or mount it", dir.display());
        directories::check_writable("primacy.aside.dir", dir)
    })
}
