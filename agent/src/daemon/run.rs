//! Starts the agent's components in order, runs the event loop until the node stops, and shuts down within a
//! time limit.

use super::io::{AgentIo, Channels};
use super::live_upgrade::{Held, Member, Upgrader};
use super::member_key;
use super::node_site::NodeSite;
use super::reload::{AgentReloader, Loaded, PostgresReloader, ReloadTargets};
use super::signals::{Signals, shut_down_on};
use super::startup::{self, HostResources, Initial};
use super::suspension::limit_suspension;
use anyhow::Context;
use primacy_api::Api;
use primacy_core::{Incarnation, Node};
use primacy_features::backup::Backups;
use primacy_features::credentials::pki;
use primacy_features::credentials::rotation::Rotator;
use primacy_features::handles::Handles;
use primacy_features::managed_etcd::Supervision;
use primacy_features::pooler::drain::Poolers;
use primacy_features::procedure::{self, rolling};
use primacy_features::restart::RestartScheduler;
use primacy_features::routing::proxies::Proxies;
use primacy_features::switchover::execution::SwitchoverScheduler;
use primacy_features::warming::state::Warming;
use primacy_features::{pause, stopped_demotion};
use primacy_instance::{InstanceManager, adoption, preflight, previous_cluster};
use primacy_member::host::clock::{BootClock, now};
use primacy_member::host::tasks::{self, spawn_permanent};
use primacy_member::host::{machine, priority};
use primacy_member::journal::Journal;
use primacy_member::log;
use primacy_member::settings::live::LiveSettings;
use primacy_member::settings::{Section, Settings, Source, StoreKind};
use primacy_member::status::StatusHandle;
use primacy_os::{random, systemd};
use primacy_store::peer::client::{Credentials, PeerClient};
use primacy_store::records::directory::Directory;
use primacy_store::records::hosts;
use primacy_store::{Membership, StoreClient};
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;
use tokio::signal::unix::Signal;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

/// The time limit at exit for flushing the log, and for the last update of the member key.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);

/// The same on Kubernetes, where the Service would otherwise keep the address of a deleted pod.
const ROUTING_FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs one member's agent until it has shut down.
pub(crate) async fn main(config: Option<&Path>) -> ExitCode {
    // Lets `pgrep primacy` find the agent even if it was started through a link with another name.
    let _ = std::fs::write("/proc/self/comm", "primacy");
    priority::leave_shared_autogroup();
    priority::favour_thread();
    let signals = Signals::install();
    let source = Source::of(config);
    let file = match Loaded::read(&source, None) {
        Ok(file) => file,
        Err(error) => {
            eprintln!("primacy: {error}");
            return ExitCode::FAILURE;
        }
    };
    if let Err(error) = log::init(&file.settings.log, &file.settings.name) {
        eprintln!("primacy: could not start logging: {error}");
        return ExitCode::FAILURE;
    }
    let result = tokio::select! {
        result = async { run(file, source, signals?).await } => result,
        error = tasks::failure() => Err(error),
    };
    if let Err(error) = &result {
        tracing::error!("{error:#}");
    }
    log::flush(FLUSH_TIMEOUT);
    if result.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

async fn run(mut file: Loaded, source: Source, signals: Signals) -> anyhow::Result<()> {
    pki::renew_at_start(&file.settings).await;
    if file.settings.witness {
        spawn_permanent(pki::keep_renewed(LiveSettings::new(file.settings.clone()), None));
        return super::witness::run(file.settings, source, signals).await;
    }
    let mut node_site = NodeSite::wanted_by(&file, &source);
    if let Some(wanted) = &node_site
        && wanted.read().await
    {
        node_site = None;
        file = Loaded::read(&source, None).map_err(anyhow::Error::msg)?;
    }
    run_member(file, source, signals, node_site).await
}

/// Runs the agent of a member that has a database.
async fn run_member(
    file: Loaded,
    source: Source,
    signals: Signals,
    node_site: Option<NodeSite>,
) -> anyhow::Result<()> {
    let HostResources { held, listener, tls } = HostResources::acquire(&file.settings).await?;
    let run_dir = held.run_dir.clone();
    let watchdog = startup::probe_watchdog(&file.settings, &held.data_dir, &run_dir);
    let etcd = Supervision::start(&file.settings).await?;
    let client = StoreClient::for_agent(&file.settings, &run_dir)?;
    let Initial { config, dynamic } = initial_config(&client, &source, file, &held).await?;

    let (status, commands) = StatusHandle::new();
    let directory = Directory::default();
    let before = held.predecessor.clone();
    let mut settings = on_this_host(&config.settings, dynamic.is_some(), &held)?;
    if let Err(why) = watchdog {
        startup::disable_watchdog(&mut settings, &status, &why);
    }
    limit_suspension(&mut settings);
    let live = LiveSettings::new(settings);
    let (core, config_changes) = mpsc::unbounded_channel();
    let absence = before.as_ref().and_then(|it| it.lease_needed);
    status.tell(primacy_core::Input::Absence(absence));
    let settings = live.get();
    let local_etcd = etcd.connect(&client, &status);
    if let Some(node_site) = node_site {
        node_site.keep_trying(&status);
    }
    let handles = Handles::new(&client, &live, &status, &directory);
    let poolers = Poolers::default();
    let warming = Warming::default();
    spawn_schedulers(&handles, &poolers, &run_dir, dynamic.as_ref())?;
    let backups = Backups::configure(handles.clone(), source.clone()).await;
    let resumed = before.as_ref().map(|before| before.role());
    let member = before.map_or_else(|| member_key(&status.overview(), &settings, now()), |before| before.key);
    let Membership { store, published, publisher } = client.join(&live, &directory, member);
    primacy_instance::credential_files::start(live.clone(), directory.clone(), run_dir.clone()).await;
    let instance =
        InstanceManager::start(live.clone(), run_dir.clone(), status.clone(), directory.clone(), absence)
            .await?;
    let (node, journal) = create_node(&settings, &instance, &run_dir)?;
    let restarts = RestartScheduler::load(status.clone(), &run_dir);
    let backup_report = backups.report();
    spawn_upkeep(&handles, &instance, restarts.clone(), backups, &poolers, &warming);

    let credentials = watch::Sender::new(Credentials::load(&settings.rest));
    let peers = PeerClient::new(&settings.scope, credentials.subscribe());
    let targets =
        ReloadTargets { settings: live.clone(), core, server_tls: watch::Sender::new(tls), credentials };
    let api = Api {
        status: status.clone(),
        directory: directory.clone(),
        restarts,
        settings: live.clone(),
        source: source.clone(),
        store: client.clone(),
        postgres: Some(instance.postgres()),
        runtime: tokio::runtime::Handle::current(),
        rotator: Rotator::new(live.clone(), source.clone(), Some((instance.postgres(), status.clone()))),
        poolers: poolers.clone(),
        proxies: Proxies::default(),
        warming,
        backup: backup_report,
        etcd: local_etcd,
    };
    let gate = primacy_api::start(listener, api, targets.server_tls.subscribe())
        .context("could not start the REST API")?;
    let postgres =
        PostgresReloader::new(instance.postgres(), live.clone(), status.clone(), run_dir, dynamic.clone());
    let agent = AgentReloader::new(source, config, dynamic, targets, status.clone());
    spawn_reloaders(agent, postgres, signals.hangup, &directory);
    spawn_permanent(shut_down_on(signals.shutdown, handles.clone()));

    announce_start(&settings);
    let channels =
        Channels { commands, config_changes, clone_request: instance.clone_request(), poolers, published };
    let io = AgentIo::new(status.clone(), directory, live.clone(), peers, channels, journal, resumed);
    let member = Member { status, settings: live, store: client, io: &io, guard: instance.guard_client() };
    let exit = tokio::select! {
        exit = primacy_driver::run(node, &BootClock, &store, &instance, &io) => exit,
        never = io.publish_between_inputs() => match never {},
        never = Upgrader::new(held, &settings, gate.clone(), Some(member)).run() => match never {},
    };
    // In maintenance mode the agent exits and leaves PostgreSQL running.
    instance.close(FLUSH_TIMEOUT).await;
    io.close(!exit.node.may_detach()).await;
    // If etcd does not take the last update in time, the member key expires instead.
    let _ = tokio::join!(timeout(flush_timeout(&settings), publisher), gate.close());
    etcd.finish().await
}

fn flush_timeout(settings: &Settings) -> Duration {
    if matches!(settings.store.kind, StoreKind::Kubernetes(_)) {
        ROUTING_FLUSH_TIMEOUT
    } else {
        FLUSH_TIMEOUT
    }
}

/// Chooses and checks the settings that the agent will run with, and prepares a data directory that starts a
/// standby cluster.
async fn initial_config(
    client: &StoreClient,
    source: &Source,
    file: Loaded,
    held: &Held,
) -> anyhow::Result<Initial> {
    let Held { data_dir, run_dir, .. } = held;
    adoption::check_start(client, &file.settings, run_dir).await?;
    let candidates = startup::consult_store(client, &file.settings, held).await?;
    let chosen = startup::choose_dynamic_config(source, candidates, data_dir, run_dir).await;
    let initial = chosen.unwrap_or(Initial { config: file, dynamic: None });
    let settings = &initial.config.settings;
    preflight::check_start(settings, initial.dynamic.is_some()).await?;
    if settings.standby_cluster.is_some() {
        previous_cluster::forget_epochs(&settings.prefix, data_dir, run_dir).await?;
    }
    startup::log_config_warnings(settings);
    primacy_store::records::bootstrap_edits::record(settings).await;
    Ok(initial)
}

fn announce_start(settings: &Settings) {
    let version = env!("CARGO_PKG_VERSION");
    tracing::info!(name = %settings.name, scope = settings.scope, version, "agent started");
    systemd::notify_ready();
}

/// Starts the tasks that apply configuration changes to the agent and then to PostgreSQL.
fn spawn_reloaders(agent: AgentReloader, postgres: PostgresReloader, hangup: Signal, directory: &Directory) {
    let (jobs, queue) = mpsc::unbounded_channel();
    spawn_permanent(postgres.run(queue, directory.clone()));
    spawn_permanent(agent.run(hangup, directory.clone(), jobs));
}

/// Completes the configured settings with the facts of this host.
fn on_this_host(as_read: &Settings, has_dynamic: bool, held: &Held) -> anyhow::Result<Settings> {
    let mut settings = as_read.clone();
    // Only the dynamic configuration can start maintenance mode, because `primacy resume` cannot change a
    // file.
    settings.core.paused &= has_dynamic;
    settings.core.machine = machine::id(&held.run_dir)?;
    settings.postgres.data_dir.clone_from(&held.data_dir);
    Ok(settings)
}

/// Starts the tasks that run scheduled switchovers and automatic restarts, follow maintenance mode, run the
/// proxy, control PgBouncer, and finish the demotion of a stopped cluster.
fn spawn_schedulers(
    agent: &Handles,
    poolers: &Poolers,
    run_dir: &Path,
    dynamic: Option<&Section>,
) -> anyhow::Result<()> {
    let Handles { client, settings: live, status, directory } = agent;
    let settings = live.get();
    spawn_permanent(rolling::automatic::run(agent.clone()));
    spawn_permanent(super::checks::repeat_failed(live.clone()));
    primacy_features::proxy::embed(live);
    spawn_permanent(primacy_features::pooler::control::run(live.clone(), status.clone(), poolers.clone()));
    spawn_permanent(primacy_features::restart::for_slots::run(
        settings.name.clone(),
        status.clone(),
        directory.clone(),
    ));
    spawn_permanent(pki::revocation::keep_saved(live.clone(), client.clone(), directory.clone()));
    spawn_permanent(clear_removal(client.clone(), settings.name.to_string()));
    spawn_permanent(pause::run(agent.clone(), settings.core.paused));
    spawn_permanent(
        SwitchoverScheduler { agent: agent.clone(), me: settings.name.clone(), poolers: poolers.clone() }
            .run(),
    );
    stopped_demotion::start(agent, run_dir, dynamic)
}

/// Starts the tasks that run scheduled restarts and procedures, renew the certificates, warm the cache, take
/// backups, and read the roles for the poolers.
fn spawn_upkeep(
    agent: &Handles,
    instance: &InstanceManager,
    restarts: RestartScheduler,
    backups: Backups,
    poolers: &Poolers,
    warming: &Warming,
) {
    spawn_permanent(restarts.run());
    spawn_permanent(report_older_agents(agent.clone()));
    let features = procedure::Features { poolers: poolers.clone(), backup: backups.report() };
    spawn_permanent(procedure::run(agent.clone(), instance.postgres(), features));
    spawn_permanent(backups.run(instance.postgres()));
    let Handles { settings: live, status, directory, .. } = agent.clone();
    spawn_permanent(pki::keep_renewed(live.clone(), Some(instance.postgres())));
    spawn_permanent(primacy_features::pooler::publish_roles(
        status.clone(),
        poolers.clone(),
        instance.postgres(),
    ));
    spawn_permanent(primacy_features::warming::start(
        live,
        status,
        directory,
        instance.postgres(),
        warming.clone(),
    ));
}

/// Undoes an earlier `primacy forget` of this member, as soon as etcd answers.
async fn clear_removal(client: StoreClient, name: String) {
    while hosts::clear_removal(&client, &name).await.is_err() {
        tokio::time::sleep(Duration::from_secs(30)).await;
    }
}

/// Repeats the error for as long as it holds, so that `primacy doctor` shows it.
async fn report_older_agents(agent: Handles) {
    loop {
        tokio::time::sleep(Duration::from_secs(20)).await;
        if let Some(node) = agent.status.node()
            && let Err(error) =
                primacy_store::records::releases::require_supported(&agent.directory.get(), node.view())
        {
            tracing::error!("{error}");
        }
    }
}

/// Creates the node from its persistent state, and opens the journal.
fn create_node(
    settings: &Settings,
    instance: &InstanceManager,
    run_dir: &Path,
) -> anyhow::Result<(Node, Option<Journal>)> {
    let incarnation = Incarnation(random::nonzero_u64()?);
    let state = instance.persistent_state()?;
    let config = Arc::new(settings.core.clone());
    let node = Node::new(config, incarnation, state, instance.last_seen())
        .with_cluster(super::cluster_mode::initial_facts(settings));
    let path = run_dir.join("journal.jsonl");
    let journal = Journal::open(&path, &node, incarnation);
    if let Err(error) = &journal {
        let path = path.display();
        tracing::warn!(%path, %error, "could not open the journal; primacy explain will not cover this run");
    }
    Ok((node, journal.ok()))
}
