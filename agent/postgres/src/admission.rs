//! Whether clients are let in.
//!
//! Where commits wait for standbys, a primary that has just begun may be the only one that has some of what it shows: a restart
//! ends the wait of commits that nobody else had (hazard B02). So nobody sees it before enough others have it. Until then
//! `pg_hba.conf` rejects everybody but the agents and what replicates.

use crate::config::literal;
use crate::process::wait;
use crate::{Error, Instant, Postgres};

/// When the configuration was loaded last before the clients were shut out.
pub(crate) struct Closed(String);

impl Postgres {
    /// Whether clients are kept out.
    pub(crate) fn is_closed(&self) -> bool {
        self.known().closed
    }

    /// Lets no client in any more, soon.
    pub(crate) async fn close(&self, by: Instant) -> Result<Closed, Error> {
        let before = self.loaded_at(by).await?;
        self.let_in(false).await?;
        self.reload()?;
        Ok(Closed(before))
    }

    /// Ends the sessions of all clients that came before that.
    pub(crate) async fn end_clients(&self, Closed(before): &Closed, by: Instant) -> Result<(), Error> {
        let settings = &self.settings;
        // A session knows the configuration that was loaded when it began, as does who may begin one.
        let order = format!(
            "SELECT pg_conf_load_time() <> {}::timestamptz, (SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity \
             WHERE backend_type = 'client backend' AND usename NOT IN ({}, {}))",
            literal(before),
            literal(&settings.superuser.name),
            literal(&settings.rewind.name)
        );
        loop {
            let row = self.row("end the sessions of clients", &order, by).await?;
            if row.first().and_then(Option::as_deref) == Some("t") {
                return Ok(());
            }
            wait(by, "keep clients out").await?;
        }
    }
}
