//! The checks of the fuzz targets `backup_catalog` and `page_list`.

use crate::backup::catalog::{Archive, Stanza, timeline_of};
use crate::backup::plan::Lineage;
use crate::backup::target::Target;
use crate::warming::pages::PageList;
use std::path::Component;

/// Parses a stanza from `pgbackrest info`, and after each `|` a target, the name of a segment, or a history file with its name. A
/// planned recovery begins with a backup before its target.
pub fn backup_catalog(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let mut parts = text.split('|');
    let info = parts.next().and_then(|json| serde_json::from_str(json).ok());
    let Some(stanza) = info.as_ref().and_then(Stanza::parse) else { return };
    let mut archive = Archive::of(&stanza);
    for (part, archived) in parts.clone().zip(1_800_000_000..) {
        match timeline_of(part).zip(part.split_once(".history ")) {
            Some((timeline, (_, history))) => {
                archive.add_history(timeline, &history.replace(';', "\n"), archived)
            }
            None => archive.add_segment(part, archived),
        }
    }
    for target in parts.filter_map(|part| part.parse().ok()) {
        let lineage = Lineage::choose(&archive, &stanza.backups, None, &target);
        assert!(lineage.ranges().iter().all(|range| range.from <= range.to));
        match (lineage.plan(&target), target) {
            (Ok(plan), Target::Time(time)) => assert!(plan.backup.ended < time.as_second()),
            (Ok(plan), Target::Lsn(lsn)) => assert!(plan.backup.stop_lsn <= lsn),
            _ => {}
        }
    }
}

/// Parses the input as a list of pages. It names only files inside the data directory, and no more bytes than its size.
pub fn page_list(bytes: &[u8]) {
    let Some(list) = PageList::parse(String::from_utf8_lossy(bytes).replace(';', "\n")) else { return };
    let mut listed = 0;
    for (segment, range) in list.ranges() {
        let path = segment.path(Some).expect("a path");
        assert!(path.components().all(|part| matches!(part, Component::Normal(_))));
        listed += range.end - range.start;
    }
    assert!(listed <= list.size());
}

#[test]
fn checks_hold_for_the_seeds() {
    let seeds = |name| {
        let path = format!("{}/../../tests/fuzz/seeds/{name}", env!("CARGO_MANIFEST_DIR"));
        std::fs::read_to_string(path).expect(name)
    };
    seeds("backup_catalog").lines().for_each(|line| backup_catalog(line.as_bytes()));
    seeds("page_list").lines().for_each(|line| page_list(line.as_bytes()));
}
