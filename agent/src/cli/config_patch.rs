//! Changes single keys of the dynamic configuration on behalf of a command.

use super::args::Cluster;
use super::cluster::{source, store_client};
use super::failure::Failure;
use primacy_features::config_change::validate_dynamic;
use primacy_member::settings::{Section, Settings};
use primacy_store::records::dynamic_config::{Change, change};

/// Validates `changes`, and merges them into the dynamic configuration.
pub(super) async fn store(cluster: &Cluster, settings: &Settings, changes: Section) -> Result<(), Failure> {
    let source = source(cluster);
    let validate = |before, after| validate_dynamic(&source, before, after);
    Ok(change(&store_client(settings)?, Change::Patch(changes), validate).await.map(drop)?)
}
