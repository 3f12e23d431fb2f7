//! Refuses state that a newer release has written, before anything can overwrite it.

#[cfg(test)]
mod init_tests;
#[cfg(test)]
mod tests;

use anyhow::Context as _;
use primacy_features::restart;
use primacy_instance::state_file;
use primacy_os::format;
use std::path::Path;

/// Checks the files that an agent rewrites. The version of `primacy.json` covers the other files of its
/// directory.
///
/// # Errors
/// Names the first file with a newer format version.
pub(crate) fn check_files(data_dir: &Path, run_dir: &Path) -> anyhow::Result<()> {
    let paths = [
        data_dir.join(state_file::FILE_NAME),
        state_file::rewind_marker(data_dir),
        run_dir.join(state_file::FILE_NAME),
        run_dir.join(restart::FILE),
    ];
    for path in paths {
        // Read errors are ignored here; the code that later loads the file reports them.
        let content = std::fs::read(&path).unwrap_or_default();
        format::check(&content).with_context(|| path.display().to_string())?;
    }
    Ok(())
}
