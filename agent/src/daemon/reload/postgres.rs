//! The second stage of a reload: applies parameters, `pg_hba` and `pg_ident` to PostgreSQL and reports the
//! result.
//!
//! Between reloads, this task retries undelivered changes and tracks the parameters that need a restart, and
//! follows a `pg_hba.conf` that another program maintains.

use super::job::{Changes, Job, Loaded, Trigger, read};
use primacy_instance::{desired_config, reload_postgres, skipped_by};
use primacy_member::host::clock::{now, tick};
use primacy_member::settings::live::LiveSettings;
use primacy_member::settings::{KeyWarning, STORE, Section, Settings, Source, pause};
use primacy_member::status::StatusHandle;
use primacy_member::status::restart::PendingRestart;
use primacy_postgres::{CommitLibrary, DesiredConfig, Error, Instant, Postgres};
use primacy_store::records::directory::Directory;
use primacy_store::records::dynamic_config::{save_copy, save_patroni_copy};
use serde_json::{Value, json};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::UnboundedReceiver;

/// How often to query the parameters that need a restart. `ALTER SYSTEM` can add some without a reload.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);

/// Replaces [`IDLE_INTERVAL`] while a change is undelivered or those parameters are unknown.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The timeout for each request to PostgreSQL.
const POSTGRES_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout for restoring the rewind role's grants. It is short because the next round tries again.
const GRANT_TIMEOUT: Duration = Duration::from_secs(1);

/// `Ok(true)` if PostgreSQL has the settings, `Ok(false)` if it could not be reached, and an error if they
/// were rejected.
type Delivery = Result<bool, String>;

/// Runs the second stage of each reload.
pub(crate) struct PostgresReloader {
    postgres: Postgres,
    settings: LiveSettings,
    status: StatusHandle,
    run_dir: PathBuf,
    /// The last dynamic configuration that was not rejected. A rejected one must not block later reloads of
    /// the file.
    dynamic: Option<Section>,
    /// The dynamic configuration in the store was rejected, and may be applied in part.
    dynamic_rejected: bool,
    /// A dynamic configuration from the store has been accepted since the agent started.
    confirmed_by_store: bool,
    /// Settings that no running PostgreSQL has accepted or rejected yet.
    undelivered: Option<DesiredConfig>,
    /// The last version of the configuration file that PostgreSQL has not rejected.
    last_valid_file: Option<Source>,
    /// The warnings of the previous round, which are not logged again.
    warnings: Vec<String>,
    /// The configured parameters that PostgreSQL does not have.
    skipped: Vec<KeyWarning>,
    /// The last problem with a `pg_hba.conf` that another program maintains.
    hba_problem: Option<String>,
    /// The `*_standby_leader` settings apply in place of those of a replica.
    is_standby_leader: bool,
}

impl PostgresReloader {
    /// `dynamic` is the dynamic configuration with which the agent started.
    pub(crate) fn new(
        postgres: Postgres,
        settings: LiveSettings,
        status: StatusHandle,
        run_dir: PathBuf,
        dynamic: Option<Section>,
    ) -> PostgresReloader {
        PostgresReloader {
            postgres,
            settings,
            status,
            run_dir,
            dynamic,
            dynamic_rejected: false,
            confirmed_by_store: false,
            undelivered: None,
            last_valid_file: None,
            warnings: Vec::new(),
            skipped: Vec::new(),
            hba_problem: None,
            is_standby_leader: false,
        }
    }

    /// Runs until the agent exits.
    pub(crate) async fn run(mut self, mut jobs: UnboundedReceiver<Job>, directory: Directory) {
        let pending = self.status.pending.writer();
        let commit_library = self.status.commit_library.writer();
        let mut request = 0;
        let mut revision = 0;
        let mut last_round = Instant::now();
        loop {
            self.follow_role().await;
            let job = tokio::select! {
                biased;
                job = jobs.recv() => match job {
                    Some(job) => Some(job),
                    None => return,
                },
                () = tick(RETRY_INTERVAL) => None,
            };
            let mut changes = Changes::default();
            let delivery = match job {
                Some(job) => {
                    request = job.request;
                    revision = job.revision;
                    changes = job.result.clone().unwrap_or_default();
                    self.process(job, &directory).await
                }
                None if self.is_idle() && last_round.elapsed() < IDLE_INTERVAL => {
                    self.follow_hba().await;
                    continue;
                }
                None => self.retry().await,
            };
            last_round = Instant::now();
            self.follow_hba().await;
            let server = self.status.details.get().postmaster_start_time.clone();
            // An error means that PostgreSQL is down or busy. The last known value then stays.
            let pending_restart = match self.postgres.commit_library(deadline()).await {
                Ok(library) => {
                    let state = library.state;
                    commit_library.set(Some(library));
                    self.postgres.pending_restart(state, deadline()).await
                }
                Err(error) => Err(error),
            };
            if let Ok(parameters) = &pending_restart {
                pending.set(Some(PendingRestart { parameters: parameters.clone(), revision, server }));
            }
            // While the server is down, a clone or a rewind may be working on the data directory.
            if pending_restart.is_ok() {
                self.update_patroni_copy().await;
            }
            self.check_effective_settings().await;
            if let Some(delivery) = delivery {
                self.report(request, &changes, &delivery, &pending_restart.unwrap_or_default());
            }
        }
    }

    /// Switches between the settings of a replica and those of a standby leader.
    async fn follow_role(&mut self) {
        let leads = self.status.node_is(|node| node.is_standby_leader(now()));
        if let Some(file) = self.last_valid_file.clone()
            && std::mem::replace(&mut self.is_standby_leader, leads) != leads
            && let Err(error) = self.apply(&file, false).await
        {
            tracing::error!(
                standing = "configuration",
                "could not apply the settings for this member's new role: {error}"
            );
        }
    }

    /// The PostgreSQL configuration that `settings` give this member.
    fn desired(&self, settings: &Settings) -> DesiredConfig {
        let mut postgres = settings.postgres.clone();
        if self.is_standby_leader {
            postgres.replica = postgres.standby_leader.clone();
        }
        desired_config(&postgres)
    }

    /// Applies external changes to `pg_hba.conf`, and logs each problem once.
    async fn follow_hba(&mut self) {
        let result = self.postgres.follow_hba(deadline()).await;
        let problem =
            result.unwrap_or_else(|error| Some(format!("keeping the previous pg_hba lines: {error}")));
        if let Some(problem) = problem.as_ref().filter(|_| problem != self.hba_problem) {
            tracing::warn!("{problem}");
        }
        self.hba_problem = problem;
    }

    /// Saves the accepted dynamic configuration with the current maintenance mode, which may be newer than
    /// the last job.
    async fn update_copy(&self, directory: &Directory) {
        let Some(mut dynamic) = self.dynamic.clone() else { return };
        if let Some(latest) = &directory.get().last_dynamic {
            dynamic = pause::with_keys_of(dynamic, latest);
        }
        if let Err(error) = save_copy(&dynamic, &self.settings.get().prefix, &self.run_dir).await {
            tracing::warn!(
                %error,
                "could not save the dynamic configuration; a start without {STORE} would use an older one"
            );
        }
    }

    async fn update_patroni_copy(&self) {
        let Some(dynamic) = &self.dynamic else { return };
        if let Err(error) = save_patroni_copy(dynamic, &self.settings.get().postgres.data_dir).await {
            tracing::debug!(%error, "could not update patroni.dynamic.json");
        }
    }

    fn is_idle(&self) -> bool {
        self.undelivered.is_none()
            && !self.postgres.is_deferred()
            && self.status.overview().pending_restart().is_some()
    }

    /// Returns `None` if there is nothing to report.
    async fn process(&mut self, job: Job, directory: &Directory) -> Option<Delivery> {
        let accepted = self.last_valid_file.get_or_insert_with(|| job.last_valid_file.clone()).clone();
        let Trigger::Dynamic(section) = job.trigger else {
            let delivery = match job.result {
                // The operator may have changed a file that the configuration includes, so PostgreSQL always
                // reloads.
                Ok(_) => self.apply(&job.file, true).await,
                Err(error) => Err(error),
            };
            self.last_valid_file = Some(if delivery.is_ok() { job.last_valid_file } else { accepted });
            return Some(delivery);
        };
        let previous = self.dynamic.replace(section);
        let delivery = match job.result {
            Ok(changes) if !changes.any && !self.dynamic_rejected => None,
            Ok(_) => Some(self.apply(&job.file, false).await),
            Err(error) => Some(Err(error)),
        };
        self.dynamic_rejected = matches!(delivery, Some(Err(_)));
        if self.dynamic_rejected {
            // The first stage does not check PostgreSQL's parameters.
            if !self.apply_in_part(&job.last_valid_file).await {
                self.apply_in_part(&accepted).await;
            }
            self.dynamic = previous;
            return delivery;
        }
        if delivery.is_some() {
            self.last_valid_file = Some(job.last_valid_file);
        }
        self.update_copy(directory).await;
        if !std::mem::replace(&mut self.confirmed_by_store, true) {
            self.catch_up().await;
        }
        delivery
    }

    async fn apply(&mut self, file: &Source, force: bool) -> Delivery {
        let settings = read(file, self.dynamic.as_ref()).await?.settings;
        let desired = self.desired(&settings);
        let is_current = !force && self.undelivered.is_none() && self.postgres.is_applied(&desired);
        let delivered = is_current || self.deliver(&desired).await?;
        self.undelivered = (!delivered).then_some(desired);
        Ok(delivered)
    }

    /// Passes the current passwords and `desired` to PostgreSQL. A timeout or a full disk is not a rejection.
    async fn deliver(&self, desired: &DesiredConfig) -> Delivery {
        let result = match reload_postgres(&self.postgres, &self.settings.get()).await {
            Ok(()) => self.postgres.reconfigure(desired.clone(), deadline()).await,
            Err(error) => Err(error),
        };
        match result {
            Err(Error::TimedOut(_)) => Ok(false),
            Err(Error::Io { why, .. }) if why.kind() == std::io::ErrorKind::StorageFull => Ok(false),
            result => result.map_err(|error| error.to_string()),
        }
    }

    /// Applies the cluster's parameters despite a mistake in this member's file or in `pg_hba`, because this
    /// member can still be promoted. Returns whether PostgreSQL accepts them with `file`.
    async fn apply_in_part(&mut self, file: &Source) -> bool {
        let Ok(Loaded { settings, .. }) = read(file, self.dynamic.as_ref()).await else { return false };
        let desired = self.desired(&settings);
        let parameters_only = with_access_of(&desired, &self.postgres.desired_config());
        for config in [desired, parameters_only] {
            if self.postgres.is_applied(&config) {
                return true;
            }
            if let Ok(delivered) = self.postgres.reconfigure(config, deadline()).await {
                self.undelivered = None;
                if delivered {
                    tracing::warn!(
                        "applied the parameters of the dynamic configuration, although the rest is refused"
                    );
                }
                return true;
            }
        }
        false
    }

    /// Schedules a reload of a server that was already running, because the settings may have changed while
    /// the agent was down. It also validates role-specific settings before a failover needs them.
    ///
    /// This waits for the store, because the running server may have newer settings than the file or the
    /// saved copy.
    async fn catch_up(&mut self) {
        let desired = self.postgres.desired_config();
        if desired.primary.is_some() || self.postgres.has_stale_config().await {
            self.undelivered = Some(desired);
        }
    }

    /// Delivers settings that changed while PostgreSQL was down or starting. Returns `None` if there is
    /// nothing to report.
    async fn retry(&mut self) -> Option<Delivery> {
        let deferred = self.postgres.is_deferred().then(|| self.postgres.desired_config());
        let desired = self.undelivered.take().or(deferred)?;
        let delivery = self.deliver(&desired).await;
        match delivery {
            Ok(true) => {}
            Ok(false) => {
                self.undelivered = Some(desired);
                return None;
            }
            Err(_) => {
                if let Some(file) = self.last_valid_file.clone() {
                    self.apply_in_part(&file).await;
                }
            }
        }
        Some(delivery)
    }

    /// Warns once of each configured parameter that is not in effect, and restores the grants for
    /// `pg_rewind`.
    async fn check_effective_settings(&mut self) {
        let mut warnings = Vec::new();
        for name in self.postgres.overridden_parameters() {
            warnings.push(format!(
                "ALTER SYSTEM overrides the configured {name} on this member; run ALTER SYSTEM RESET {name}"
            ));
        }
        self.skipped = skipped_by(&self.postgres).await;
        warnings.extend(self.skipped.iter().map(|parameter| format!("ignoring {parameter}")));
        if let Some(CommitLibrary { error: Some(error), .. }) = &*self.status.commit_library.get() {
            warnings.push(format!("PostgreSQL runs without the commit library: {error}"));
        }
        let is_leader = self.status.node_is(|node| node.lease().is_some());
        if is_leader {
            let pending = self.status.overview().waits_for_restart().and_then(Value::as_object).cloned();
            for name in pending.unwrap_or_default().keys() {
                warnings.push(format!(
                    "the configured {name} is not in force on the leader; run primacy restart --pending"
                ));
            }
            if !self.is_standby_leader
                && let Err(error) = self.postgres.grant_rewind(Instant::now() + GRANT_TIMEOUT).await
            {
                tracing::debug!(%error, "could not check the grants of the rewind role");
            }
        }
        for warning in warnings.iter().filter(|warning| !self.warnings.contains(warning)) {
            tracing::warn!("{warning}");
        }
        self.warnings = warnings;
    }

    /// Logs the result of a reload, emits it as a `reload` event, and triggers the `on_reload` callback on
    /// success.
    fn report(&self, request: u64, changes: &Changes, delivery: &Delivery, pending_restart: &Value) {
        let mut message = match delivery {
            Ok(delivered) => changes.describe_success(*delivered, pending_restart),
            Err(error) => changes.describe_failure(error),
        };
        for warning in self.settings.get().unknown.iter().chain(&self.skipped).filter(|it| it.is_mistake) {
            message += &format!("; ignoring {warning}");
        }
        message.extend(self.hba_problem.iter().map(|problem| format!("; {problem}")));
        if delivery.is_ok() {
            self.status.reloads_completed.send_modify(|count| *count += 1);
            primacy_member::log::standing::resolve("configuration");
            tracing::info!("{message}");
        } else {
            tracing::error!(standing = "configuration", "{message}");
        }
        self.status.events.emit("reload", &message, &json!({"request": request, "done": delivery.is_ok()}));
    }
}

fn deadline() -> Instant {
    Instant::now() + POSTGRES_TIMEOUT
}

/// The parameters of `desired` with the `pg_hba` and `pg_ident` of `current`.
fn with_access_of(desired: &DesiredConfig, current: &DesiredConfig) -> DesiredConfig {
    let combine = |desired: &DesiredConfig, current: &DesiredConfig| DesiredConfig {
        parameters: desired.parameters.clone(),
        primary: None,
        ..current.clone()
    };
    let standby = combine(desired, current);
    let primary =
        combine(desired.primary.as_deref().unwrap_or(desired), current.primary.as_deref().unwrap_or(current));
    DesiredConfig { primary: (primary != standby).then(|| Arc::new(primary)), ..standby }
}
