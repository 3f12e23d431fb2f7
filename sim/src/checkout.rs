//! Finds the checkout of Primacy's sources that the user works in. An installed program usually has none.
//!
//! The directory that a program was built from does not count: it may be gone, or belong to cargo's cache.

use anyhow::{Context, Result};
use std::path::{Path, PathBuf};

/// The top directory of the checkout that contains the working directory.
pub fn root() -> Option<PathBuf> {
    let directory = std::env::current_dir().ok()?;
    let is_root = |it: &&Path| it.join("sim/bugs").is_dir() && it.join("core/Cargo.toml").is_file();
    directory.ancestors().find(is_root).map(Path::to_owned)
}

/// The top directory of the checkout, for a command that cannot work without one.
///
/// # Errors
/// The working directory is not in a checkout.
pub fn require(command: &str) -> Result<PathBuf> {
    root().with_context(|| {
        format!("`{command}` works on Primacy's sources; clone the repository, and run the command in that directory")
    })
}

/// A path below the checkout, or else below the sources that this program was built from.
pub(crate) fn path(relative: &str) -> PathBuf {
    root().unwrap_or_else(|| Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name("")).join(relative)
}

/// The command that starts the simulator, for messages.
pub fn program() -> &'static str {
    if root().is_some() { "cargo sim" } else { "primacy-sim" }
}

/// The directory for results: the one that the user has named, or `target/sim` in a checkout. With `None`, nothing is written.
pub fn output(named: Option<&Path>) -> Option<PathBuf> {
    named.map(Path::to_owned).or_else(|| Some(root()?.join("target/sim")))
}
