//! Switches the running guard to the installed executable.

use super::client::GuardClient;
use anyhow::{bail, ensure};
use primacy_guard::client::Error;
use primacy_guard::exec::{Executable, FileId};
use primacy_guard::wire::Upgrade;
use std::time::Duration;
use tokio::time::Instant;

/// Longer than the time after which the kernel kills a guard whose new program has not started.
const TIMEOUT: Duration = Duration::from_secs(15);

impl GuardClient {
    /// Whether a guard is running, and is not known to run `installed`.
    pub fn is_outdated(&self, installed: &Executable) -> bool {
        self.connected().is_some_and(|client| {
            client.pid().and_then(|pid| FileId::of_process(pid).ok()) != Some(installed.id)
        })
    }

    /// Makes the guard execute the checked program, and waits until that has taken over.
    ///
    /// # Errors
    /// Says what became of the guard and of PostgreSQL.
    pub async fn upgrade(&self, upgrade: Upgrade) -> anyhow::Result<()> {
        let Some(client) = self.connected() else { return Ok(()) };
        ensure!(
            client.can_upgrade(),
            "it is of a release without live upgrades. It keeps fencing, and is replaced when PostgreSQL next starts as a \
             standby; `primacy restart --rolling` does that for all members"
        );
        match client.upgrade(upgrade, Instant::now() + TIMEOUT).await {
            Ok(_) => Ok(()),
            Err(Error::Refused(reason)) => {
                bail!("{reason}. It is unchanged; run `primacy upgrade` again later")
            }
            Err(error) => {
                bail!("{error}. If it has died, PostgreSQL was killed and is started again; see guard.log")
            }
        }
    }
}
