//! The checks of the fuzz targets `history_file`, `recovery_log`, `slot_file` and `upgrade_manifest`.

use crate::datadir::slot_file::SlotFile;
use crate::datadir::timelines::{ancestors, history};
use crate::major::bundle::Manifest;
use crate::recovery::end_check::EndCheck;
use std::collections::BTreeMap;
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

/// Parses the input, with `|` for a line break, as the name of the last archived segment and the log of a recovery. A recovery
/// that has not asked for the next segment fails, whatever its log says.
pub fn recovery_log(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes).replace('|', "\n");
    let Some((segment, log)) = text.split_once('\n') else { return };
    let mut parameters = BTreeMap::from([(EndCheck::PARAMETER.to_owned(), segment.to_owned())]);
    let Ok(check) = EndCheck::prepare(&mut parameters, Path::new("/nonexistent"), 16 << 20) else { return };
    let check = check.expect("the parameter is set");
    assert!(check.obstacle(log).is_none_or(|text| text.contains("segment")));
    check.verify(log).expect_err("an early end");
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
    include_str!("../../../tests/fuzz/seeds/recovery_log")
        .lines()
        .for_each(|line| recovery_log(line.as_bytes()));
    let mut slot = [0; 192];
    slot[0] = 5;
    slot[72] = 1;
    assert!(SlotFile::parse(SlotFile::with_header(&slot)).is_some());
    slot_file(&slot);
    upgrade_manifest(include_bytes!("../../fixtures/v1-0.3.0/data.upgrade/bundle"));
}
