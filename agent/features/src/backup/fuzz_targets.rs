//! The checks of the fuzz targets `backup_catalog` and `backup_output`.

use super::catalog::{Archive, Stanza, timeline_of};
use super::checksums::find_damage;
use super::fallback::find_holder;
use super::labels::time_zone;
use super::restore_plan::Lineage;
use super::restore_points::RestorePoint;
use super::target::Target;

/// Parses a stanza from `pgbackrest info`, and after each `|` a target, the name of a segment, or a history
/// file with its name. A planned recovery begins with a backup before its target.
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
        if lineage.concurrent_wal().is_some() {
            lineage.require_one_history(&stanza.backups).expect_err("two histories");
        }
        match (lineage.plan(&target), target) {
            (Ok(plan), Target::Time(time)) => assert!(plan.backup.ended < time.as_second()),
            (Ok(plan), Target::Lsn(lsn)) => assert!(plan.backup.stop_lsn <= lsn),
            _ => {}
        }
    }
}

/// Parses the input, with `|` for a line break, as the output of pgBackRest's `verify` and `restore`, as a
/// line of `pg_waldump`, and as the label of a backup. Only the status `ok` passes a check.
pub fn backup_output(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes).replace('|', "\n");
    if let Ok(None) = find_damage(&text) {
        assert!(text.lines().any(|line| line == "status: ok"));
    }
    if let Some(holder) = find_holder(&text, "main", "1F_2I") {
        assert!(holder.starts_with(|c: char| c.is_ascii_digit()) && !holder.contains('/'));
    }
    if let Some(point) = RestorePoint::parse(&text) {
        assert!(text.ends_with(&point.name));
    }
    let zone = time_zone(Some(&text), 1_800_000_000);
    let hours: u64 = zone.trim_start_matches("UTC-").parse().expect("an offset");
    assert!(hours <= 24);
}
