//! Pointing a standby at its upstream server.

use crate::data::UNKEPT;
use crate::sources::Sources;
use crate::{Error, Instant, Postgres, TimelineHistory, Upstream, files};

impl Postgres {
    /// Takes WAL from another member, through a slot of its own there if it can have one, and from the user's archive
    /// what belongs to this history. No restart, no session is cut; a stream from just there goes on.
    ///
    /// # Errors
    /// If the configuration can't be written, or no server runs that could read it. If WAL that it had not archived as a
    /// primary can't be kept.
    pub async fn follow(
        &self,
        source: &Upstream,
        history: &TimelineHistory,
        by: Instant,
    ) -> Result<(), Error> {
        let unkept = self.setup().data_dir.join(UNKEPT);
        if files::is_there(&unkept)? {
            // What it hadn't archived as a primary, a standby removes without a word, as soon as it gets WAL. Before that it
            // may lead again and archive it itself, so its start waits for no copy, nor for room for one.
            self.keep_unarchived(by).await?;
            files::remove(&unkept)?;
        }
        let restore = self.setup().restore(history, by).await?;
        let settings = self.setup();
        files::off_thread(move || settings.write_passfile().map(drop)).await?;
        self.clean_auto_conf().await?;
        // Without one, a session that is gone without the source's knowing would count beside the new one. A new primary has made
        // it, as a rule, and commits wait for whoever asks first.
        let needed = self.setup().synchronous;
        let slot = needed || self.ask_for_slot(source, by).await;
        let walsender_options = self.setup().walsender_options(&self.desired_config());
        self.setup().write_sources(&Sources::Open { source, slot, restore, walsender_options }).await?;
        self.reload()?;
        if needed {
            self.ask_for_slot(source, by).await;
        }
        if let Err(error) = self.leave_slots(self.brief_deadline(by)).await {
            tracing::warn!(%error, "some slots of an earlier reign still keep WAL");
        }
        Ok(())
    }
}
