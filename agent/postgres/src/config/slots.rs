//! How an instance uses replication slots, and which slots belong to the agent.

use crate::error::Error;
use crate::names::MANAGED_SLOTS;
use crate::settings::SlotSettings;
use crate::setup::LiveSetup;
use crate::sql::Sessions;
use crate::util::files;
use crate::util::shared::Shared;
use std::collections::BTreeSet;
use std::path::PathBuf;

#[derive(Clone, Debug)]
pub(crate) struct Slots {
    pub setup: LiveSetup,
    pub sql: Sessions,
    /// The most recently requested settings, and whether they are in the files and a running server has been told to reload.
    requested: Shared<(SlotSettings, bool)>,
}

impl Slots {
    pub(crate) fn new(setup: LiveSetup, sql: Sessions) -> Slots {
        Slots { setup, sql, requested: Shared::default() }
    }

    pub(crate) fn settings(&self) -> SlotSettings {
        self.requested.lock().0.clone()
    }

    /// Replaces the settings, and returns whether they have to be applied.
    pub(crate) fn request(&self, new: &SlotSettings) -> bool {
        let (settings, is_applied) = &mut *self.requested.lock();
        *is_applied &= settings == new;
        settings.clone_from(new);
        !*is_applied
    }

    pub(crate) fn mark_applied(&self) {
        self.requested.lock().1 = true;
    }

    /// Whether this member creates its slot on a source.
    pub(crate) fn uses_member_slot(&self) -> bool {
        self.setup.get().synchronous || !self.settings().no_member_slot
    }

    /// The directory of a slot.
    pub(crate) fn slot_dir(&self, name: &str) -> PathBuf {
        self.setup.get().data_dir.join("pg_replslot").join(name)
    }

    /// The names of the slots that belong to the agent, which drops them when they are no longer wanted.
    pub(crate) fn managed(&self) -> Result<BTreeSet<String>, Error> {
        let text = files::read(&self.setup.get().data_dir.join(MANAGED_SLOTS))?;
        // The agent writes this file atomically, so a malformed one is not its own. No slot counts as managed
        // then, and none is dropped.
        Ok(text.and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default())
    }

    pub(crate) async fn set_managed(&self, names: &BTreeSet<String>) -> Result<(), Error> {
        if self.managed()? == *names {
            return Ok(());
        }
        let text = serde_json::json!(names).to_string();
        files::write(self.setup.get().data_dir.join(MANAGED_SLOTS), text.into_bytes()).await
    }
}
