//! The one list of checks of a configuration against its host. A starting agent and `primacy validate` both
//! run it, so whatever stops the agent also fails `validate`. No check changes anything.

mod hba;
mod ports;
mod postgres_files;

use super::formats;
use anyhow::anyhow;
use primacy_features::managed_etcd;
use primacy_guard::kernel;
use primacy_instance::{check_program_names, preflight, skipped_parameters, state_file};
use primacy_member::host::directories;
use primacy_member::log::standing;
use primacy_member::settings::live::LiveSettings;
use primacy_member::settings::{KeyWarning, Postgres, Settings, refuse};
use primacy_store::StoreClient;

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

/// A check that has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Finding {
    /// The name of the check.
    pub name: &'static str,
    /// A starting agent exits because of it.
    pub stops_agent: bool,
    /// The problem and its remedy.
    pub message: String,
}

/// Runs all checks with the permissions of this process.
pub(crate) async fn findings(settings: &Settings, ignore_ports: bool) -> Vec<Finding> {
    run(settings, ignore_ports, |_| true).await
}

/// The unknown keys and parameters, which the agent ignores.
pub(crate) async fn ignored(settings: &Settings) -> Vec<KeyWarning> {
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
        let found = run(&live.get(), false, |at_start| at_start == AtStart::Logs).await;
        standing::resolve("host");
        found.iter().for_each(log);
    }
}

/// Runs the checks for a starting agent, and logs the failures that do not stop it.
///
/// # Errors
/// One line for each failure that does.
pub(super) async fn before_start(settings: &Settings) -> anyhow::Result<()> {
    let found = run(settings, false, |at_start| at_start != AtStart::Later).await;
    let (fatal, others): (Vec<_>, Vec<_>) = found.into_iter().partition(|finding| finding.stops_agent);
    others.iter().for_each(log);
    refuse(fatal.into_iter().map(|finding| finding.message))
}

/// Runs the checks in the order in which they are reported. A check is left out if it would only repeat a
/// failure.
async fn run(settings: &Settings, ignore_ports: bool, is_wanted: fn(AtStart) -> bool) -> Vec<Finding> {
    use AtStart::{Later, Logs, Stops};
    let postgres = &settings.postgres;
    let mut checks = Checks { is_wanted, found: Vec::new() };
    // With root's permissions, the results of the other checks would mislead.
    if !checks.run("user", Stops, async { directories::check_user() }).await {
        return checks.found;
    }
    if !settings.witness {
        checks.run("kernel", Stops, async { kernel::check().map_err(anyhow::Error::msg) }).await;
        let keys = async { preflight::check_keys(settings, !preflight::has_data(settings)) };
        checks.run("keys", Later, keys).await;
        checks.run("configuration", Later, async { refuse(&settings.warnings) }).await;
    }
    let spelling = async { refuse(ignored(settings).await.iter().filter(|warning| warning.is_mistake)) };
    checks.run("spelling", Later, spelling).await;
    let mut has_programs = false;
    if !settings.witness {
        checks.run("program names", Logs, async { check_program_names(settings) }).await;
        has_programs = checks.run("programs", Stops, preflight::check_version(settings)).await;
        if has_programs {
            checks.run("data version", Later, preflight::check_data_version(settings)).await;
        }
        let dirs =
            async { directories::check(&postgres.data_dir, postgres.run_dir.as_deref(), postgres.port) };
        if checks.run("directories", Stops, dirs).await {
            checks.run("state files", Stops, check_state_files(postgres)).await;
        }
    }
    let client = async {
        StoreClient::for_command(settings).map_err(|why| anyhow!("{}: {why}", settings.store.section()))
    };
    checks.run(settings.store.name(), Stops, client).await;
    checks.run("managed etcd", Later, async { managed_etcd::check_host(settings) }).await;
    if !ignore_ports {
        checks.run("etcd ports", Later, async { managed_etcd::check_ports(settings) }).await;
        checks.run("REST port", Stops, async { ports::check_rest(settings) }).await;
    }
    if checks.run("REST TLS", Stops, async { settings.rest.server() }).await {
        checks.run("certificates", Logs, async { settings.rest.check_dates() }).await;
    }
    checks.run("log directory", Logs, check_log_dir(settings)).await;
    if !settings.witness {
        if !ignore_ports {
            checks.run("PostgreSQL port", Logs, async { ports::check_postgres(settings) }).await;
        }
        if has_programs {
            checks.run("parameters", Later, preflight::check_options(settings)).await;
        }
        checks.run("pg_hba", Logs, hba::check(settings)).await;
        checks.run("data_directory", Stops, async { postgres_files::check_data_directory(postgres) }).await;
        checks.run("PostgreSQL files", Logs, async { postgres_files::check_access(settings) }).await;
    }
    checks.found
}

/// The failures among the wanted checks.
struct Checks {
    is_wanted: fn(AtStart) -> bool,
    found: Vec<Finding>,
}

impl Checks {
    /// Runs a check if it is wanted, and reports a failure under `name`. Returns false if it has failed.
    async fn run<T>(
        &mut self,
        name: &'static str,
        at_start: AtStart,
        check: impl Future<Output = anyhow::Result<T>>,
    ) -> bool {
        if (self.is_wanted)(at_start)
            && let Err(error) = check.await
        {
            let stops_agent = at_start == AtStart::Stops;
            self.found.push(Finding { name, stops_agent, message: format!("{error:#}") });
            return false;
        }
        true
    }
}

async fn check_state_files(postgres: &Postgres) -> anyhow::Result<()> {
    let data_dir = directories::resolve(&postgres.data_dir)?;
    let run_dir = postgres.run_dir();
    formats::check_files(&data_dir, &run_dir)?;
    Ok(state_file::load(&data_dir, &run_dir).map(drop)?)
}

async fn check_log_dir(settings: &Settings) -> anyhow::Result<()> {
    let Some(files) = &settings.log.files else { return Ok(()) };
    directories::check_writable("log.dir", &files.dir)?;
    directories::check_files_writable("log.dir", [files.dir.join("primacy.log")])
}
