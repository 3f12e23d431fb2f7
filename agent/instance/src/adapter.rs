//! Configures the PostgreSQL adapter from the agent's settings.

use crate::credential_files;
use anyhow::Context;
use primacy_core::Span;
use primacy_member::host::clock::deadline;
use primacy_member::host::{majors, program_names};
use primacy_member::settings::{self, Settings};
use primacy_postgres::{DesiredConfig, Error, Feature, Postgres, User, programs, requires_sync_standbys};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The time that `postgres` may take to check a configuration. A timeout rejects the configuration, so it allows for a host that is
/// overloaded or has just booted.
const CHECK_TIMEOUT: Span = Span::secs(20);

/// Creates the adapter for the instance that `settings` describe.
pub(crate) fn create(settings: &Settings, run_dir: PathBuf) -> anyhow::Result<Postgres> {
    let postgres = Postgres::new(convert(settings, bin_dir(settings)?, run_dir));
    configure_programs(&postgres, settings);
    Ok(postgres)
}

fn configure_programs(postgres: &Postgres, settings: &Settings) {
    let programs = &settings.postgres.programs;
    postgres.set_rewind_options(programs.rewind.iter().map(|option| format!("--{option}")).collect());
    postgres.set_start_timeout(programs.start_timeout);
}

/// Checks the programs in `postgresql.bin_name`. The standard program replaces an unusable one.
///
/// # Errors
/// One line for each unusable program.
pub fn check_program_names(settings: &Settings) -> anyhow::Result<()> {
    let Ok(dir) = settings.postgres.find_bin_dir() else { return Ok(()) };
    settings::refuse(program_names::usable(&dir, &settings.postgres.programs.names).1)
}

/// The directory of PostgreSQL's programs. This also declares their names to the adapter.
///
/// # Errors
/// If a required program is missing.
pub fn bin_dir(settings: &Settings) -> anyhow::Result<PathBuf> {
    let dir = settings.postgres.find_bin_dir()?;
    programs::set_names(&dir, program_names::usable(&dir, &settings.postgres.programs.names).0);
    Ok(dir)
}

/// Passes reloaded passwords, connection options, clone options, permanent slots and `restore_command` to the adapter.
/// The synchronous mode is left unchanged: the manager switches it between operations.
///
/// # Errors
/// If a file cannot be rewritten. The new settings are in effect regardless; call this again to retry.
pub async fn reload_postgres(postgres: &Postgres, settings: &Settings) -> Result<(), Error> {
    credential_files::refresh_keys(settings, &postgres.current_settings().run_dir).await;
    configure_programs(postgres, settings);
    postgres.update_settings(&reloaded(postgres, settings)).await
}

/// The settings for an existing adapter after a reload. Its paths never change.
pub(crate) fn reloaded(postgres: &Postgres, settings: &Settings) -> primacy_postgres::Settings {
    let current = postgres.current_settings();
    let mut settings = settings.clone();
    settings.postgres.data_dir.clone_from(&current.data_dir);
    convert(&settings, current.bin_dir.clone(), current.run_dir.clone())
}

/// Whether the adapter must be in synchronous mode. After the mode is switched off, commits keep waiting for standbys
/// until the core releases them, because other members may still rely on that.
pub(crate) fn is_synchronous(settings: &Settings, data_dir: &Path) -> bool {
    settings.core.acks > 0 || requires_sync_standbys(data_dir)
}

/// Checks that PostgreSQL would start with `settings`.
///
/// # Errors
/// PostgreSQL's error message, or a timeout.
pub async fn check_config(settings: &Settings, run_dir: &Path) -> anyhow::Result<()> {
    let postgres = create(settings, run_dir.to_owned())?;
    Ok(postgres.validate_config(deadline(CHECK_TIMEOUT)).await?)
}

/// Checks that PostgreSQL accepts the configured parameters. This needs no data directory and writes nothing.
///
/// # Errors
/// PostgreSQL's error message, or a timeout.
pub async fn try_parameters(settings: &Settings) -> anyhow::Result<()> {
    let postgres = create(settings, PathBuf::new())?;
    postgres
        .validate_parameters(&postgres.desired_config(), deadline(CHECK_TIMEOUT))
        .await
        .context("postgresql.parameters")
}

/// The parameters and the `pg_hba.conf` and `pg_ident.conf` lines for both roles. Role-specific values take precedence.
pub fn desired_config(common: &settings::Postgres) -> DesiredConfig {
    let for_role = |role: &settings::ForRole| {
        let mut parameters = common.parameters.clone();
        parameters.extend(role.parameters.clone());
        let or = |own: &[String], default: &[String]| if own.is_empty() { default } else { own }.to_vec();
        let pg_hba = or(&role.hba, &common.hba);
        let pg_ident = or(&role.ident, &common.ident);
        DesiredConfig { parameters, pg_hba, pg_ident, primary: None }
    };
    let primary = for_role(&common.primary);
    let standby = for_role(&common.replica);
    DesiredConfig { primary: (primary != standby).then(|| Arc::new(primary)), ..standby }
}

fn convert(settings: &Settings, bin_dir: PathBuf, run_dir: PathBuf) -> primacy_postgres::Settings {
    let postgres = &settings.postgres;
    let user = |login: &settings::Login| {
        let mut connection = login.libpq_options(&run_dir);
        // An older libpq would reject the whole connection string.
        if login.direct_tls
            && majors::of_programs(&bin_dir).is_some_and(|version| version.has(Feature::SslNegotiation))
        {
            connection.push(("sslnegotiation", "direct".to_owned()));
        }
        User { name: login.username.clone(), password: login.password.clone(), connection }
    };
    let [superuser, replication, rewind] = postgres.logins().map(user);
    let is_external = |path: &PathBuf| path.parent() != Some(postgres.data_dir.as_path());
    primacy_postgres::Settings {
        name: settings.name.to_string(),
        scope: settings.scope.clone(),
        bin_dir,
        data_dir: postgres.data_dir.clone(),
        run_dir,
        listen_addresses: postgres.listen_addresses.clone(),
        port: postgres.port,
        superuser,
        peer: primacy_postgres::runs_as(&postgres.superuser.username),
        replication,
        rewind,
        synchronous: is_synchronous(settings, &postgres.data_dir),
        chosen: settings.core.chosen,
        ends_synchronous: settings.core.acks == 0,
        desired: desired_config(postgres),
        initdb: settings.bootstrap.initdb.iter().map(|option| format!("--{option}")).collect(),
        basebackup: settings.bootstrap.basebackup.iter().map(|option| format!("--{option}")).collect(),
        stall: primacy_postgres::STALL_TIMEOUT,
        permanent_slots: settings.slots.permanent.clone(),
        restore_command: postgres.restore_command.clone(),
        commit_library: postgres.commit_library,
        custom_conf: postgres.own_conf(),
        database: postgres.database.clone(),
        bootstrap_hba: postgres.bootstrap_hba.clone(),
        external_conf: postgres.former_conf.clone().filter(is_external),
        standby_slots: true,
        ..primacy_postgres::Settings::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn role_specific_settings_override_common_ones() {
        let yaml = "{scope: s, name: n, restapi: {listen: localhost}, etcd3: {host: localhost}, \
            bootstrap: {dcs: {postgresql: {parameters_primary: {work_mem: 7MB, log_file_mode: '0600'}}}}, \
            postgresql: {listen: localhost, data_dir: /srv/pg, pg_hba: [common], pg_hba_replica: [x], \
            parameters: {work_mem: 1MB, log_file_mode: '0640'}, parameters_primary: {work_mem: 9MB}}}";
        let standby = desired_config(&Settings::parse(yaml).expect("valid").postgres);
        let primary = standby.primary.as_deref().expect("separate settings for a primary");
        let values = |config: &DesiredConfig| {
            ["work_mem", "log_file_mode"].map(|name| config.parameters[name].clone())
        };
        assert_eq!(values(primary), ["9MB", "0600"]);
        assert_eq!(values(&standby), ["1MB", "0640"]);
        assert_eq!(primary.pg_hba, ["common"]);
        assert_eq!(standby.pg_hba, ["x"]);
    }

    #[tokio::test]
    async fn valid_parameters_are_accepted_on_a_slow_host() {
        let dir = std::env::temp_dir().join(format!("primacy-slow-host-{}", std::process::id()));
        let script = "mkdir -p $0 && cd $0 && ln -s /usr/lib/postgresql/15/bin/* . && rm postgres && \
            printf '#!/bin/sh\\n[ $1 != -C ] || sleep 4\\nexec /usr/lib/postgresql/15/bin/postgres \"$@\"\\n' >postgres && \
            chmod +x postgres";
        assert!(std::process::Command::new("sh").args(["-c", script]).arg(&dir).status().unwrap().success());
        let yaml = format!(
            "{{scope: s, name: n, restapi: {{listen: localhost}}, etcd3: {{host: localhost}}, \
             postgresql: {{listen: localhost, data_dir: /srv/pg, bin_dir: {dir:?}}}}}"
        );
        let result = try_parameters(&Settings::parse(&yaml).expect("valid")).await;
        std::fs::remove_dir_all(dir).expect("removed");
        result.expect("the parameters are accepted");
    }
}
