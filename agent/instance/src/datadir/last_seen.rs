//! Keeps the core's [`LastSeen`] in the data directory, so that the next agent detects a restore of the store.

use super::state_file;
use crate::context::Context;
use primacy_core::Node;
use primacy_core::rebuild::LastSeen;
use primacy_os::{files, format};
use primacy_postgres::names::LAST_SEEN as FILE;
use std::path::Path;

/// Reads the file. A damaged one counts as missing: it is no reason to keep a member down.
pub(crate) fn read(data_dir: &Path) -> Option<LastSeen> {
    format::decode(&std::fs::read(data_dir.join(FILE)).ok()?).ok()
}

/// Saves the node's value, unless the data directory has been replaced. An unchanged value is not written again.
pub(crate) async fn save(ctx: Context) {
    let Some(seen) = ctx.with_node(Node::last_seen).flatten() else { return };
    let found = state_file::read_own(&ctx.data_dir).ok().flatten();
    if found.is_some_and(|found| found.copy == seen.data_dir)
        && let Ok(content) = format::encode(&seen)
        && let Err(error) = files::persist(ctx.data_dir.join(FILE), content).await
    {
        tracing::debug!(%error, "could not record the revision of the store");
    }
}
