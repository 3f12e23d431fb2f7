//! Whether clients are let in.
//!
//! Where commits wait for standbys, a primary that has just begun may be the only one that has some of what it shows: a restart
//! ends the wait of commits that nobody else had (hazard B02). So nobody sees it before enough others have it. Until then
//! `pg_hba.conf` rejects everybody but the agents and what replicates.

use crate::config::literal;
use crate::process::wait;
use crate::{Error, Instant, Postgres, Settings, files};

/// When the configuration was loaded last before the clients were shut out.
pub(crate) struct Closed(String);

impl Settings {
    /// Whether an earlier agent has kept clients out. Writing other settings must not let them in.
    pub(crate) fn was_left_closed(&self) -> bool {
        let text = files::read(&self.data_dir.join("pg_hba.conf")).ok().flatten().unwrap_or_default();
        text.lines().next() == self.hba_head(true).lines().next()
    }
}

impl Postgres {
    /// Whether clients are kept out.
    pub(crate) fn is_closed(&self) -> bool {
        self.known().closed
    }

    /// Lets clients in or not, from the next time on that PostgreSQL reads its configuration. Who is in stays.
    pub(crate) async fn let_in(&self, open: bool) -> Result<(), Error> {
        self.known().closed = !open;
        files::settled().await;
        let text = files::read(&self.settings.data_dir.join("pg_hba.conf"))?.unwrap_or_default();
        if text.starts_with(&self.settings.hba_head(!open)) {
            return Ok(());
        }
        self.write_hba(&text).await
    }

    /// Writes what was there before, but that clients are let in or not as it is now.
    pub(crate) async fn write_hba(&self, before: &str) -> Result<(), Error> {
        // The names of the roles in it may be others by now.
        let heads = [true, false].map(|closed| self.settings.hba_head(closed));
        let head = heads.iter().find(|head| head.lines().next() == before.lines().next());
        let ours = head.map_or(0, |head| head.lines().count());
        let lines = before.splitn(ours + 1, '\n').last().unwrap_or_default();
        let text = self.settings.hba_head(self.is_closed()) + lines;
        files::write(self.settings.data_dir.join("pg_hba.conf"), text.into_bytes()).await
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
