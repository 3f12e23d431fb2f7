//! Gives a copy a timeline and the information that it needs to become the cluster's data.

use super::copy::{Copy, Origin};
use super::manifest::Tablespace;
use super::restore_plan::Plan;
use anyhow::Context as _;
use primacy_core::{Epoch, Lsn, Position};
use primacy_os::{random, text_files};
use primacy_postgres::parse_lsn;
use std::collections::BTreeMap;
use std::path::PathBuf;

/// A copy skips at least this many timeline numbers, and fewer than twice as many. The cluster goes on using
/// the next ones.
const SKIPPED: u32 = 32;

/// The reason in the history file of a recovery to the end of the WAL, and of a promotion.
const NO_TARGET: &str = "no recovery target specified";

/// Makes the recovery of `copy` begin a timeline well above `used`, and returns its number. PostgreSQL takes
/// the number after the last history file, so empty ones are created as placeholders.
pub(super) fn skip_timelines(copy: &Copy, plan: &Plan, used: u32) -> anyhow::Result<u32> {
    let skipped = SKIPPED + u32::try_from(random::nonzero_u64()? % u64::from(SKIPPED))?;
    let timeline = used.max(plan.timeline) + skipped + 1;
    // PostgreSQL would also fetch the placeholder of each number between the backup's timeline and the
    // plan's.
    let passed = (plan.backup.timeline + 1..plan.timeline).filter(|number| !plan.ancestors.contains(number));
    for skipped in passed.chain(plan.timeline + 1..timeline) {
        std::fs::File::create(history_path(copy, skipped))?;
    }
    Ok(timeline)
}

/// The `restore_command` that runs `command` except for the placeholders, which are not looked up in the
/// archive.
pub(super) fn keeping_placeholders(command: &str) -> String {
    format!("if [ -e pg_wal/%f ] && [ ! -s pg_wal/%f ]; then exit 1; fi; {command}")
}

fn history_path(copy: &Copy, timeline: u32) -> PathBuf {
    copy.data().join(format!("pg_wal/{timeline:08X}.history"))
}

/// The end of the WAL that a copy has replayed before it began `timeline`.
pub(super) fn fork(copy: &Copy, timeline: u32) -> anyhow::Result<Position> {
    let path = history_path(copy, timeline);
    let history = text_files::read(&path)?;
    let last = history.trim_end().lines().last().unwrap_or_default();
    let mut fields = last.split('\t');
    let fork = fields.next().and_then(|it| it.parse().ok()).zip(fields.next().and_then(parse_lsn));
    let (parent, lsn) = fork.with_context(|| format!("{} has no switch point", path.display()))?;
    Ok(Position { epoch: Epoch(parent), lsn: Lsn(lsn) })
}

/// Describes a copy that has begun `timeline`.
pub(super) fn describe(
    copy: &Copy,
    tablespaces: &[Tablespace],
    system: u64,
    timeline: u32,
) -> anyhow::Result<Origin> {
    let fork = fork(copy, timeline)?;
    let path = history_path(copy, timeline);
    let history = text_files::read(&path)?;
    // The cluster commits after that end, so the choice of a timeline for a later restore must see a recovery
    // here.
    if let Some(start) = history.trim_end().strip_suffix(NO_TARGET) {
        text_files::replace(&path, &format!("{start}at the end of the archive\n"), text_files::PRIVATE)?;
    }
    Ok(Origin { system, timeline, fork, last_commit: None, tablespaces: places(copy, tablespaces) })
}

/// The directories that the `tablespaces` of `copy` had when the backup was taken.
fn places(copy: &Copy, tablespaces: &[Tablespace]) -> BTreeMap<String, PathBuf> {
    let links = copy.data().join("pg_tblspc");
    let place = |tablespace: &Tablespace| {
        let oid = tablespace.oid.to_string();
        let version = text_files::list(&links.join(&oid)).ok()?.pop()?;
        Some((oid, tablespace.destination.join(version.file_name()?)))
    };
    tablespaces.iter().filter_map(place).collect()
}
