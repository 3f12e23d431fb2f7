//! The checks of the fuzz targets `history_file` and `slot_file`.

use crate::datadir::slot_file::SlotFile;
use crate::datadir::timelines::{ancestors, history};

/// Parses the input as a timeline history file. Each ancestor's file is a shorter prefix of it.
pub fn history_file(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let forks = history(3, &text);
    assert!(forks.contains_key(&3) && forks.len() <= text.lines().count() + 1);
    for (ancestor, beginning) in ancestors(&text) {
        assert!(ancestor > 1 && text.starts_with(beginning) && beginning.len() < text.len());
    }
}

/// Parses the input as a slot's state file, and as the contents of one with a valid checksum. A changed file stays valid.
pub fn slot_file(bytes: &[u8]) {
    for mut file in [bytes.to_vec(), SlotFile::with_header(bytes)].into_iter().filter_map(SlotFile::parse) {
        let fields = |file: &SlotFile| (file.restart_lsn(), file.two_phase_lsn());
        let before = fields(&file);
        assert!(!file.plugin().contains('\0'));
        for synced in [true, false] {
            file.set_synced(synced);
            assert_eq!(SlotFile::parse(file.bytes().to_vec()).as_ref().map(fields), Some(before));
        }
    }
}

#[test]
fn checks_hold_for_valid_files() {
    history_file(b"1\t0/3000000\tno recovery target specified\n\n2\t0/5000060\treason\n");
    let mut slot = [0; 192];
    (slot[0], slot[72]) = (5, 1);
    assert!(SlotFile::parse(SlotFile::with_header(&slot)).is_some());
    slot_file(&slot);
}
