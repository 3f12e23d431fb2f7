//! Replication slots: what keeps WAL for a member that is away for a while.
//!
//! A standby makes its slot itself, at its source, before it streams: to name one that isn't there would be to stream
//! only once somebody else has made it, and to fill the source's log until then. Where it can't have one it streams
//! without; unless commits wait for it, when it names one at once. Every server has a slot for each other member, so that
//! a new primary has reserved their WAL before its promotion.
//!
//! Users may have permanent ones, for a `pg_receivewal` say. Each member has them: those of a standby follow the primary's, so that
//! whoever reads through one can go on after a failover.
//!
//! A physical slot is a member's if it bears the name of one that the agent was ever told to keep a slot for; these
//! names are kept in a file in the data directory. No other slot is ever touched. The names are Patroni's, so a cluster
//! that was Patroni's keeps its slots.

use crate::aside::names_in;
use crate::config::literal;
use crate::{Error, Instant, Postgres, Upstream, files};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The names of the slots that are members'.
const MEMBERS: &str = "primacy.slots.json";

/// What PostgreSQL takes for a name, in bytes.
const NAME_MAX: usize = 63;

/// So long a standby waits for its slot before it streams without. A source that is well needs a hundredth of it.
const ASK: Duration = Duration::from_secs(1);

const QUESTION: &str = "\
SELECT string_agg(slot_name || ' ' || active || ' ' || coalesce(wal_status, 'none'), E'\\n')
  FROM pg_replication_slots WHERE slot_type = 'physical' AND NOT temporary";

/// The name of a member's slot. Members whose names differ only in case, or in `-`, `.` and `_`, share one, and then
/// only one of them streams.
pub fn slot_name(member: &str) -> String {
    let mut name = String::new();
    for character in member.chars().flat_map(char::to_lowercase) {
        match character {
            'a'..='z' | '0'..='9' | '_' => name.push(character),
            '-' | '.' => name.push('_'),
            other => name.push_str(&format!("u{:04}", u32::from(other))),
        }
    }
    name.truncate(NAME_MAX);
    name
}

/// A physical slot.
struct Slot {
    /// Somebody streams through it.
    active: bool,
    /// It keeps nothing, or no longer what it promised to.
    broken: bool,
}

impl Postgres {
    /// Keeps the permanent slots, and one for each of these members but oneself, and none for others that once were members. Made anew is
    /// one that keeps nothing: it has run into `max_slot_wal_keep_size`, or somebody made it without reserving WAL.
    /// What is in use stays as it is.
    ///
    /// # Errors
    /// If this is no primary. If one of them can't be made or dropped; all that can be done is done then.
    pub async fn ensure_primary_slots(&self, members: &BTreeSet<String>, by: Instant) -> Result<(), Error> {
        if self.written_timeline(by).await?.is_none() {
            return Err(Error::Unfit("a standby keeps no slots for others".to_owned()));
        }
        self.ensure_slots(members, by).await
    }

    /// The same on a server of either role. On a standby, the caller has to [advance](Postgres::advance_slot) them.
    ///
    /// # Errors
    /// If a slot cannot be created or dropped; the others are still handled.
    pub async fn ensure_slots(&self, members: &BTreeSet<String>, by: Instant) -> Result<(), Error> {
        let others = members.iter().filter(|name| **name != self.setup().name);
        let mut wanted: BTreeSet<String> = others.map(|name| slot_name(name)).collect();
        wanted.extend(self.permanent_slots());
        let mut there = self.slots(by).await?;
        let mut known = self.members_slots()?;
        known.extend(wanted.iter().cloned());
        let mut failed = self.drop_slots(&known, &wanted, &mut there, by).await.err();
        known.retain(|name| wanted.contains(name) || there.contains_key(name));
        // Before one is made: what isn't known here is never dropped again.
        self.set_members_slots(&known).await?;
        for name in wanted.iter().filter(|name| !there.contains_key(*name)) {
            let statement = format!("SELECT pg_create_physical_replication_slot({}, true)", literal(name));
            let made = self.execute("make a slot", &statement, by).await;
            failed = failed.or(made.err());
        }
        failed.map_or(Ok(()), Err)
    }

    /// Those of these members that have a slot here.
    ///
    /// # Errors
    /// If it can't be asked by the deadline.
    pub async fn members_with_slot(
        &self,
        mut members: BTreeSet<String>,
        by: Instant,
    ) -> Result<BTreeSet<String>, Error> {
        if !members.is_empty() {
            let there = self.slots(by).await?;
            members.retain(|name| there.contains_key(&slot_name(name)));
        }
        Ok(members)
    }

    /// Makes the permanent slots of a standby that are missing, and moves them to where its source has them. Drops those that it no
    /// longer needs, once nobody uses them.
    ///
    /// # Errors
    /// If source or server can't be asked, or one can't be made or moved.
    pub async fn sync_permanent_slots(&self, source: &Upstream, by: Instant) -> Result<(), Error> {
        self.leave_slots(by).await?;
        let wanted = self.permanent_slots();
        if wanted.is_empty() {
            return Ok(());
        }
        let positions = self.source_slots(source, by).await?;
        // What keeps nothing any more was just dropped, and is made anew.
        let there = self.slots(by).await?;
        let mut known = self.members_slots()?;
        known.extend(wanted.iter().cloned());
        self.set_members_slots(&known).await?;
        for (name, lsn) in positions.iter().filter(|(name, _)| wanted.contains(*name)) {
            if !there.contains_key(name) {
                let statement =
                    format!("SELECT pg_create_physical_replication_slot({}, true)", literal(name));
                self.execute("make a slot", &statement, by).await?;
            }
            self.advance_slot(name, *lsn, by).await?;
        }
        Ok(())
    }

    /// Those of users'. One of this member's own name is its slot at others.
    fn permanent_slots(&self) -> BTreeSet<String> {
        let mut slots = self.setup().permanent_slots.clone();
        slots.remove(&slot_name(&self.setup().name));
        slots
    }

    /// Drops the slots that a standby has from an earlier reign, or made for others that have gone: nothing moves them
    /// on, so they would keep WAL for ever.
    pub(crate) async fn leave_slots(&self, by: Instant) -> Result<(), Error> {
        let mut known = self.members_slots()?;
        if known.is_empty() || self.options.standby_slots {
            return Ok(());
        }
        let mut there = self.slots(by).await?;
        let permanent = self.permanent_slots();
        let dropped = self.drop_slots(&known, &permanent, &mut there, by).await;
        known.retain(|name| there.contains_key(name) || permanent.contains(name));
        self.set_members_slots(&known).await?;
        dropped
    }

    /// Drops those of the known slots that aren't wanted, or are broken, and that nobody uses.
    async fn drop_slots(
        &self,
        known: &BTreeSet<String>,
        wanted: &BTreeSet<String>,
        there: &mut BTreeMap<String, Slot>,
        by: Instant,
    ) -> Result<(), Error> {
        let is_due = |name: &String, slot: &Slot| {
            !slot.active && known.contains(name) && (slot.broken || !wanted.contains(name))
        };
        let due = there.iter().filter(|(name, slot)| is_due(name, slot)).map(|(name, _)| name.clone());
        let mut failed = None;
        for name in due.collect::<Vec<_>>() {
            let statement = format!("SELECT pg_drop_replication_slot({})", literal(&name));
            match self.execute("drop a slot", &statement, by).await {
                Ok(()) => drop(there.remove(&name)),
                Err(error) => failed = failed.or(Some(error)),
            }
        }
        failed.map_or(Ok(()), Err)
    }

    async fn slots(&self, by: Instant) -> Result<BTreeMap<String, Slot>, Error> {
        let row = self.row("look at the slots", QUESTION, by).await?;
        let text = row.into_iter().next().flatten().unwrap_or_default();
        let slots = text.lines().filter_map(|line| {
            let mut fields = line.split(' ');
            let (name, active, status) = (fields.next()?, fields.next()?, fields.next()?);
            let slot = Slot { active: active == "true", broken: matches!(status, "lost" | "none") };
            Some((name.to_owned(), slot))
        });
        Ok(slots.collect())
    }

    /// Creates this member's slot on a source before streaming. Returns whether it exists.
    pub(crate) async fn ask_for_slot(&self, source: &Upstream, by: Instant) -> bool {
        let created = self.create_slot(source, by.min(Instant::now() + ASK)).await;
        created
            .inspect_err(|error| tracing::debug!(%error, "has no slot at its source, and streams without"))
            .is_ok()
    }

    /// Makes a source retain WAL for this member from now on, before a clone or a rewind. Returns whether it does.
    pub async fn reserve_slot(&self, source: &Upstream, by: Instant) -> bool {
        let created = async {
            self.setup().write_passfile()?;
            self.create_slot(source, by).await
        };
        let warn =
            |error: &Error| tracing::warn!(%error, "no slot on the source, which may remove WAL too early");
        created.await.inspect_err(warn).is_ok()
    }

    async fn create_slot(&self, source: &Upstream, by: Instant) -> Result<(), Error> {
        const DUPLICATE_OBJECT: &str = " 42710:";
        let command =
            format!("CREATE_REPLICATION_SLOT \"{}\" PHYSICAL RESERVE_WAL", slot_name(&self.setup().name));
        match self.setup().replication_command(source, &command, by).await {
            Err(Error::Program { words, .. }) if words.contains(DUPLICATE_OBJECT) => Ok(()),
            result => result.map(drop),
        }
    }

    /// `pg_rewind` removes all slots, because their positions may lie on the abandoned history.
    pub(crate) fn warn_of_user_slots(&self) {
        let managed = self.members_slots().unwrap_or_default();
        for name in names_in(&self.setup().data_dir.join("pg_replslot")).unwrap_or_default() {
            let slot = name.to_string_lossy();
            if !managed.contains(&*slot) && !slot.starts_with("primacy_") {
                tracing::warn!(%slot, "pg_rewind removes this replication slot; create it on the leader if it is needed");
            }
        }
    }

    fn members_slots(&self) -> Result<BTreeSet<String>, Error> {
        let text = files::read(&self.setup().data_dir.join(MEMBERS))?;
        // Written as a whole, so what can't be read is somebody else's. Then no slot is known, and none is dropped.
        Ok(text.and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default())
    }

    async fn set_members_slots(&self, names: &BTreeSet<String>) -> Result<(), Error> {
        if self.members_slots()? == *names {
            return Ok(());
        }
        let text = serde_json::json!(names).to_string();
        files::write(self.setup().data_dir.join(MEMBERS), text.into_bytes()).await
    }
}

#[cfg(test)]
mod tests {
    use super::slot_name;

    #[test]
    fn a_slot_is_named_as_patroni_names_it() {
        let cases = [("postgres-0", "postgres_0"), ("Pg.Example", "pg_example"), ("a b", "au0032b")];
        for (member, slot) in cases {
            assert_eq!(slot_name(member), slot);
        }
        assert_eq!(slot_name(&"X".repeat(70)), "x".repeat(63));
    }
}
