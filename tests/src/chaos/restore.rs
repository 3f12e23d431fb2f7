//! Checks that the first backup of a chaos run restores with every acknowledged row.

use std::collections::HashSet;

use anyhow::{Context, Result, ensure};

use crate::client::Ack;
use crate::lab::Lab;
use crate::lab::backup::Archive;
use crate::lab::shell::{Shell, wait_until};
use crate::network::NODES;
use crate::system::time::Timestamp;

/// Seconds without a new file after which the archive is considered stuck. The archiver retries every 60 s.
const STALL: u64 = 150;

/// The lab uses the default segment size.
const SEGMENT_BYTES: u64 = 16 << 20;
const SEGMENTS_PER_ID: u64 = (1 << 32) / SEGMENT_BYTES;

/// The backup taken before the first fault.
#[derive(Debug)]
pub(super) struct FirstBackup {
    archive: Archive,
    label: String,
    first_segment: u64,
}

impl FirstBackup {
    pub(super) fn take(archive: Archive, primary: &Shell) -> Result<FirstBackup> {
        let (_, first_segment) = switch_segment(primary)?;
        Ok(FirstBackup { label: archive.backup(primary)?, archive, first_segment })
    }

    /// Waits for archiving to catch up, restores the backup and checks that it has all `rows`. Returns a
    /// shell for the restored server.
    pub(super) fn verify(
        &self,
        lab: &Lab,
        primary: &Shell,
        rows: &[Ack],
        log: &mut dyn FnMut(&str),
    ) -> Result<Shell> {
        let (timeline, last) = switch_segment(primary)?;
        let history = if timeline > 1 {
            primary.sh(&format!("cat data/pg_wal/{timeline:08X}.history"))?
        } else {
            String::new()
        };
        let required = required_files(&history, timeline, self.first_segment..=last);
        let start = Timestamp::now();
        let missing = self.drain(required.clone());
        let (total, waited) = (required.len(), Timestamp::now().since(start));
        log(&format!(
            "archive: {} of {total} required files up to timeline {timeline}, after {waited:.0} s",
            total - missing.len()
        ));
        for file in &missing {
            log(&format!("  not archived: {file}; on the nodes: {}", locate(lab, file)));
        }
        let gaps = if missing.is_empty() { "no file".to_owned() } else { missing.join(" ") };
        let restored =
            self.archive.restore(&self.label).with_context(|| format!("the archive lacks {gaps}"))?;
        let ids: HashSet<i64> =
            restored.sql("SELECT id FROM lab_rows")?.lines().map(str::parse).collect::<Result<_, _>>()?;
        let lost = rows.iter().filter(|row| !ids.contains(&row.id)).count();
        log(&format!(
            "restore of backup {}: {} of {} acknowledged rows",
            self.label,
            rows.len() - lost,
            rows.len()
        ));
        ensure!(
            lost == 0 && missing.is_empty(),
            "the restore lacks {lost} acknowledged rows; the archive lacks {gaps}"
        );
        Ok(restored)
    }

    /// Waits until the `pending` files are in the archive, for as long as new files keep arriving. Returns
    /// those that are still missing.
    fn drain(&self, mut pending: Vec<String>) -> Vec<String> {
        loop {
            let files = self.archive.files();
            pending.retain(|file| !files.contains(file));
            if pending.is_empty()
                || wait_until("a new file", STALL, || Ok(self.archive.files() != files)).is_err()
            {
                return pending;
            }
        }
    }
}

/// Finishes the current segment, and returns its timeline and number.
fn switch_segment(primary: &Shell) -> Result<(u64, u64)> {
    let name = crate::lab::backup::switch_wal(primary)?;
    let part =
        |at: usize| name.get(at..at + 8).and_then(hex).with_context(|| format!("not a segment name: {name}"));
    Ok((part(0)?, part(8)? * SEGMENTS_PER_ID + part(16)?))
}

fn hex(digits: &str) -> Option<u64> {
    u64::from_str_radix(digits, 16).ok()
}

/// The files that recovery reads to reach `timeline`, whose history file is `history`.
fn required_files(history: &str, timeline: u64, segments: std::ops::RangeInclusive<u64>) -> Vec<String> {
    let end = |line: &str| -> Option<(u64, u64)> {
        let mut fields = line.split_whitespace();
        let (parent, (high, low)) = (fields.next()?.parse().ok()?, fields.next()?.split_once('/')?);
        Some((parent, (hex(high)? << 32 | hex(low)?) / SEGMENT_BYTES))
    };
    let ends: Vec<_> = history.lines().filter_map(end).collect();
    let segments = segments.map(|segment| {
        // The segment that contains a timeline switch is read from the newer timeline.
        let owner = ends.iter().find(|(_, end)| segment < *end).map_or(timeline, |(parent, _)| *parent);
        format!("{owner:08X}{:08X}{:08X}", segment / SEGMENTS_PER_ID, segment % SEGMENTS_PER_ID)
    });
    // Recovery probes history files in order, and takes the last one before a gap for the latest timeline.
    (2..=timeline).map(|number| format!("{number:08X}.history")).chain(segments).collect()
}

/// Lists the copies and status files of a WAL file on all nodes.
fn locate(lab: &Lab, file: &str) -> String {
    let find = format!("find . -name '{file}*' -printf '%P '");
    NODES
        .map(|host| format!("{host} [{}]", Shell::new(&lab.name, host).sh(&find).unwrap_or_default()))
        .join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn required_files_follow_the_history_and_include_skipped_timelines() {
        let files = required_files("1\t0/FF0000A0\treason\n\n2\t1/0\treason\n", 4, 254..=256);
        assert_eq!(files[..3], ["00000002.history", "00000003.history", "00000004.history"]);
        assert_eq!(
            files[3..],
            ["0000000100000000000000FE", "0000000200000000000000FF", "000000040000000100000000"]
        );
    }
}
