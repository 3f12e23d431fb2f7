//! Pointing a standby at its upstream server.

use crate::datadir::timelines::TimelineHistory;
use crate::error::Error;
use crate::handle::Postgres;
use crate::names::SPOOL_PENDING;
use crate::server::config::sources::Sources;
use crate::settings::Upstream;
use crate::util::files;
use tokio::time::Instant;

impl Postgres {
    /// Makes the standby stream from `source`, through a replication slot if possible, and restore the
    /// segments of `history` from the archive. It needs no restart and ends no session. An existing stream
    /// from the same source continues.
    ///
    /// # Errors
    /// If the configuration cannot be written, no server is running, or the unarchived WAL of a former
    /// primary cannot be spooled.
    pub async fn follow(
        &self,
        source: &Upstream,
        history: &TimelineHistory,
        deadline: Instant,
    ) -> Result<(), Error> {
        let marker = self.setup().data_dir.join(SPOOL_PENDING);
        if files::exists(&marker)? {
            // Spool a former primary's unarchived WAL now, because a standby silently recycles it once new
            // WAL arrives. This is not done at server start, because until now the node could have become the
            // primary again and archived that WAL itself.
            self.spool_unarchived(deadline).await?;
            files::remove(&marker)?;
        }
        let restore = self.setup().restore(history, deadline).await?;
        let settings = self.setup();
        files::off_thread(move || settings.write_passfile().map(drop)).await?;
        self.clean_auto_conf().await?;
        // Synchronous mode requires a slot, which admits only one connection. Otherwise the source could
        // count both a dead connection of this standby and the new one. Streaming starts before the attempt
        // to create the slot, because the new primary has usually created it already and its commits are
        // waiting.
        let needed = self.setup().synchronous;
        let slot = needed || self.try_create_slot(source, deadline).await;
        let walsender_options = self.setup().walsender_options(&self.desired_config());
        self.setup().write_sources(&Sources::Open { source, slot, restore, walsender_options }).await?;
        self.reload()?;
        if needed {
            self.try_create_slot(source, deadline).await;
        }
        if let Err(error) = self.drop_leftover_slots(self.brief_deadline(deadline)).await {
            tracing::warn!(%error, "could not drop this standby's leftover replication slots; they still retain WAL");
        }
        Ok(())
    }
}
