//! Keeps pgBackRest's configuration current, and starts the thread for backups.

use super::{RETRY_DELAY, run};
use crate::backup::member;
use crate::backup::report::OwnReport;
use crate::handles::Handles;
use anyhow::Context as _;
use primacy_member::host::tasks::{Permanent, try_blocking};
use primacy_member::settings::{Settings, Source};
use primacy_os::runtime;
use primacy_postgres::Postgres;
use primacy_store::backend::Backend as _;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio::time::{sleep, timeout};

/// How often a member reads `primacy.backup_secrets.dir`.
const SECRETS_INTERVAL: Duration = Duration::from_secs(60);

/// Maintains pgBackRest's configuration, and starts the thread once backups are set up.
pub struct Backups {
    agent: Handles,
    source: Source,
    changes: watch::Receiver<Arc<Settings>>,
    /// The settings for which the configuration was last written.
    configured: watch::Sender<Arc<Settings>>,
    report: OwnReport,
}

impl Backups {
    /// Writes the configuration, which PostgreSQL and a bootstrap need from the start.
    pub async fn configure(agent: Handles, source: Source) -> Backups {
        let changes = agent.settings.subscribe();
        let configured = watch::Sender::new(agent.settings.get());
        let backups = Backups { agent, source, changes, configured, report: OwnReport::default() };
        backups.write().await;
        backups
    }

    /// The state of the backups, as this member sees it.
    pub fn report(&self) -> OwnReport {
        self.report.clone()
    }

    /// Runs until the agent exits.
    pub async fn run(self, postgres: Postgres) {
        let agent = self.agent.clone();
        let mut configured = self.configured.subscribe();
        let report = self.report();
        let start = async move {
            if configured.wait_for(|settings| settings.backup.is_some()).await.is_ok() {
                let start =
                    || start_thread(agent.clone(), postgres.clone(), configured.clone(), report.clone());
                until_started(start, RETRY_DELAY).await;
            }
        };
        tokio::join!(self.keep_configured(), start);
    }

    async fn keep_configured(mut self) {
        // The files in that directory change without a reload.
        let has_dir = self.agent.settings.get().backup_secrets.dir.is_some();
        let interval = if has_dir { SECRETS_INTERVAL } else { Duration::MAX };
        loop {
            // The agent holds the sender, so the channel stays open.
            let _ = timeout(interval, self.changes.changed()).await;
            self.write().await;
        }
    }

    async fn write(&self) {
        let settings = self.agent.settings.get();
        let written = settings.clone();
        let source = self.source.clone();
        if let Err(error) = try_blocking(move || member::configure(&written, &source)).await {
            let error = format!("{error:#}");
            tracing::error!(error, "could not configure pgBackRest; correct that, and run `primacy reload`");
        }
        self.configured.send_replace(settings);
    }
}

async fn until_started<F>(mut start: impl FnMut() -> F, delay: Duration)
where
    F: Future<Output = anyhow::Result<()>>,
{
    while let Err(error) = start().await {
        tracing::error!(error = format!("{error:#}"), "could not start managed backups; retrying");
        sleep(delay).await;
    }
}

/// Returns once the thread has its own runtime and its own connection to the store. After an error, the
/// thread has ended.
async fn start_thread(
    agent: Handles,
    postgres: Postgres,
    configured: watch::Receiver<Arc<Settings>>,
    own_report: OwnReport,
) -> anyhow::Result<()> {
    let sessions = Handle::current();
    let (report, started) = oneshot::channel();
    let work = async move || {
        let _permanent = Permanent::here();
        match agent.client.reconnect() {
            Ok(client) => {
                let _ = report.send(Ok(()));
                run(Handles { client, ..agent }, postgres, sessions, configured, own_report).await;
            }
            Err(error) => drop(report.send(Err(error))),
        }
    };
    runtime::spawn_thread("backup", work).context("could not start a thread")?;
    Ok(started.await??)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_failed_start_is_repeated_until_it_succeeds() {
        let mut attempts = 0;
        let start = || {
            attempts += 1;
            std::future::ready(if attempts < 3 {
                Err(anyhow::anyhow!("too many open files"))
            } else {
                Ok(())
            })
        };
        until_started(start, Duration::from_millis(1)).await;
        assert_eq!(attempts, 3);
    }
}
