//! Removes the settings and replication slots that Stolon or pg_auto_failover has left in a stopped data directory.
//!
//! Their standbys had other names. Commits would wait for those names forever, and their slots would retain WAL forever.

use crate::error::Error;
use crate::handle::Postgres;
use crate::util::dirs::entry_names;
use crate::util::files;
use crate::util::parser::assignment;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

const AUTO_CONF: &str = "postgresql.auto.conf";
const AUTO_FAILOVER_CONF: &str = "postgresql-auto-failover.conf";

/// The files in which the two managers set parameters.
const FILES: [&str; 4] =
    ["postgresql.conf", AUTO_FAILOVER_CONF, "postgresql-auto-failover-standby.conf", AUTO_CONF];

/// The parameters that both managers set according to a member's role. `primary_conninfo` may contain a password.
const ROLE_PARAMETERS: [&str; 3] = ["primary_conninfo", "primary_slot_name", "synchronous_standby_names"];

/// pg_auto_failover also sets these with `ALTER SYSTEM` when the role changes.
const AUTO_FAILOVER_ALTERED: [&str; 2] = ["default_transaction_read_only", "synchronous_commit"];

/// The traces of another manager in a data directory.
#[derive(Clone, Debug)]
pub struct Leftovers {
    /// The manager's name.
    pub manager: &'static str,
    /// The parameters to remove, each with its file.
    pub parameters: BTreeSet<(PathBuf, String)>,
    /// The replication slots to drop.
    pub slots: Vec<String>,
    /// `postgresql.auto.conf` is a link to `/dev/null`, with which Stolon disables `ALTER SYSTEM`.
    pub disables_alter_system: bool,
    data_dir: PathBuf,
}

impl Postgres {
    /// The traces of Stolon or pg_auto_failover; `None` if neither has managed the data directory.
    ///
    /// # Errors
    /// If a file cannot be read.
    pub fn leftovers(&self) -> Result<Option<Leftovers>, Error> {
        let settings = self.setup();
        let data_dir = settings.data_dir.clone();
        let disables_alter_system =
            fs::read_link(data_dir.join(AUTO_CONF)).is_ok_and(|to| to == Path::new("/dev/null"));
        let (manager, slot_prefix) = if disables_alter_system {
            ("Stolon", "stolon_")
        } else if files::exists(&data_dir.join(AUTO_FAILOVER_CONF))? {
            ("pg_auto_failover", "pgautofailover_standby")
        } else {
            return Ok(None);
        };
        let mut parameters = BTreeSet::new();
        for file in FILES {
            let is_managed = |name: &String| {
                ROLE_PARAMETERS.contains(&&**name)
                    || file == AUTO_CONF && AUTO_FAILOVER_ALTERED.contains(&&**name)
            };
            let path = data_dir.join(file);
            let text = files::read_bytes(&data_dir.join(file))?;
            let names = text.split(|byte| *byte == b'\n').filter_map(name_in).filter(is_managed);
            parameters.extend(names.map(|name| (path.clone(), name)));
        }
        let slots = entry_names(&data_dir.join("pg_replslot"))?
            .into_iter()
            .filter_map(|name| name.into_string().ok());
        let mut slots: Vec<_> = slots
            .filter(|name| name.starts_with(slot_prefix) && !settings.permanent_slots.contains(name))
            .collect();
        slots.sort();
        Ok(Some(Leftovers { manager, parameters, slots, disables_alter_system, data_dir }))
    }
}

impl Leftovers {
    /// Removes them. PostgreSQL must be stopped.
    ///
    /// # Errors
    /// If a file cannot be changed. A repeated adoption removes the rest.
    pub fn remove(&self) -> Result<(), Error> {
        for (path, name) in &self.parameters {
            let text = files::read_bytes(path)?;
            let kept = text
                .split_inclusive(|byte| *byte == b'\n')
                .filter(|line| name_in(line).as_ref() != Some(name));
            files::replace(path, &kept.flatten().copied().collect::<Vec<_>>())?;
        }
        self.slots.iter().try_for_each(|slot| remove_slot(&self.data_dir, slot))?;
        // The link is replaced last, because it identifies a data directory of Stolon.
        if self.disables_alter_system { files::replace(&self.data_dir.join(AUTO_CONF), b"") } else { Ok(()) }
    }
}

fn name_in(line: &[u8]) -> Option<String> {
    assignment(&String::from_utf8_lossy(line)).map(|(name, _)| name)
}

/// Drops a slot of a stopped server as PostgreSQL does: a directory that ends in `.tmp` is deleted at the next start.
pub(super) fn remove_slot(data_dir: &Path, name: &str) -> Result<(), Error> {
    let path = data_dir.join("pg_replslot").join(name);
    if !files::exists(&path)? {
        return Ok(());
    }
    let dropped = path.with_extension("tmp");
    let removed = fs::rename(&path, &dropped).and_then(|()| fs::remove_dir_all(&dropped));
    removed.map_err(Error::io(format!("drop the replication slot {}", path.display())))?;
    files::sync_parent(&path)
}
