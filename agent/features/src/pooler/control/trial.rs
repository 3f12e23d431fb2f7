//! Checks before a switchover that PgBouncer has a usable file for the new primary.
//!
//! The admin console cannot read a file without loading it. The candidate's file is therefore loaded, shown and replaced by
//! the primary's in one write, during which PgBouncer serves no client.

use super::commands::{self, Databases, Destinations};
use super::console::Console;
use super::entries::{Members, REVEAL_WILDCARD};
use super::login;
use anyhow::{Context, Result, ensure};
use futures_util::future::join_all;
use primacy_core::policy::pooler::Target;
use primacy_member::settings::{Address, PgBouncer};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// A reload interrupts logins to the server, which PgBouncer counts as failed. It waits for this long a time without one.
const QUIET_TIME: Duration = Duration::from_millis(200);
const QUIET_WAIT_MAX: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
const TRIAL_TIMEOUT: Duration = Duration::from_secs(12);

/// A planned change of the primary.
pub struct Trial {
    pub settings: PgBouncer,
    pub members: Members,
    pub primary: String,
    pub candidates: Vec<String>,
}

impl Trial {
    /// An unreachable PgBouncer is no obstacle: the switchover may be needed because of the same failure.
    ///
    /// # Errors
    /// The reason and the remedy.
    pub async fn run(self) -> Result<()> {
        login::on_own_thread(async move || {
            let checks = self.settings.hosts.iter().map(async |address| {
                let Ok(mut console) = login::open(address, &self.settings).await else { return Ok(()) };
                let result = timeout(TRIAL_TIMEOUT, self.check(&mut console, address)).await;
                result.with_context(|| format!("PgBouncer at {address} has stopped answering; try again"))?
            });
            join_all(checks).await.into_iter().collect()
        })
        .await?
    }

    async fn check(&self, console: &mut Console, address: &Address) -> Result<()> {
        let file = |member| self.settings.member_file(member).unwrap_or_default();
        let own_file = file(&self.primary);
        let reveal = Vec::from_iter(self.settings.databases.is_empty().then(|| REVEAL_WILDCARD.to_owned()));
        let mut present = Destinations::new();
        if self.wait_quiet(console, address).await? == Target::Here {
            present = Databases::new(&self.settings, console.show_between(&reveal, "DATABASES", &[]).await?)
                .destinations();
            // Otherwise clients would stay on the candidate, which is still a standby.
            ensure!(
                reloads(console, &own_file).await?,
                "PgBouncer at {address} can no longer load {own_file}; restore it, or correct the error in PgBouncer's log"
            );
        }
        for candidate in &self.candidates {
            self.wait_quiet(console, address).await?;
            let file = file(candidate);
            let load = [commands::repoint(&file), reveal.clone()].concat();
            let rows = console.show_between(&load, "DATABASES", &commands::repoint(&own_file)).await?;
            let loaded = Databases::new(&self.settings, rows);
            ensure!(
                loaded.missing.is_empty() && loaded.observation(candidate, &[]).target == Target::Here,
                "PgBouncer at {address} cannot load {file}, or that file has no marker with dbname={candidate}; write it \
                 like {own_file}, or name another candidate"
            );
            ensure!(
                self.members.follow((&self.primary, &present), (candidate, &loaded.destinations())),
                "no entry in {file} of PgBouncer at {address} leads to {candidate} in place of the primary; correct its host and port \
                 to those in `primacy list`"
            );
        }
        // The reloads have replaced the server connections, and the pause must not interrupt their logins either.
        self.wait_quiet(console, address).await.map(drop)
    }

    /// Waits for a time without logins and without an agent's pause, and returns whether the primary's file is loaded.
    async fn wait_quiet(&self, console: &mut Console, address: &Address) -> Result<Target> {
        let start = Instant::now();
        let mut busy_at = Instant::now();
        loop {
            let databases = Databases::new(&self.settings, console.show("DATABASES").await?);
            let seen = databases.observation(&self.primary, &console.show("POOLS").await?);
            let is_marked = seen.groups.iter().any(|group| group.is_marked);
            if is_marked || seen.logins > 0 {
                busy_at = Instant::now();
            } else if busy_at.elapsed() >= QUIET_TIME || start.elapsed() >= QUIET_WAIT_MAX / 2 {
                return Ok(seen.target);
            }
            if start.elapsed() >= QUIET_WAIT_MAX {
                ensure!(
                    !is_marked,
                    "PgBouncer at {address} is paused for another switchover or restart; try again"
                );
                return Ok(seen.target);
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Whether PgBouncer can read `file`, which is already loaded. Version 1.18 reports success for every reload, so this changes
/// the time for which it remembers an unknown host name, and sees whether the reload resets it.
async fn reloads(console: &mut Console, file: &str) -> Result<bool> {
    const KEY: &str = "dns_nxdomain_ttl";
    const UNUSUAL: &str = "9973";
    let set = |value: &str| vec![format!("SET {KEY} = '{value}'")];
    let restore = set(commands::setting(&console.show("CONFIG").await?, KEY));
    let after =
        console.show_between(&[set(UNUSUAL), commands::repoint(file)].concat(), "CONFIG", &restore).await?;
    Ok(commands::setting(&after, KEY) != UNUSUAL)
}
