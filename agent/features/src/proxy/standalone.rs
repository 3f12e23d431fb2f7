//! `primacy proxy`: a process that only routes clients.

use super::service::Service;
use crate::pooler::managed::Pooler;
use anyhow::Context as _;
use futures_util::future::OptionFuture;
use primacy_member::log;
use primacy_member::settings::live::LiveSettings;
use primacy_member::settings::{PoolerSettings, Settings};
use primacy_os::systemd;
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
    let without_pooler = |settings| Configuration::new(settings, None);
    run_configured(without_pooler(settings), use_store, || reload().map(without_pooler)).await
}

/// The settings of `primacy proxy`.
pub struct Configuration {
    pub settings: Settings,
    pub pooler: Option<PoolerSettings>,
}

impl Configuration {
    pub fn new(settings: Settings, pooler: Option<PoolerSettings>) -> Configuration {
        Configuration { settings, pooler }
    }
}

/// Like [`run`], for a proxy that may have a pooler.
///
/// # Errors
/// If the proxy cannot start.
pub async fn run_configured(
    Configuration { settings, pooler }: Configuration,
    use_store: bool,
    reload: impl Fn() -> Result<Configuration, String>,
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
    log::init(&settings.log, &"proxy".into()).context("could not start logging")?;
    let settings = LiveSettings::new(settings);
    let service = Service::start(&settings, use_store, RESERVED_FILES).await?;
    let mut pooler = pooler.map(|pooler| start_pooler(pooler, &settings, &service)).transpose()?;
    tracing::info!(scope = settings.get().scope, version = env!("CARGO_PKG_VERSION"), "proxy started");
    systemd::notify_ready();
    loop {
        tokio::select! {
            () = stop() => break,
            Some(()) = OptionFuture::from(pooler.as_mut().map(Pooler::failure)) => {
                anyhow::bail!("the pooler's thread has ended; please report this bug");
            }
            _ = hangup.recv() => match reload() {
                Ok(new) => {
                    let result = reload_pooler(&mut pooler, new.pooler, &settings, &service);
                    apply(new.settings, &settings, &service);
                    if let Err(error) = result {
                        tracing::error!("could not start the pooler: {error:#}");
                    }
                }
                Err(error) => {
                    tracing::error!("could not reload the configuration; keeping the previous one: {error}");
                }
            },
        }
    }
    let timeout = settings.get().proxy.drain_timeout;
    tracing::info!("draining for up to {} s; a second signal stops at once", timeout.as_secs());
    systemd::notify_stopping();
    let stop_pooler = tokio::time::timeout(timeout, OptionFuture::from(pooler.as_mut().map(Pooler::stop)));
    tokio::select! {
        _ = async { tokio::join!(service.drain(timeout), stop_pooler) } => {}
        () = stop() => {}
    }
    tracing::info!("proxy stopped");
    log::flush(FLUSH_TIMEOUT);
    Ok(())
}

fn start_pooler(
    pooler: PoolerSettings,
    settings: &LiveSettings,
    service: &Service,
) -> anyhow::Result<Pooler> {
    let server = service
        .ports
        .read_write
        .clone()
        .context("proxy.pooler needs a restart, which opens proxy.read_write")?;
    let pooler = Pooler::start(pooler, server, settings.clone(), service.monitor.destinations.clone())?;
    service.monitor.pooler.get_or_init(|| pooler.health());
    Ok(pooler)
}

fn reload_pooler(
    running: &mut Option<Pooler>,
    new: Option<PoolerSettings>,
    settings: &LiveSettings,
    service: &Service,
) -> anyhow::Result<()> {
    match (&running, new) {
        (Some(pooler), Some(new)) => pooler.reload(&new),
        (Some(_), None) => tracing::warn!("the removal of proxy.pooler needs a restart"),
        (None, Some(new)) => *running = Some(start_pooler(new, settings, service)?),
        (None, None) => {}
    }
    Ok(())
}

fn apply(new: Settings, settings: &LiveSettings, service: &Service) {
    let running = settings.get();
    if (&new.prefix, &new.store) != (&running.prefix, &running.store) {
        tracing::warn!("changes of scope, namespace and {} need a restart", running.store.section());
    }
    service.reload(&new.proxy.ports);
    log::reconfigure(&new.log);
    settings.replace(Settings {
        proxy: new.proxy,
        rest: new.rest,
        site: new.site,
        pooler_key_file: new.pooler_key_file,
        ..Settings::clone(&running)
    });
    tracing::info!("reloaded the configuration");
}
