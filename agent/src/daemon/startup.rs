//! Checks and decisions that precede the event loop: host resources, the watchdog and the initial
//! configuration.

use super::live_upgrade::Held;
use super::reload::Loaded;
use super::{checks, rename, unique_name};
use anyhow::Context as _;
use primacy_guard::kernel;
use primacy_guard::server::Options;
use primacy_instance::preflight;
use primacy_member::host::directories;
use primacy_member::settings::{Section, Settings, Source};
use primacy_member::status::StatusHandle;
use primacy_store::StoreClient;
use primacy_store::records::dynamic_config;
use primacy_tls::Server;
use std::net::TcpListener;
use std::os::unix::fs::FileTypeExt as _;
use std::path::Path;

/// The resources that the agent holds exclusively on its host.
pub(super) struct HostResources {
    pub(super) held: Held,
    pub(super) listener: TcpListener,
    pub(super) tls: Option<Server>,
}

impl HostResources {
    /// Acquires the resources, or takes them over in a live upgrade, without touching the data directory or
    /// etcd.
    pub(super) async fn acquire(settings: &Settings) -> anyhow::Result<HostResources> {
        let held = match Held::inherited()? {
            Some(held) => held,
            None => HostResources::check_and_claim(settings).await?,
        };
        let listener = held.rest.try_clone()?;
        Ok(HostResources { held, listener, tls: settings.rest.server()? })
    }

    async fn check_and_claim(settings: &Settings) -> anyhow::Result<Held> {
        checks::before_start(settings).await?;
        if !kernel::is_at_least(5, 8) {
            tracing::warn!(
                "Linux before 5.8 limits fencing and the detection of mount points; see \
                 /usr/share/primacy/docs/concepts/fencing.md"
            );
        }
        let directories::Claim { data_dir, run_dir, lock } =
            directories::claim(&settings.postgres.data_dir, settings.postgres.run_dir.as_deref())?;
        Held::new(data_dir, run_dir, lock, listen(settings).await?)
    }
}

/// Opens the REST API's socket.
pub(super) async fn listen(settings: &Settings) -> anyhow::Result<TcpListener> {
    let listen = settings.rest.listen.to_string();
    let listener = tokio::net::TcpListener::bind(&listen).await.and_then(tokio::net::TcpListener::into_std);
    listener.with_context(|| format!("could not listen on {listen} (restapi.listen)"))
}

/// Tests the configured watchdog device. Call this before any slow step: a device that a killed guard left
/// running would otherwise reset the host.
pub(super) fn probe_watchdog(settings: &Settings, data_dir: &Path, run_dir: &Path) -> Result<(), String> {
    let Some(watchdog) = &settings.watchdog else { return Ok(()) };
    let is_pipe = || watchdog.device.metadata().is_ok_and(|metadata| metadata.file_type().is_fifo());
    if settings.watchdog_policy.testing && !is_pipe() {
        let device = watchdog.device.display();
        return Err(format!(
            "watchdog.driver is testing, but {device} is not a named pipe; create one with mkfifo"
        ));
    }
    let run_dir = run_dir.to_owned();
    let data_dir = data_dir.to_owned();
    Options { run_dir, data_dir, watchdog: Some(watchdog.clone()) }.try_watchdog()?;
    tracing::info!(device = %watchdog.device.display(), "using a watchdog as a backup for fencing");
    Ok(())
}

/// Continues without the watchdog. If it is required, this member cannot be elected until the agent is
/// restarted.
pub(super) fn disable_watchdog(settings: &mut Settings, status: &StatusHandle, why: &str) {
    if settings.watchdog.take().is_some_and(|watchdog| watchdog.required) {
        tracing::error!(
            %why,
            "watchdog.mode is required but the device is unusable, so this member cannot be promoted; fix \
             the device and restart the agent"
        );
        settings.core.priority = 0;
        status.watchdog_failed.writer().set(true);
    } else {
        tracing::warn!(%why, "the watchdog device is unusable; continuing without it");
    }
}

pub(super) fn log_config_warnings(settings: &Settings) {
    for warning in &settings.warnings {
        tracing::warn!("{warning}");
    }
    for key in &settings.unknown {
        tracing::warn!("ignoring {key}");
    }
    if settings.rest.is_open() {
        tracing::warn!(
            listen = %settings.rest.listen,
            "restapi.allowlist admits every address: any client can switch over, restart or \
             re-clone; set restapi.authentication (/usr/share/primacy/docs/operations/tls.md)"
        );
    }
    if !settings.ignored.is_empty() {
        tracing::warn!(
            keys = settings.ignored.join(", "),
            "ignoring configuration keys that have no effect in Primacy"
        );
    }
}

/// Returns the candidates for the dynamic configuration, unless another agent runs under this member's name.
/// Both requests run at once, so that an unreachable store delays the start by only one timeout. A renamed
/// member is renamed in the store.
pub(super) async fn consult_store(
    client: &StoreClient,
    settings: &Settings,
    held: &Held,
) -> anyhow::Result<Vec<Section>> {
    let (candidates, unique) = tokio::join!(
        dynamic_config::at_start(client, &held.run_dir, preflight::has_data(settings)),
        unique_name::check(client, settings, held, &settings.name)
    );
    unique?;
    rename::apply(client, settings, held).await?;
    Ok(candidates)
}

/// The configuration with which the agent starts.
pub(super) struct Initial {
    pub config: Loaded,
    /// The dynamic configuration that it includes, if any.
    pub dynamic: Option<Section>,
}

/// Combines the file with the first of `candidates` that is valid and with which PostgreSQL would start. If
/// PostgreSQL would start with none of them, the first valid one is used.
pub(super) async fn choose_dynamic_config(
    source: &Source,
    candidates: Vec<Section>,
    data_dir: &Path,
    run_dir: &Path,
) -> Option<Initial> {
    let mut fallback = None;
    for section in candidates {
        let error = match Loaded::read(source, Some(&section)) {
            Ok(config) => {
                let mut resolved = config.settings.clone();
                resolved.postgres.data_dir = data_dir.to_owned();
                let initial = Initial { config, dynamic: Some(section) };
                let Err(error) = primacy_instance::check_config(&resolved, run_dir).await else {
                    return Some(initial);
                };
                fallback = fallback.or(Some(initial));
                format!("{error:#}")
            }
            Err(error) => error,
        };
        tracing::error!(
            "the dynamic configuration is not usable on this member; using an earlier one if available. \
             Correct it with primacy edit-config: {error}"
        );
    }
    fallback
}
