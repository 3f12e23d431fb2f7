//! Gives a copy a timeline and the information that it needs to become the cluster's data.

use super::copy::{Copy, Origin};
use super::pgbackrest::{BRIEF, PgBackRest};
use super::plan::Plan;
use crate::host::{files, random};
use anyhow::Context as _;
use primacy_core::{Epoch, Lsn, Position};
use primacy_postgres::parse_lsn;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::PathBuf;

/// A copy skips at least this many timeline numbers, and fewer than twice as many. The cluster goes on using the next ones.
const SKIPPED: u32 = 32;

/// The reason in the history file of a recovery to the end of the WAL, and of a promotion.
const NO_TARGET: &str = "no recovery target specified";

/// Makes the recovery of `copy` begin a timeline well above `used`, and returns its number and the `restore_command`. PostgreSQL takes
/// the number after the last history file, so empty ones are created, and not looked up in the archive.
pub(super) fn skip_timelines(
    copy: &Copy,
    plan: &Plan,
    used: u32,
    command: &str,
) -> anyhow::Result<(u32, String)> {
    let timeline =
        used.max(plan.timeline) + SKIPPED + u32::try_from(random::nonzero_u64()? % u64::from(SKIPPED))? + 1;
    for skipped in plan.timeline + 1..timeline {
        std::fs::File::create(history_path(copy, skipped))?;
    }
    Ok((timeline, format!("if [ -e pg_wal/%f ] && [ ! -s pg_wal/%f ]; then exit 1; fi; {command}")))
}

fn history_path(copy: &Copy, timeline: u32) -> PathBuf {
    copy.data().join(format!("pg_wal/{timeline:08X}.history"))
}

/// Describes a copy that has begun `timeline`.
pub(super) async fn describe(
    tool: &PgBackRest,
    copy: &Copy,
    plan: &Plan,
    system: u64,
    timeline: u32,
) -> anyhow::Result<Origin> {
    let path = history_path(copy, timeline);
    let history = files::read(&path)?;
    let last = history.trim_end().lines().last().unwrap_or_default();
    let mut fields = last.split('\t');
    let fork = fields.next().and_then(|it| it.parse().ok()).zip(fields.next().and_then(parse_lsn));
    let (parent, lsn) = fork.with_context(|| format!("{} has no switch point", path.display()))?;
    // The cluster commits after that end, so the choice of a timeline for a later restore must see a recovery here.
    if let Some(start) = history.trim_end().strip_suffix(NO_TARGET) {
        files::replace(&path, &format!("{start}at the end of the archive\n"), files::PRIVATE)?;
    }
    let (fork, tablespaces) =
        (Position { epoch: Epoch(parent), lsn: Lsn(lsn) }, tablespaces(tool, copy, plan).await?);
    Ok(Origin { system, timeline, fork, last_commit: None, tablespaces })
}

/// The directories that the tablespaces of `copy` had when the backup was taken.
async fn tablespaces(
    tool: &PgBackRest,
    copy: &Copy,
    plan: &Plan,
) -> anyhow::Result<BTreeMap<String, PathBuf>> {
    #[derive(Deserialize)]
    struct Tablespace {
        oid: u32,
        destination: PathBuf,
    }
    let links = copy.data().join("pg_tblspc");
    if files::list(&links)?.is_empty() {
        return Ok(BTreeMap::new());
    }
    let info =
        tool.output(tool.command(&["info", "--output=json", "--set", &plan.backup.label, BRIEF])).await?;
    let info: serde_json::Value = serde_json::from_str(&info)?;
    let listed =
        info[0]["backup"].as_array().into_iter().flatten().find(|it| it["label"] == plan.backup.label);
    let listed = Vec::<Tablespace>::deserialize(
        &listed.context("pgBackRest no longer lists the backup")?["tablespace"],
    )?;
    let place = |Tablespace { oid, destination }| {
        let version = files::list(&links.join(oid.to_string())).ok()?.pop()?;
        Some((oid.to_string(), destination.join(version.file_name()?)))
    };
    Ok(listed.into_iter().filter_map(place).collect())
}
