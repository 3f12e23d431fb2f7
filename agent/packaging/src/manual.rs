//! The two forms of the manual that the packages contain.

use std::path::Path;
use std::process::Command;

use anyhow::Result;

use crate::tools::{MDBOOK, repository, run};

/// Copies the Markdown pages and their images to the new directory `destination`.
pub(crate) fn copy_pages(destination: &Path) -> Result<()> {
    run(Command::new("cp").arg("-RLT").arg(repository().join("docs")).arg(destination))?;
    remove(destination, &["book.toml", "SUMMARY.md", "theme"])
}

/// Builds the HTML site in `destination`.
pub(crate) fn build_site(destination: &Path) -> Result<()> {
    let mut mdbook = MDBOOK.command()?;
    run(mdbook.arg("build").arg(repository().join("docs")).arg("--dest-dir").arg(destination))?;
    // mdBook also writes a copy of its settings, and a marker for GitHub Pages.
    remove(destination, &["book.toml", ".nojekyll"])
}

fn remove(directory: &Path, names: &[&str]) -> Result<()> {
    run(Command::new("rm").arg("-r").args(names).current_dir(directory))?;
    Ok(())
}
