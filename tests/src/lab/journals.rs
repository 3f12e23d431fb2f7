//! Replays the agents' journals through the core, to check that it makes the same decisions again.

use std::path::PathBuf;

use anyhow::Result;
use primacy_sim::journal::{ReplayReport, replay};

use crate::network::NODES;
use crate::system::paths;

/// Replays the current and the rotated journal of each agent in the named lab.
///
/// # Errors
/// A journal cannot be read or parsed.
pub fn replay_lab(name: &str) -> Result<ReplayReport> {
    let directories = NODES.map(|host| paths::lab_dir(name).join(host.to_string()).join("postgres/data.run"));
    let files = directories
        .iter()
        .flat_map(|directory| ["journal.old", "journal.jsonl"].map(|file| directory.join(file)));
    let files: Vec<PathBuf> = files.filter(|file| file.is_file()).collect();
    replay(&files, false)
}
