//! Examines the servers of another site for `promote-cluster` and `demote-cluster`, with this member's replication role.

use crate::convert::data;
use crate::fencing::environment;
use crate::{adapter, archive, credential_files};
use anyhow::{Context, ensure};
use futures_util::future::join_all;
use primacy_core::instance::Data;
use primacy_core::{Epoch, Lsn};
use primacy_member::host::service_user;
use primacy_member::settings::{Address, Settings};
use primacy_os::random;
use primacy_postgres::{Error, Instant, Postgres, Upstream};
use std::fs::DirBuilder;
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::time::Duration;

/// The time limit for each server, and for reading the local WAL.
const TIMEOUT: Duration = Duration::from_secs(20);

/// The time limit for finding out whether a host refuses connections.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// What a server of the other site has answered.
#[derive(Clone, Debug)]
pub enum Server {
    /// It accepts writes.
    Primary(Data),
    /// It is in recovery.
    Standby(Data),
    /// Its host refuses the connection, so PostgreSQL is not running there.
    Stopped,
    /// It did not answer, for this reason.
    Unknown(String),
}

/// Connects to other servers without touching the files of a running agent.
pub struct OtherSite {
    postgres: Postgres,
    /// Holds the password file and decrypted client keys.
    directory: PathBuf,
}

impl Drop for OtherSite {
    fn drop(&mut self) {
        // A leftover directory is private to this user.
        drop(std::fs::remove_dir_all(&self.directory));
    }
}

impl OtherSite {
    /// Prepares the connections. Root changes to the agent's user for good, because `psql` runs as that user and must read the files.
    ///
    /// # Errors
    /// If `settings` describe no member with PostgreSQL's programs.
    pub async fn new(settings: &Settings) -> anyhow::Result<OtherSite> {
        ensure!(
            !settings.client_only && !settings.witness,
            "this configuration describes no member with a database"
        );
        service_user::become_owner_of(&settings.postgres.data_dir)?;
        let directory = std::env::temp_dir().join(format!("primacy-site-{:x}", random::nonzero_u64()?));
        let site = OtherSite { postgres: adapter::create(settings, directory.clone())?, directory };
        let created = DirBuilder::new().mode(0o700).create(&site.directory);
        created.with_context(|| format!("could not create {}", site.directory.display()))?;
        credential_files::refresh_keys(settings, &site.directory).await;
        Ok(site)
    }

    /// Asks all `hosts` at once.
    pub async fn servers(&self, hosts: &[Address]) -> Vec<(Address, Server)> {
        join_all(hosts.iter().map(async |address| (address.clone(), self.server(address).await))).await
    }

    async fn server(&self, address: &Address) -> Server {
        let server = Upstream { host: address.host.clone(), port: address.port };
        let by = Instant::now() + TIMEOUT;
        let ask = async {
            let is_primary = self.postgres.is_source_primary(&server, by).await?;
            let history = self.postgres.source_history(&server, by).await?;
            let wal = data(history.system_id, history.end, &history.forks);
            Ok::<_, Error>(if is_primary { Server::Primary(wal) } else { Server::Standby(wal) })
        };
        let error = match ask.await {
            Ok(server) => return server,
            Err(error) => error,
        };
        match primacy_net::connect_within(&address.host, address.port, CONNECT_TIMEOUT).await {
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => Server::Stopped,
            Ok(_) | Err(_) => Server::Unknown(error.to_string()),
        }
    }

    /// See [`later_timeline`].
    pub async fn later_timeline(&self, command: &str, timeline: Epoch) -> Option<Epoch> {
        later_timeline(&self.postgres, command, timeline).await
    }

    /// Whether this member has WAL up to `end`, and its last record there is the shutdown checkpoint of a primary.
    pub async fn has_shutdown_at(&self, end: Lsn) -> bool {
        self.postgres.has_shutdown_before(end.0, Instant::now() + TIMEOUT).await.unwrap_or(false)
    }
}

/// The timeline that the archive which `command` reads leads to from `timeline`, if that is a later one.
pub async fn later_timeline(postgres: &Postgres, command: &str, timeline: Epoch) -> Option<Epoch> {
    let by = Instant::now() + TIMEOUT;
    let archive = postgres.archive(environment(), by).await.ok()?.read_with(command);
    archive::latest_history(&archive, timeline, by)
        .await
        .map(|(latest, _)| latest)
        .filter(|it| *it > timeline)
}
