//! The agent of a witness: a node that runs an etcd member and no PostgreSQL.

use super::live_upgrade::{Held, Upgrader, socket};
use super::signals::Signals;
use super::startup::listen;
use anyhow::Context;
use primacy_features::credentials::rotation::Rotator;
use primacy_features::managed_etcd::Supervision;
use primacy_member::host::directories;
use primacy_member::http::server;
use primacy_member::log;
use primacy_member::settings::live::LiveSettings;
use primacy_member::settings::{Settings, Source};
use primacy_os::systemd;
use primacy_tls::Server;
use tokio::sync::watch;

/// Supervises etcd until the agent is told to stop.
pub(super) async fn run(settings: Settings, source: Source, signals: Signals) -> anyhow::Result<()> {
    let Signals { mut shutdown, mut hangup } = signals;
    directories::check_user()?;
    let inherited = Held::inherited()?;
    let listener = match &inherited {
        Some(held) => held.rest.try_clone()?,
        None => listen(&settings).await?,
    };
    let tls = watch::Sender::new(settings.rest.server()?);
    let etcd = Supervision::start(&settings).await?;
    let held = match inherited {
        Some(held) => held,
        None => {
            let dir = socket::directory(&settings);
            Held::new(dir.clone(), dir.clone(), directories::lock(&dir)?, listener.try_clone()?)?
        }
    };
    let rotator = Rotator::new(LiveSettings::new(settings.clone()), source.clone(), None);
    let router = primacy_api::witness::router(&settings, &etcd.report(), rotator);
    let gate = server::start(listener, server::BACKLOG_MIN, router, tls.subscribe())
        .context("could not start the REST API")?;

    let version = env!("CARGO_PKG_VERSION");
    tracing::info!(name = %settings.name, scope = settings.scope, version, "witness started");
    systemd::notify_ready();
    let mut replaced = std::pin::pin!(etcd.replaced());
    let mut upgrader = std::pin::pin!(Upgrader::new(held, &settings, gate.clone(), None).run());
    loop {
        tokio::select! {
            never = &mut upgrader => match never {},
            _ = shutdown.terminate.recv() => break,
            _ = shutdown.interrupt.recv() => break,
            () = &mut replaced => break,
            _ = hangup.recv() => {}
        }
        if let Err(error) = reload(&source, &settings, &tls) {
            tracing::error!(
                standing = "configuration",
                "could not reload the configuration; keeping the previous one: {error:#}"
            );
        }
    }
    tracing::info!("shutting down; etcd keeps running");
    systemd::notify_stopping();
    gate.close().await;
    etcd.finish().await
}

/// Applies the settings of the log and of the REST API's TLS.
fn reload(source: &Source, running: &Settings, tls: &watch::Sender<Option<Server>>) -> anyhow::Result<()> {
    let (new, _) = source.read(None).map_err(anyhow::Error::msg)?;
    tls.send_replace(new.rest.server()?);
    log::reconfigure(&new.log);
    log::standing::resolve("configuration");
    tracing::info!("reloaded the configuration");
    let is_same_member = new.witness && new.name == running.name && new.site == running.site;
    if !is_same_member || new.store != running.store || new.rest.listen != running.rest.listen {
        tracing::warn!(
            "changes of name, site, etcd3, primacy and restapi.listen need a restart of the agent"
        );
    }
    Ok(())
}
