//! The checks of the fuzz targets `history_file`, `slot_file` and `upgrade_manifest`.

use crate::datadir::slot_file::SlotFile;
use crate::datadir::timelines::{ancestors, history};
use crate::major::bundle::Manifest;
use std::path::{Component, Path};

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

/// Parses the input as the first line of an upgrade's bundle. It names nothing outside the data directory and the tablespace 16396.
pub fn upgrade_manifest(bytes: &[u8]) {
    let Ok(manifest) = Manifest::parse(bytes, &["16396".to_owned()].into()) else { return };
    for path in manifest.paths() {
        assert!(Path::new(path).components().all(|part| matches!(part, Component::Normal(_))));
        assert!(!path.starts_with("pg_tblspc/") || path.starts_with("pg_tblspc/16396/PG_"));
    }
}

#[test]
fn checks_hold_for_valid_files() {
    history_file(b"1\t0/3000000\tno recovery target specified\n\n2\t0/5000060\treason\n");
    let mut slot = [0; 192];
    slot[0] = 5;
    slot[72] = 1;
    assert!(SlotFile::parse(SlotFile::with_header(&slot)).is_some());
    slot_file(&slot);
    upgrade_manifest(include_bytes!("../../fixtures/v1-0.3.0/data.upgrade/bundle"));
}
