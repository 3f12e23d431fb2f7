//! The one list of checks of a configuration against its host. A starting agent and `primacy validate` both run it, so
//! whatever stops the agent also fails `validate`. No check changes anything.

mod hba;
mod ports;
mod postgres_files;

use super::formats;
use crate::config::live::LiveSettings;
use crate::config::{KeyWarning, Settings};
use crate::host::directories;
use crate::instance::{preflight, skipped_parameters, state_file};
use crate::store::{StoreClient, managed};
use crate::telemetry::standing;
use anyhow::{anyhow, ensure};

/// What a starting agent does about a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AtStart {
    /// It exits if the check fails.
    Stops,
    /// It logs the failure, because a member that runs can still be of use, or be repaired without a restart.
    Logs,
    /// It makes the check later, once it has the dynamic configuration or has probed the data directory.
    Later,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Check {
    User,
    Kernel,
    Keys,
    Warnings,
    Spelling,
    ProgramNames,
    Programs,
    DataVersion,
    Directories,
    Formats,
    Etcd,
    ManagedEtcd,
    EtcdPorts,
    RestPort,
    RestTls,
    Certificates,
    LogDir,
    PostgresPort,
    Parameters,
    Hba,
    DataDirectorySetting,
    PostgresFiles,
}

/// Each check, with the name under which it is reported.
const CHECKS: [(Check, &str, AtStart); 22] = [
    (Check::User, "user", AtStart::Stops),
    (Check::Kernel, "kernel", AtStart::Stops),
    (Check::Keys, "keys", AtStart::Later),
    (Check::Warnings, "configuration", AtStart::Later),
    (Check::Spelling, "spelling", AtStart::Later),
    (Check::ProgramNames, "program names", AtStart::Logs),
    (Check::Programs, "programs", AtStart::Stops),
    (Check::DataVersion, "data version", AtStart::Later),
    (Check::Directories, "directories", AtStart::Stops),
    (Check::Formats, "state files", AtStart::Stops),
    (Check::Etcd, "etcd", AtStart::Stops),
    (Check::ManagedEtcd, "managed etcd", AtStart::Later),
    (Check::EtcdPorts, "etcd ports", AtStart::Later),
    (Check::RestPort, "REST port", AtStart::Stops),
    (Check::RestTls, "REST TLS", AtStart::Stops),
    (Check::Certificates, "certificates", AtStart::Logs),
    (Check::LogDir, "log directory", AtStart::Logs),
    (Check::PostgresPort, "PostgreSQL port", AtStart::Logs),
    (Check::Parameters, "parameters", AtStart::Later),
    (Check::Hba, "pg_hba", AtStart::Logs),
    (Check::DataDirectorySetting, "data_directory", AtStart::Stops),
    (Check::PostgresFiles, "PostgreSQL files", AtStart::Logs),
];

impl Check {
    async fn run(self, settings: &Settings) -> anyhow::Result<()> {
        let postgres = &settings.postgres;
        match self {
            Check::User => directories::check_user(),
            Check::Kernel => primacy_guard::kernel::check().map_err(anyhow::Error::msg),
            Check::Keys => preflight::check_keys(settings, !preflight::has_data(settings)),
            Check::Warnings => settings.reject_warnings(|_| false).map_err(anyhow::Error::msg),
            Check::Spelling => {
                let mistakes = ignored(settings).await.into_iter().filter(|warning| warning.is_mistake);
                let lines: Vec<_> = mistakes.map(|warning| warning.to_string()).collect();
                if lines.is_empty() { Ok(()) } else { Err(anyhow!(lines.join("\n"))) }
            }
            Check::ProgramNames => crate::instance::check_program_names(settings),
            Check::Programs => preflight::check_version(settings).await.map(drop),
            Check::DataVersion => preflight::check_data_version(settings).await.map(drop),
            Check::Directories => {
                directories::check(&postgres.data_dir, postgres.run_dir.as_deref(), postgres.port)
            }
            Check::Formats => {
                let (data_dir, run_dir) = (directories::resolve(&postgres.data_dir)?, postgres.run_dir());
                formats::check_files(&data_dir, &run_dir)?;
                Ok(state_file::load(&data_dir, &run_dir).map(drop)?)
            }
            Check::Etcd => {
                StoreClient::for_command(settings).map(drop).map_err(|why| anyhow!("etcd3: {why}"))
            }
            Check::ManagedEtcd => managed::check_host(settings),
            Check::EtcdPorts => managed::check_ports(settings),
            Check::RestPort => ports::check_rest(settings),
            Check::RestTls => settings.rest.server().map(drop),
            Check::Certificates => settings.rest.check_dates(),
            Check::LogDir => settings.log.files.iter().try_for_each(|files| {
                directories::check_writable("log.dir", &files.dir)?;
                directories::check_files_writable("log.dir", [files.dir.join("primacy.log")])
            }),
            Check::PostgresPort => ports::check_postgres(settings),
            Check::Parameters => preflight::check_options(settings).await,
            Check::Hba => hba::check(settings),
            Check::DataDirectorySetting => postgres_files::check_data_directory(postgres),
            Check::PostgresFiles => postgres_files::check_access(settings),
        }
    }

    fn applies_to_witness(self) -> bool {
        use Check::{Certificates, Etcd, EtcdPorts, LogDir, ManagedEtcd, RestPort, RestTls, Spelling, User};
        [User, Spelling, Etcd, ManagedEtcd, EtcdPorts, RestPort, RestTls, Certificates, LogDir]
            .contains(&self)
    }

    /// The check whose failure would only be repeated by this one.
    fn prerequisite(self) -> Option<Check> {
        match self {
            Check::DataVersion | Check::Parameters => Some(Check::Programs),
            Check::Formats => Some(Check::Directories),
            Check::Certificates => Some(Check::RestTls),
            _ => None,
        }
    }
}

/// A check that has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The name of the check.
    pub name: &'static str,
    /// A starting agent exits because of it.
    pub stops_agent: bool,
    /// The problem and its remedy.
    pub message: String,
}

/// Runs all checks with the permissions of this process.
pub async fn findings(settings: &Settings, ignore_ports: bool) -> Vec<Finding> {
    run(settings, |check, _| {
        !(ignore_ports && matches!(check, Check::RestPort | Check::PostgresPort | Check::EtcdPorts))
    })
    .await
}

/// The unknown keys and parameters, which the agent ignores.
pub async fn ignored(settings: &Settings) -> Vec<KeyWarning> {
    let parameters = if settings.witness { Vec::new() } else { skipped_parameters(settings).await };
    [settings.unknown.clone(), parameters].concat()
}

fn log(finding: &Finding) {
    tracing::error!(standing = "host", check = finding.name, "{}", finding.message);
}

/// Repeats the checks whose failure a starting agent has only logged, until they pass.
pub(super) async fn repeat_failed(live: LiveSettings) {
    while standing::has("host") {
        tokio::time::sleep(std::time::Duration::from_secs(60)).await;
        let found = run(&live.get(), |_, at_start| at_start == AtStart::Logs).await;
        standing::resolve("host");
        found.iter().for_each(log);
    }
}

/// Runs the checks for a starting agent, and logs the failures that do not stop it.
///
/// # Errors
/// One line for each failure that does.
pub(super) async fn before_start(settings: &Settings) -> anyhow::Result<()> {
    let found = run(settings, |_, at_start| at_start != AtStart::Later).await;
    let (fatal, others): (Vec<_>, Vec<_>) = found.into_iter().partition(|finding| finding.stops_agent);
    others.iter().for_each(log);
    let lines: Vec<_> = fatal.into_iter().map(|finding| finding.message).collect();
    ensure!(lines.is_empty(), "{}", lines.join("\n"));
    Ok(())
}

async fn run(settings: &Settings, is_wanted: impl Fn(Check, AtStart) -> bool) -> Vec<Finding> {
    let (mut found, mut failed) = (Vec::new(), Vec::new());
    for (check, name, at_start) in CHECKS {
        if settings.witness && !check.applies_to_witness() {
            continue;
        }
        if !is_wanted(check, at_start) || check.prerequisite().is_some_and(|it| failed.contains(&it)) {
            continue;
        }
        if let Err(error) = check.run(settings).await {
            failed.push(check);
            found.push(Finding {
                name,
                stops_agent: at_start == AtStart::Stops,
                message: format!("{error:#}"),
            });
            // With root's permissions, the results of the other checks would mislead.
            if check == Check::User {
                break;
            }
        }
    }
    found
}
