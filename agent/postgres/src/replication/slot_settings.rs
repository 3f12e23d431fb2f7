//! The parts of PostgreSQL's configuration that depend on the replication slots.

use crate::error::Error;
use crate::handle::Postgres;
use crate::names::SLOTS_CONF;
use crate::settings::SlotSettings;
use crate::util::files;
use crate::util::quoting::quoted;
use crate::version::Feature;
use rustix::process::Signal;

impl Postgres {
    /// The settings last passed to [`Postgres::set_slot_settings`].
    pub fn slot_settings(&self) -> SlotSettings {
        self.slots.settings()
    }

    /// Applies the settings, and reloads a running server if they have changed.
    ///
    /// # Errors
    /// If a file cannot be written or the server cannot be signaled. The next call tries again, as it does after a
    /// cancellation.
    pub async fn set_slot_settings(&self, new: &SlotSettings) -> Result<(), Error> {
        if !self.slots.request(new) {
            return Ok(());
        }
        self.hba.admit_synchronization(new.admit_synchronization);
        self.write_slot_settings(new).await?;
        self.slots.mark_applied();
        Ok(())
    }

    async fn write_slot_settings(&self, settings: &SlotSettings) -> Result<(), Error> {
        let mut text = String::from(if settings.feedback { "hot_standby_feedback = on\n" } else { "" });
        if !settings.consumers_wait_for.is_empty() && self.setup().has(Feature::FailoverSlots) {
            let names: Vec<_> = settings.consumers_wait_for.iter().map(String::as_str).collect();
            text += &format!("synchronized_standby_slots = {}\n", quoted(&names.join(",")));
        }
        let path = self.setup().run_dir.join(SLOTS_CONF);
        // The file is written even if it is empty, because PostgreSQL logs a missing one at each reload.
        let is_relevant = !text.is_empty() || files::exists(&path)?;
        files::write(path, text.into_bytes()).await?;
        if is_relevant {
            self.postmaster.signal(Signal::HUP)?;
        }
        if settings.admit_synchronization { self.refresh_hba().await.map(drop) } else { Ok(()) }
    }
}
