//! Manages the physical replication slots that retain WAL for disconnected members.
//!
//! A standby creates its own slot on its source before it streams. Naming a missing slot would block
//! streaming and fill the source's log until the slot exists. If the slot cannot be created, the standby
//! streams without one, except in synchronous mode, where it always names the slot. Every server has a slot
//! for each other member, so that a new primary has retained their WAL before its promotion.
//!
//! Users can also configure permanent slots, for example for `pg_receivewal`. Every member has them, and
//! standbys advance theirs to the primary's positions, so that a consumer can continue after a failover.
//!
//! The agent records the names of the slots that it manages in the data directory, and drops no other slot
//! here. The names are the same as Patroni's, so a migrated cluster keeps its slots.

use crate::config::Slots;
use crate::error::Error;
use crate::handle::Postgres;
use crate::names::UNLISTED_SLOTS;
use crate::server::config::sources::slot_name;
use crate::settings::Upstream;
use crate::util::dirs::entry_names;
use crate::util::files;
use crate::util::quoting::literal;
use primacy_core::policy::slots::unlisted::UnlistedSlots;
use primacy_os::format;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// How long a standby waits for its slot to be created before it streams without one. A healthy source needs
/// about 10 ms.
const CREATE_TIMEOUT: Duration = Duration::from_secs(1);

const SLOTS_QUERY: &str = "\
SELECT string_agg(slot_name || ' ' || active || ' ' || coalesce(wal_status, 'none'), E'\\n')
  FROM pg_replication_slots WHERE slot_type = 'physical' AND NOT temporary";

/// The state of a physical slot.
struct Slot {
    /// A consumer is connected.
    active: bool,
    /// The slot was invalidated, or has never reserved WAL.
    broken: bool,
}

impl Postgres {
    /// Creates the physical slots with these names, and drops the other inactive ones among the
    /// [managed](Postgres::managed_slots) slots. A slot that retains no WAL is recreated.
    ///
    /// # Errors
    /// If a slot cannot be created or dropped; the others are still handled.
    pub async fn ensure_physical_slots(
        &self,
        wanted: &BTreeSet<String>,
        deadline: Instant,
    ) -> Result<(), Error> {
        let mut existing = self.slots.existing(deadline).await?;
        let mut managed = self.slots.managed()?;
        managed.extend(wanted.iter().cloned());
        let mut failed = self.slots.drop_unwanted(&managed, wanted, &mut existing, deadline).await.err();
        managed.retain(|name| wanted.contains(name) || self.has_slot_on_disk(name));
        // Record the names before creating the slots, because an unrecorded slot would never be dropped.
        self.slots.set_managed(&managed).await?;
        for name in wanted.iter().filter(|name| !existing.contains_key(*name)) {
            let statement = format!("SELECT pg_create_physical_replication_slot({}, true)", literal(name));
            let created = self.sql.execute("create a slot", &statement, deadline).await;
            failed = failed.or(created.err());
        }
        failed.map_or(Ok(()), Err)
    }

    /// Makes a source retain WAL for this member from now on, before a clone or a rewind. Returns whether it does.
    pub async fn reserve_slot(&self, source: &Upstream, deadline: Instant) -> bool {
        let created = async {
            self.setup().write_passfile()?;
            self.slots.create_on(source, deadline).await
        };
        let warn = |error: &Error| {
            tracing::warn!(
                %error,
                "could not create this member's slot on the source, which may remove WAL that is still needed"
            )
        };
        self.slots.uses_member_slot() && created.await.inspect_err(warn).is_ok()
    }

    /// Creates a physical slot that is not managed. Unless it `reserves` WAL, it retains none until a consumer connects.
    ///
    /// # Errors
    /// If the statement fails.
    pub async fn create_physical_slot(
        &self,
        name: &str,
        reserves: bool,
        deadline: Instant,
    ) -> Result<(), Error> {
        let statement = format!("SELECT pg_create_physical_replication_slot({}, {reserves})", literal(name));
        self.sql.execute("create a slot", &statement, deadline).await
    }

    /// The slots that [`Postgres::save_unlisted_slots`] has recorded.
    ///
    /// # Errors
    /// If the list cannot be read.
    pub fn unlisted_slots(&self) -> Result<UnlistedSlots, Error> {
        let path = self.setup().data_dir.join(UNLISTED_SLOTS);
        let Some(text) = files::read(&path)? else { return Ok(UnlistedSlots::default()) };
        format::decode(text.as_bytes())
            .map_err(|why| Error::io(format!("read {}", path.display()))(why.into()))
    }

    /// Records which slots follow those of the leader.
    ///
    /// # Errors
    /// If the list cannot be written.
    pub async fn save_unlisted_slots(&self, slots: &UnlistedSlots) -> Result<(), Error> {
        if self.unlisted_slots().is_ok_and(|saved| saved == *slots) {
            return Ok(());
        }
        let text = serde_json::json!(format::versioned(slots)).to_string();
        files::write(self.setup().data_dir.join(UNLISTED_SLOTS), text.into_bytes()).await
    }

    /// Adds names to the [managed](Postgres::managed_slots) slots.
    ///
    /// # Errors
    /// If the list cannot be read or written.
    pub async fn manage_slots(&self, names: &BTreeSet<String>) -> Result<(), Error> {
        self.slots.set_managed(&(&self.slots.managed()? | names)).await
    }

    /// The names of the slots that belong to the agent, which drops them when they are no longer wanted.
    ///
    /// # Errors
    /// If the list cannot be read.
    pub fn managed_slots(&self) -> Result<BTreeSet<String>, Error> {
        self.slots.managed()
    }
}

impl Slots {
    /// The user's permanent slots, without the one named after this member: that slot belongs on the other
    /// members.
    fn permanent(&self) -> BTreeSet<String> {
        let mut slots = self.setup.get().permanent_slots.clone();
        slots.remove(&slot_name(&self.setup.get().name));
        slots
    }

    /// Drops the member slots that a standby has left over, for example from its time as a primary. Nothing
    /// advances them, so they would retain WAL forever.
    pub(crate) async fn drop_leftovers(&self, deadline: Instant) -> Result<(), Error> {
        let mut managed = self.managed()?;
        if managed.is_empty() || self.setup.get().standby_slots {
            return Ok(());
        }
        let mut existing = self.existing(deadline).await?;
        let permanent = self.permanent();
        let dropped = self.drop_unwanted(&managed, &permanent, &mut existing, deadline).await;
        managed.retain(|name| existing.contains_key(name) || permanent.contains(name));
        self.set_managed(&managed).await?;
        dropped
    }

    /// Drops the managed slots that are inactive and either unwanted or invalidated.
    async fn drop_unwanted(
        &self,
        managed: &BTreeSet<String>,
        wanted: &BTreeSet<String>,
        existing: &mut BTreeMap<String, Slot>,
        deadline: Instant,
    ) -> Result<(), Error> {
        let is_due = |name: &String, slot: &Slot| {
            !slot.active && managed.contains(name) && (slot.broken || !wanted.contains(name))
        };
        let due = existing.iter().filter(|(name, slot)| is_due(name, slot)).map(|(name, _)| name.clone());
        let mut failed = None;
        for name in due.collect::<Vec<_>>() {
            let statement = format!("SELECT pg_drop_replication_slot({})", literal(&name));
            match self.sql.execute("drop a slot", &statement, deadline).await {
                Ok(()) => drop(existing.remove(&name)),
                Err(error) => failed = failed.or(Some(error)),
            }
        }
        failed.map_or(Ok(()), Err)
    }

    async fn existing(&self, deadline: Instant) -> Result<BTreeMap<String, Slot>, Error> {
        let text = self.sql.value("read the slots", SLOTS_QUERY, deadline).await?;
        let slots = text.lines().filter_map(|line| {
            let mut fields = line.split(' ');
            let name = fields.next()?;
            let active = fields.next()?;
            let status = fields.next()?;
            let slot = Slot { active: active == "true", broken: matches!(status, "lost" | "none") };
            Some((name.to_owned(), slot))
        });
        Ok(slots.collect())
    }

    /// Creates this member's slot on a source before streaming. Returns whether to stream through it.
    pub(crate) async fn try_create_on(&self, source: &Upstream, deadline: Instant) -> bool {
        if !self.uses_member_slot() {
            return false;
        }
        let created = self.create_on(source, deadline.min(Instant::now() + CREATE_TIMEOUT)).await;
        let Err(error) = created else { return true };
        tracing::debug!(%error, "could not create this member's slot on the source");
        // The copies of logical slots depend on this slot, and a source that is merely slow has usually created it.
        matches!(error, Error::TimedOut(_)) && self.settings().feedback
    }

    async fn create_on(&self, source: &Upstream, deadline: Instant) -> Result<(), Error> {
        const DUPLICATE_OBJECT: &str = " 42710:";
        let command =
            format!("CREATE_REPLICATION_SLOT \"{}\" PHYSICAL RESERVE_WAL", slot_name(&self.setup.get().name));
        match self.setup.get().replication_command(source, &command, deadline).await {
            Err(Error::Program { words, .. }) if words.contains(DUPLICATE_OBJECT) => Ok(()),
            result => result.map(drop),
        }
    }

    /// Warns that `pg_rewind` will remove the user's slots. It removes all slots, because their positions may
    /// lie on the abandoned timeline.
    pub(crate) fn warn_of_user_slots(&self) {
        let managed = self.managed().unwrap_or_default();
        for name in entry_names(&self.setup.get().data_dir.join("pg_replslot")).unwrap_or_default() {
            let slot = name.to_string_lossy();
            if !managed.contains(&*slot) && !slot.starts_with("primacy_") {
                tracing::warn!(%slot, "pg_rewind removes this replication slot; it is copied again if the leader has it");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::slot_name;

    #[test]
    fn a_slot_is_named_as_patroni_names_it() {
        let cases = [("postgres-0", "postgres_0"), ("Pg.Example", "pg_example"), ("a b", "au0032b")];
        for (member, slot) in cases {
            assert_eq!(slot_name(member), slot);
        }
        assert_eq!(slot_name(&"X".repeat(70)), "x".repeat(63));
    }
}
