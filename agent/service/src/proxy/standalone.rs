//! `primacy proxy`: a process that only routes clients.

use super::service::Service;
use crate::config::Settings;
use crate::config::live::LiveSettings;
use crate::host::systemd;
use crate::telemetry;
use anyhow::Context as _;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);

/// File descriptors that clients cannot use up: for the threads, etcd and the agents.
const RESERVED_FILES: usize = 128;

/// Serves until `SIGTERM` or `SIGINT`, and then drains. `SIGHUP` calls `reload`.
///
/// # Errors
/// If the proxy cannot start.
pub async fn run(
    settings: Settings,
    use_store: bool,
    reload: impl Fn() -> Result<Settings, String>,
) -> anyhow::Result<()> {
    let install = |kind| signal(kind).context("could not install a signal handler");
    let mut terminate = install(SignalKind::terminate())?;
    let mut interrupt = install(SignalKind::interrupt())?;
    let mut hangup = install(SignalKind::hangup())?;
    let mut stop = async || {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    };
    telemetry::init(&settings.log, &"proxy".into()).context("could not start logging")?;
    let settings = LiveSettings::new(settings);
    let service = Service::start(&settings, use_store, RESERVED_FILES).await?;
    tracing::info!(scope = settings.get().scope, version = env!("CARGO_PKG_VERSION"), "proxy started");
    systemd::notify_ready();
    loop {
        tokio::select! {
            () = stop() => break,
            _ = hangup.recv() => match reload() {
                Ok(new) => apply(new, &settings, &service),
                Err(error) => {
                    tracing::error!("could not reload the configuration; keeping the previous one: {error}");
                }
            },
        }
    }
    let timeout = settings.get().proxy.drain_timeout;
    tracing::info!("draining for up to {} s; a second signal stops at once", timeout.as_secs());
    systemd::notify_stopping();
    tokio::select! {
        () = service.drain(timeout) => {}
        () = stop() => {}
    }
    tracing::info!("proxy stopped");
    telemetry::flush(FLUSH_TIMEOUT);
    Ok(())
}

fn apply(new: Settings, settings: &LiveSettings, service: &Service) {
    let running = settings.get();
    if (&new.prefix, &new.store) != (&running.prefix, &running.store) {
        tracing::warn!("changes of scope, namespace and {} need a restart", running.store.section());
    }
    service.reload(&new.proxy.ports);
    telemetry::reconfigure(&new.log);
    settings.replace(Settings { proxy: new.proxy, rest: new.rest, ..Settings::clone(&running) });
    tracing::info!("reloaded the configuration");
}
