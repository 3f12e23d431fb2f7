//! Generates and reads PostgreSQL's configuration files.

pub(crate) mod conninfo;
pub(crate) mod defaults;
mod listening;
pub(crate) mod sources;
mod subscription_hold;
pub(crate) mod sync_standbys;
pub(crate) mod writer;

use crate::error::Error;
use crate::handle::Postgres;
use crate::settings::DesiredConfig;
use std::collections::BTreeSet;
use std::net::IpAddr;
use tokio::time::Instant;

impl Postgres {
    /// Sets the addresses from which other members may replicate and rewind. Until the first call, only this host's
    /// addresses are admitted. Takes effect with the next start or [`Postgres::refresh_hba`].
    pub fn set_member_addresses(&self, addresses: BTreeSet<IpAddr>) {
        self.hba.set_members(addresses)
    }

    /// Brings the generated lines of a running server up to date, without SQL. Returns false if no server of this agent
    /// is running.
    ///
    /// # Errors
    /// If the file cannot be written or the server cannot be signaled.
    pub async fn refresh_hba(&self) -> Result<bool, Error> {
        self.hba.refresh().await
    }

    /// Applies the changes that another program has made to `pg_hba.conf` or to its source, once the server has been
    /// reloaded after them. Call it periodically. Returns a warning if the source has lines that are not in use.
    ///
    /// # Errors
    /// If the source cannot be read, or PostgreSQL rejects its lines. The previous lines then stay in effect.
    pub async fn follow_hba(&self, deadline: Instant) -> Result<Option<String>, Error> {
        self.hba.follow(deadline).await
    }

    /// The parameters of either role that this version of PostgreSQL does not have. If PostgreSQL cannot be asked, all
    /// names count as known.
    pub async fn unknown_parameters(&self, config: &DesiredConfig) -> BTreeSet<String> {
        self.binaries.unknown_parameters(config).await
    }

    /// The names of this version's parameters, except the developer options.
    ///
    /// # Errors
    /// If `postgres` cannot be run.
    pub async fn parameter_names(&self, deadline: Instant) -> Result<Vec<String>, Error> {
        self.binaries.parameter_names(deadline).await
    }
}
