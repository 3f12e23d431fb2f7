//! Finds a restore point in the archived WAL. No catalog records their positions.

use super::pgbackrest::PgBackRest;
use super::restore_plan::Lineage;
use super::{Progress, process};
use anyhow::bail;
use primacy_postgres::{format_lsn, parse_lsn, segment_name};
use rustix::process::Signal;
use std::path::{Path, PathBuf};

/// How far the search of one segment continues into the next, for a record that spans both.
const OVERLAP: u64 = 8_192;
/// The number of other names that an error lists.
const NAMES_MAX: usize = 10;

/// The programs and directories of a search.
pub(super) struct Search<'a> {
    pub tool: &'a PgBackRest,
    pub waldump: &'a Path,
    /// This member's data directory, by which pgBackRest identifies the database.
    pub data_dir: &'a Path,
    /// An existing directory for two segments.
    pub scratch: &'a Path,
}

impl Search<'_> {
    /// The position of the newest restore point named `name`.
    pub(super) async fn find(
        &self,
        lineage: &Lineage<'_>,
        name: &str,
        progress: Progress<'_>,
    ) -> anyhow::Result<u64> {
        let size = lineage.archive.segment_size;
        let first = lineage.backups.first().map_or(u64::MAX, |oldest| oldest.stop_lsn / size);
        let mut others = Vec::new();
        // The file of the segment after the one that is searched.
        let mut later: Option<PathBuf> = None;
        for number in lineage.segments().rev().take_while(|number| *number >= first) {
            let segment = lineage.segment_name(number);
            progress(&format!("searching the archive for the restore point: segment {segment}"));
            let path = self.fetch(&segment).await?;
            // pg_waldump reads the files of one timeline.
            let timeline = lineage.timeline_of(number);
            let next = self.scratch.join(segment_name(timeline, (number + 1) * size, size));
            if let Some(later) = &later {
                std::fs::rename(later, &next)?;
            }
            let found = self.dump(timeline, number * size, (number + 1) * size + OVERLAP).await?;
            primacy_os::text_files::if_exists(std::fs::remove_file(next))?;
            if let Some(point) = found.iter().rfind(|point| point.name == name) {
                std::fs::remove_file(path)?;
                return Ok(point.lsn);
            }
            later = Some(path);
            // Backups and restores create restore points of their own.
            let is_users = |name: &String| !name.starts_with("pgBackRest") && !name.starts_with("primacy ");
            others.extend(found.into_iter().rev().map(|point| point.name).filter(is_users));
            others.dedup();
            others.truncate(NAMES_MAX);
        }
        bail!(
            "the archive has no restore point {name:?} after the oldest backup; the newest ones are \
             {others:?}"
        )
    }

    /// Copies a segment from the archive to the scratch directory.
    async fn fetch(&self, segment: &str) -> anyhow::Result<PathBuf> {
        let path = self.scratch.join(segment);
        let data_dir = format!("--pg1-path={}", self.data_dir.display());
        let to = path.to_string_lossy();
        let command = self.tool.command(&["archive-get", "--no-archive-async", &data_dir, segment, &to]);
        self.tool.output(command).await?;
        Ok(path)
    }

    /// The restore points between two positions, oldest first.
    async fn dump(&self, timeline: u32, start: u64, end: u64) -> anyhow::Result<Vec<RestorePoint>> {
        let mut dump = process::command(self.waldump, Some(Signal::TERM));
        dump.args(["--rmgr=XLOG", "--path"]).arg(self.scratch).arg(format!("--timeline={timeline}"));
        dump.args(["--start", &format_lsn(start), "--end", &format_lsn(end)]);
        let mut found = Vec::new();
        // It reports an error where the files end.
        let _ = process::run(&mut dump, |line| found.extend(RestorePoint::parse(line))).await?;
        Ok(found)
    }
}

pub(super) struct RestorePoint {
    lsn: u64,
    pub name: String,
}

impl RestorePoint {
    /// Reads a line of `pg_waldump`.
    pub(super) fn parse(line: &str) -> Option<RestorePoint> {
        let (header, name) = line.split_once("desc: RESTORE_POINT ")?;
        let (_, rest) = header.split_once("lsn: ")?;
        let lsn = parse_lsn(rest.split(',').next()?)?;
        Some(RestorePoint { lsn, name: name.to_owned() })
    }
}
