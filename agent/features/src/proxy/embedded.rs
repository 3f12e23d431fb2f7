//! The proxy inside an agent. It has its own threads, and none of its failures stops the agent.

use super::service::{Inherited, Service};
use primacy_member::host::clock::now;
use primacy_member::host::tasks::spawn_permanent;
use primacy_member::log::rate_limit::LogRateLimiter;
use primacy_member::settings::live::LiveSettings;
use primacy_member::settings::{ProxySettings, Settings};
use primacy_os::runtime;
use std::sync::Arc;
use std::time::Duration;

/// The delay before a port that is in use is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// File descriptors beyond those of the HTTP ports that clients cannot use up, so that the agent can always send its heartbeats.
const RESERVED_FILES: usize = 512;

/// Runs the proxy from the time at which the settings ask for one until the agent exits.
pub fn embed(settings: &LiveSettings) {
    let settings = settings.clone();
    spawn_permanent(async move {
        let _ = settings.subscribe().wait_for(is_wanted).await;
        let serve = async move || {
            let _permanent = primacy_member::host::tasks::Permanent::here();
            run(&settings).await;
        };
        if let Err(error) = runtime::spawn_thread("routing", serve) {
            tracing::error!(standing = "proxy thread", %error, "could not start the proxy");
        }
    });
}

fn is_wanted(settings: &Arc<Settings>) -> bool {
    let ProxySettings { ports, embedded, errors, .. } = &settings.proxy;
    *embedded && ports.has_port() && errors.is_empty()
}

async fn run(settings: &LiveSettings) {
    let mut reloads = settings.subscribe();
    let failures = LogRateLimiter::default();
    while reloads.wait_for(is_wanted).await.is_ok() {
        let reserved_files = RESERVED_FILES + primacy_os::open_files::for_http_port();
        match Service::start(settings, true, reserved_files, Inherited::default()).await {
            Ok(mut service) => {
                let mut applied = settings.get().proxy.clone();
                while reloads.changed().await.is_ok() && is_wanted(&settings.get()) {
                    let latest = settings.get().proxy.clone();
                    if latest != applied {
                        service.reload(&latest.ports);
                        if service.is_outdated(&latest.ports) {
                            tracing::warn!(
                                "proxy: changes of read_write, read_only, http, balance and threads need a restart"
                            );
                        }
                        applied = latest;
                    }
                }
                tracing::info!("proxy: removed from the configuration; draining");
                service.drain(applied.drain_timeout).await;
            }
            Err(error) => {
                if failures.is_due(now(), "").is_some() {
                    tracing::error!("{error:#}; the agent runs without its proxy, and keeps trying");
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
}
