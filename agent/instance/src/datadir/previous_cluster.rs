//! Lets a standby cluster use a data directory that belonged to another cluster, such as a former member or a copy of its upstream.

use super::state_file;
use primacy_core::Epoch;
use primacy_core::instance::PersistentState;
use primacy_store::records::dynamic_config;
use std::io;
use std::path::Path;

/// Forgets the epochs that were seen in another cluster. This cluster's store has not reached them, and would count as rolled back.
/// Call it only for a standby cluster, which writes nothing if the scope is a mistake.
///
/// # Errors
/// If a state file cannot be read or written.
pub async fn forget_epochs(prefix: &str, data_dir: &Path, run_dir: &Path) -> io::Result<()> {
    let is_new_here =
        state_file::read(run_dir)?.is_none() || dynamic_config::is_copy_foreign(prefix, run_dir);
    let state = state_file::load(data_dir, run_dir)?;
    if !is_new_here || state.highest == Epoch(0) || state.rewinding {
        return Ok(());
    }
    if state_file::is_initialized(&state) {
        tracing::info!("the data directory comes from another cluster; using it for this standby cluster");
        state_file::store(data_dir, &PersistentState { highest: Epoch(0), sealed: Epoch(0), ..state })
            .await?;
    }
    state_file::store(run_dir, &PersistentState::default()).await
}
