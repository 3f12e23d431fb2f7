//! Steps shared by the commands that change the store while the cluster is stopped.

use super::cluster::store_client;
use super::failure::Failure;
use crate::config::Settings;
use crate::store::snapshot::Snapshot;
use primacy_core::store::Record;

/// Writes `records` atomically, unless one of their keys has changed since `snapshot` was read.
pub async fn write_records(
    settings: &Settings,
    snapshot: &Snapshot,
    records: &[Record],
) -> Result<(), Failure> {
    if snapshot.write_records(&store_client(settings)?, records).await.map_err(Failure::write_failed)? {
        return Ok(());
    }
    Err(Failure::not_done(
        "the cluster's records changed meanwhile, so nothing was written; stop all agents and retry",
    ))
}
