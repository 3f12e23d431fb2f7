//! The file `pg_replslot/NAME/state`, which is `ReplicationSlotOnDisk` in PostgreSQL's source. The fields read here have the
//! same offsets in all supported versions.

use crate::error::Error;
use crate::handle::Postgres;
use crate::util::dirs::entry_names;
use crate::util::files;
use std::fs;
use std::path::Path;

const MAGIC: u32 = 0x0105_1CA1;
const CHECKSUM_AT: usize = 4;
/// The checksum covers everything from the version on.
const VERSION_AT: usize = 8;
const DATABASE_AT: usize = 80;
const PERSISTENCY_AT: usize = 84;
const RESTART_LSN_AT: usize = 96;
const TWO_PHASE_LSN_AT: usize = 120;
const TWO_PHASE_AT: usize = 128;
const PLUGIN_AT: usize = 129;

/// The version that PostgreSQL 17 and 18 write, and the offsets of the flags that they added.
const FAILOVER_VERSION: u32 = 5;
const SYNCED_AT: usize = 193;
const FAILOVER_AT: usize = 194;

/// The state of a persistent logical slot, with a valid checksum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SlotFile(Vec<u8>);

impl SlotFile {
    /// Returns `None` for a damaged file, a physical slot, or a slot that is still being created.
    pub(crate) fn parse(bytes: Vec<u8>) -> Option<SlotFile> {
        let file = SlotFile(bytes);
        (file.is_intact() && file.is_logical() && file.is_persistent()).then_some(file)
    }

    /// Prepends the magic number and the checksum.
    #[cfg(any(test, fuzzing))]
    pub(crate) fn with_header(contents: &[u8]) -> Vec<u8> {
        [&MAGIC.to_ne_bytes()[..], &crc32c(contents).to_ne_bytes(), contents].concat()
    }

    fn is_intact(&self) -> bool {
        self.0.len() > TWO_PHASE_AT
            && self.word(0) == MAGIC
            && self.word(CHECKSUM_AT) == crc32c(&self.0[VERSION_AT..])
    }

    fn is_logical(&self) -> bool {
        self.word(DATABASE_AT) != 0
    }

    fn is_persistent(&self) -> bool {
        self.word(PERSISTENCY_AT) == 0
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.0
    }

    pub(crate) fn restart_lsn(&self) -> u64 {
        self.lsn(RESTART_LSN_AT)
    }

    /// With the `two_phase` option, the position from which transactions are decoded at their `PREPARE`.
    pub(crate) fn two_phase_lsn(&self) -> Option<u64> {
        (self.0[TWO_PHASE_AT] != 0).then(|| self.lsn(TWO_PHASE_LSN_AT))
    }

    /// Sets whether PostgreSQL's slot synchronization maintains a failover slot. It refuses to take over a slot without
    /// this flag, and nothing else can advance a slot that has it. Any other slot loses the flag, which a promoted server keeps.
    pub(crate) fn set_synced(&mut self, synced: bool) {
        if self.word(VERSION_AT) == FAILOVER_VERSION && self.0.len() > FAILOVER_AT {
            self.0[SYNCED_AT] = (synced && self.0[FAILOVER_AT] == 1).into();
            let checksum = crc32c(&self.0[VERSION_AT..]);
            self.0[CHECKSUM_AT..VERSION_AT].copy_from_slice(&checksum.to_ne_bytes());
        }
    }

    pub(crate) fn plugin(&self) -> String {
        let name = self.0[PLUGIN_AT..].split(|byte| *byte == 0).next().unwrap_or_default();
        String::from_utf8_lossy(name).into_owned()
    }

    fn lsn(&self, at: usize) -> u64 {
        u64::from_ne_bytes(std::array::from_fn(|index| self.0[at + index]))
    }

    fn word(&self, at: usize) -> u32 {
        u32::from_ne_bytes(std::array::from_fn(|index| self.0[at + index]))
    }
}

/// A persistent replication slot in the data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredSlot {
    /// The slot's name.
    pub name: String,
    /// It is a logical slot.
    pub is_logical: bool,
    /// With the `two_phase` option, the position from which transactions are decoded at their `PREPARE`.
    pub two_phase_lsn: Option<u64>,
    /// The oldest WAL position that it retained when it was last saved; 0 if none.
    pub restart_lsn: u64,
    /// The OID of its database; 0 for a physical slot.
    pub(crate) database_oid: u32,
    /// Its output plugin; empty for a physical slot.
    pub(crate) plugin: String,
}

impl Postgres {
    /// The slots that would exist after a restart. The server need not be running.
    ///
    /// # Errors
    /// If a slot's state file is unreadable or damaged.
    pub fn stored_slots(&self) -> Result<Vec<StoredSlot>, Error> {
        let directory = self.setup().data_dir.join("pg_replslot");
        let mut slots = Vec::new();
        for entry in entry_names(&directory)? {
            let name = entry.to_string_lossy().into_owned();
            // PostgreSQL ignores files here, and deletes the directories of incomplete slots.
            if name.ends_with(".tmp") || !directory.join(&entry).is_dir() {
                continue;
            }
            let file = SlotFile(files::read_bytes(&directory.join(&entry).join("state"))?);
            if !file.is_intact() {
                return Err(Error::Unfit(format!("the state file of slot {name} is missing or damaged")));
            }
            if file.is_persistent() {
                slots.push(StoredSlot {
                    name,
                    is_logical: file.is_logical(),
                    two_phase_lsn: file.two_phase_lsn(),
                    restart_lsn: file.restart_lsn(),
                    database_oid: file.word(DATABASE_AT),
                    plugin: file.plugin(),
                });
            }
        }
        Ok(slots)
    }
}

/// Whether the data directory has a logical slot.
pub(crate) fn has_logical_slot(data_dir: &Path) -> bool {
    let mut slots = fs::read_dir(data_dir.join("pg_replslot")).into_iter().flatten().flatten();
    slots.any(|slot| fs::read(slot.path().join("state")).ok().and_then(SlotFile::parse).is_some())
}

fn crc32c(bytes: &[u8]) -> u32 {
    const POLYNOMIAL: u32 = 0x82F6_3B78;
    let shift = |crc: u32, _| (crc >> 1) ^ ((crc & 1) * POLYNOMIAL);
    !bytes.iter().fold(!0, |crc, byte| (0..8).fold(crc ^ u32::from(*byte), shift))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksum_is_crc32c() {
        assert_eq!(crc32c(b"123456789"), 0xE306_9283);
    }

    #[test]
    fn short_or_damaged_file_is_refused() {
        let damaged = [&MAGIC.to_ne_bytes()[..], &[1; 196]].concat();
        assert_eq!([Vec::new(), damaged].map(SlotFile::parse), [None, None]);
    }
}
