//! Managed backups during a soak run, and restores of copies from them.

use anyhow::{Result, ensure};

use super::{ROWS, parse_ids, row_ids};
use crate::cases::backup::fixture::{self, Copy, Repository};
use crate::cluster::{Cluster, Node};

/// Backups are this frequent so that faults interrupt some of them.
const SCHEDULE: [&str; 4] = ["--full-every", "30min", "--incremental-every", "5min"];

pub(super) fn set_up(cluster: &Cluster) -> Result<()> {
    let repository = Repository::directory(cluster)?.encrypted(cluster)?;
    repository.set_up(&cluster.wait_primary()?, &SCHEDULE)?.checked().map(drop)
}

/// Restores a copy of the present time on `node`, and checks that it has exactly the rows of that time.
pub(super) fn restore_present(node: &Node, primary: &Node) -> Result<Copy> {
    let (before, time, after) =
        (row_ids(primary, "postgres")?, fixture::now(primary)?, visible_later(primary)?);
    let copy = Copy::restore(node, &[&time])?;
    let restored = parse_ids(&copy.sql(ROWS)?)?;
    let (missing, excess) = (before.difference(&restored).count(), restored.difference(&after).count());
    ensure!(missing + excess == 0, "the copy of {time} lacks {missing} rows, and has {excess} later ones");
    Ok(copy)
}

/// The rows, including those whose commits are waiting for a standby at the time of the call.
fn visible_later(primary: &Node) -> Result<std::collections::HashSet<i64>> {
    primary.sql("SELECT pg_logical_emit_message(true, 'lab', 'replicated'); SELECT pg_sleep(1)")?;
    row_ids(primary, "postgres")
}

/// Checks that the present can be restored, and that the archive has no gap since the first backup of this major version.
pub(super) fn check(primary: &Node, log: &mut dyn FnMut(&str)) -> Result<()> {
    let copy = restore_present(primary, primary)?;
    log(&format!("restore: all {} rows of the primary", copy.sql("SELECT count(*) FROM lab_rows")?));
    copy.discard()?;
    let listing = fixture::list(primary)?;
    let ranges = listing["recoverable"].as_array().map_or(&[][..], Vec::as_slice);
    ensure!(ranges.len() == 1 && ranges[0]["missing_segment"].is_null(), "the archive has gaps: {listing}");
    log(&format!("backups: {}; the archive has no gap", fixture::types(primary)?));
    fixture::wait_finding(primary, "")
}
