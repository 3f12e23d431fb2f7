//! Finds a restore point in the archived WAL. No catalog records their positions.

use super::pgbackrest::PgBackRest;
use super::plan::Lineage;
use super::{Progress, process};
use anyhow::bail;
use primacy_postgres::{format_lsn, parse_lsn, segment_name};
use rustix::process::Signal;
use std::path::Path;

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
        let (mut others, mut later) = (Vec::new(), None);
        for number in lineage.segments().rev().take_while(|number| *number >= first) {
            let segment = lineage.segment_name(number);
            progress(&format!("searching the archive for the restore point: segment {segment}"));
            let timeline = lineage.timeline_of(number);
            let (path, next) = (
                self.scratch.join(&segment),
                self.scratch.join(segment_name(timeline, (number + 1) * size, size)),
            );
            let (data_dir, to) = (format!("--pg1-path={}", self.data_dir.display()), path.to_string_lossy());
            self.tool
                .output(self.tool.command(&["archive-get", "--no-archive-async", &data_dir, &segment, &to]))
                .await?;
            // pg_waldump reads the files of one timeline.
            later.replace(path).map(|later| std::fs::rename(later, &next)).transpose()?;
            let mut dump = process::command(self.waldump, Some(Signal::TERM));
            dump.args(["--rmgr=XLOG", "--path"]).arg(self.scratch).arg(format!("--timeline={timeline}"));
            dump.args([
                "--start",
                &format_lsn(number * size),
                "--end",
                &format_lsn((number + 1) * size + OVERLAP),
            ]);
            let mut found = Vec::new();
            // It reports an error where the files end.
            let _ = process::run(&mut dump, |line| found.extend(restore_point(line))).await?;
            crate::host::files::if_exists(std::fs::remove_file(next))?;
            if let Some((lsn, _)) = found.iter().rfind(|(_, found)| found == name) {
                later.map(std::fs::remove_file).transpose()?;
                return Ok(*lsn);
            }
            // Backups and restores create restore points of their own.
            let is_users = |name: &String| !name.starts_with("pgBackRest") && !name.starts_with("primacy ");
            others.extend(found.into_iter().rev().map(|(_, name)| name).filter(is_users));
            others.dedup();
            others.truncate(NAMES_MAX);
        }
        bail!(
            "the archive has no restore point {name:?} after the oldest backup; the newest ones are {others:?}"
        )
    }
}

/// The position and the name in a line of `pg_waldump`.
fn restore_point(line: &str) -> Option<(u64, String)> {
    let (header, name) = line.split_once("desc: RESTORE_POINT ")?;
    Some((parse_lsn(header.split_once("lsn: ")?.1.split(',').next()?)?, name.to_owned()))
}
