//! Replays the agents' journals through the core, to check that it makes the same decisions again.

use anyhow::{Context, Result};

use crate::network::NODES;
use crate::system::paths;

/// Runs `primacy-sim journal` on the current and the rotated journal of each agent in the named lab. The report goes to
/// stderr. Returns whether the core reproduces every logged event.
///
/// # Errors
/// The simulator cannot be run.
pub fn agree(name: &str) -> Result<bool> {
    let directories = NODES.map(|host| paths::lab_dir(name).join(host.to_string()).join("postgres/data.run"));
    let files = directories
        .iter()
        .flat_map(|directory| ["journal.old", "journal.jsonl"].map(|file| directory.join(file)));
    let simulator = paths::executable("primacy-sim");
    let mut replay = std::process::Command::new(&simulator);
    replay.arg("journal").args(files.filter(|file| file.is_file())).stdout(std::io::stderr());
    Ok(replay.status().with_context(|| format!("run {}", simulator.display()))?.success())
}
