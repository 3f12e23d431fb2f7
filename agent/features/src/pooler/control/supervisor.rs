//! Runs the tasks for all PgBouncer instances on a thread of their own, so that TLS files, name lookups and password
//! hashing cannot delay a heartbeat. Without `primacy.pgbouncer` there is no thread and no timer.

use super::shared::Shared;
use super::task::Task;
use crate::pooler::drain::Poolers;
use crate::pooler::instances::{Report, Reports};
use futures_util::future::join_all;
use primacy_member::settings::PgBouncer;
use primacy_member::settings::live::LiveSettings;
use primacy_member::status::StatusHandle;
use primacy_os::runtime;
use std::time::Duration;
use tokio::sync::oneshot;

/// Controls the configured instances, and starts again when a reload changes their settings.
pub async fn run(live: LiveSettings, status: StatusHandle, poolers: Poolers) {
    let mut changes = live.subscribe();
    loop {
        let settings = live.get().pgbouncer.clone();
        let me = live.get().name.to_string();
        poolers.pgbouncer.reports.send_replace(settings.as_ref().map(first_reports).unwrap_or_default());
        let (stop, stopped) = oneshot::channel::<()>();
        let (alive, ended) = oneshot::channel::<()>();
        let shared =
            settings.clone().map(|settings| Shared::new(settings, me, status.clone(), poolers.clone()));
        if let Err(error) = shared.map(move |shared| start(shared, stopped, alive)).transpose() {
            tracing::error!(%error, "could not start the thread that controls PgBouncer");
        }
        if changes.wait_for(|new| new.pgbouncer != settings).await.is_err() {
            return;
        }
        drop(stop);
        let _ = ended.await;
    }
}

fn first_reports(settings: &PgBouncer) -> Reports {
    Reports {
        instances: settings.hosts.iter().map(|address| (address.clone(), Report::default())).collect(),
        drain_limit: Duration::from_micros(settings.options.drain_timeout.0) + super::login::TIMEOUT,
    }
}

/// Starts the thread. It runs until the sender of `stopped` is dropped, and then drops `alive`.
fn start(shared: Shared, stopped: oneshot::Receiver<()>, alive: oneshot::Sender<()>) -> std::io::Result<()> {
    let work = async move || {
        let tasks = shared.settings.hosts.iter().map(|address| Task::new(&shared, address).run());
        tokio::select! {
            _ = stopped => {}
            _ = join_all(tasks) => {}
            () = shared.watch_member() => {}
        }
        drop(alive);
    };
    runtime::spawn_thread("pgbouncer", work).map(drop)
}
