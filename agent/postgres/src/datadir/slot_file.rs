//! The file `pg_replslot/NAME/state`, which is `ReplicationSlotOnDisk` in PostgreSQL's source. The fields read here have the
//! same offsets in all supported versions.

use std::fs;
use std::path::Path;

const MAGIC: u32 = 0x0105_1CA1;
const CHECKSUM_AT: usize = 4;
/// The checksum covers everything from the version on.
const VERSION_AT: usize = 8;
const DATABASE_AT: usize = 80;
const PERSISTENCY_AT: usize = 84;
const RESTART_LSN_AT: usize = 96;

/// The version that PostgreSQL 17 and 18 write, and the offsets of the flags that they added.
const FAILOVER_VERSION: u32 = 5;
const SYNCED_AT: usize = 193;
const FAILOVER_AT: usize = 194;

/// The state of a persistent logical slot, with a valid checksum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SlotFile(Vec<u8>);

impl SlotFile {
    /// Returns `None` for a damaged file, a physical slot, or a slot that is still being created.
    pub fn parse(bytes: Vec<u8>) -> Option<SlotFile> {
        let file = SlotFile(bytes);
        let is_valid = file.0.len() >= RESTART_LSN_AT + 8
            && file.word(0) == MAGIC
            && file.word(CHECKSUM_AT) == crc32c(&file.0[VERSION_AT..])
            && file.word(DATABASE_AT) != 0
            && file.word(PERSISTENCY_AT) == 0;
        is_valid.then_some(file)
    }

    pub fn bytes(&self) -> &[u8] {
        &self.0
    }

    pub fn restart_lsn(&self) -> u64 {
        u64::from_ne_bytes(std::array::from_fn(|index| self.0[RESTART_LSN_AT + index]))
    }

    /// Sets whether PostgreSQL's slot synchronization maintains a failover slot. It refuses to take over a slot without
    /// this flag, and nothing else can advance a slot that has it. Other slots are not changed.
    pub fn set_synced(&mut self, synced: bool) {
        if self.word(VERSION_AT) == FAILOVER_VERSION && self.0.get(FAILOVER_AT) == Some(&1) {
            self.0[SYNCED_AT] = synced.into();
            let checksum = crc32c(&self.0[VERSION_AT..]);
            self.0[CHECKSUM_AT..VERSION_AT].copy_from_slice(&checksum.to_ne_bytes());
        }
    }

    fn word(&self, at: usize) -> u32 {
        u32::from_ne_bytes(std::array::from_fn(|index| self.0[at + index]))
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
