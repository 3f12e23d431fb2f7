//! Configures the PostgreSQL adapter from the agent's settings.

use super::LOOK;
use crate::config::Settings;
use crate::host::clock::{instant, now};
use crate::host::directories;
use anyhow::Context;
use primacy_postgres::{DesiredConfig, Options, Postgres, User, waits_for_others};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The adapter for the instance that these settings describe.
pub(super) fn adapter(settings: &Settings, run_dir: PathBuf) -> anyhow::Result<Postgres> {
    let mut options = Options::default();
    options.standby_slots = true;
    options.database.clone_from(&settings.postgres.database);
    options.bootstrap_hba.clone_from(&settings.postgres.bootstrap_hba);
    Ok(Postgres::with_options(postgres_settings(settings, run_dir)?, options))
}

/// Whether PostgreSQL would start with these settings.
///
/// # Errors
/// What it has against them, or if it doesn't say in time.
pub async fn fits(settings: &Settings, run_dir: &Path) -> anyhow::Result<()> {
    let postgres = adapter(settings, run_dir.to_owned())?;
    Ok(postgres.fits(instant(now() + LOOK)).await?)
}

/// Whether PostgreSQL knows these parameters and their values. No data are needed for that, and nothing is written.
///
/// # Errors
/// What it has against them, or if it doesn't say in time.
pub async fn try_parameters(settings: &Settings) -> anyhow::Result<()> {
    let postgres = adapter(settings, PathBuf::new())?;
    postgres.try_parameters(&postgres.wanted(), instant(now() + LOOK)).await.context("postgresql.parameters")
}

/// What may change while PostgreSQL runs.
pub fn desired_config(postgres: &crate::config::Postgres) -> DesiredConfig {
    let all = &postgres;
    let of = |own: &crate::config::ForRole| {
        let mut parameters = all.parameters.clone();
        parameters.extend(own.parameters.clone());
        let or =
            |own: &Vec<String>, all: &Vec<String>| if own.is_empty() { all.clone() } else { own.clone() };
        let (pg_hba, pg_ident) = (or(&own.hba, &all.hba), or(&own.ident, &all.ident));
        DesiredConfig { parameters, pg_hba, pg_ident, primary: None }
    };
    let (primary, replica) = (of(&all.primary), of(&all.replica));
    DesiredConfig { primary: (primary != replica).then(|| Arc::new(primary)), ..replica }
}

fn postgres_settings(settings: &Settings, run_dir: PathBuf) -> anyhow::Result<primacy_postgres::Settings> {
    let postgres = &settings.postgres;
    let user = |login: &crate::config::Login| User {
        name: login.username.clone(),
        password: login.password.clone(),
        connection: login.connection.clone(),
    };
    Ok(primacy_postgres::Settings {
        name: settings.name.to_string(),
        scope: settings.scope.clone(),
        bin_dir: directories::programs(postgres)?,
        data_dir: postgres.data_dir.clone(),
        run_dir,
        listen_addresses: postgres.listen_addresses.clone(),
        port: postgres.port,
        superuser: user(&postgres.superuser),
        peer: primacy_postgres::runs_as(&postgres.superuser.username),
        replication: user(&postgres.replication),
        rewind: user(&postgres.rewind),
        synchronous: settings.core.acks > 0 || waits_for_others(&postgres.data_dir),
        chosen: settings.core.chosen,
        ends_synchronous: settings.core.acks == 0,
        wishes: desired_config(postgres),
        initdb: settings.bootstrap.initdb.iter().map(|option| format!("--{option}")).collect(),
        basebackup: settings.bootstrap.basebackup.iter().map(|option| format!("--{option}")).collect(),
        stall: primacy_postgres::STALL,
        permanent_slots: settings.slots.permanent.clone(),
        restore_command: postgres.restore_command.clone(),
        custom_conf: postgres.own_conf(),
    })
}
