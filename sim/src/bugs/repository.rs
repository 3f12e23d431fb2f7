//! The checkout that this program was built from.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

/// The top directory of the checkout.
pub(super) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("sim has a parent directory").to_path_buf()
}

/// The abbreviated hash of the current commit, with a suffix if there are uncommitted changes; `None` outside Git.
pub fn commit() -> Option<String> {
    let mut git = Command::new("git");
    git.args(["describe", "--always", "--abbrev=10", "--exclude=*", "--dirty=, changed since"]);
    let output = git.current_dir(root()).output().ok().filter(|output| output.status.success())?;
    String::from_utf8(output.stdout).ok().map(|text| text.trim().to_owned())
}

/// A number derived from the current commit, or from the date outside Git.
///
/// Time-limited runs start at this offset into their work, so that successive commits cover different parts of it.
pub fn rotation() -> usize {
    let number = commit().and_then(|hash| usize::from_str_radix(hash.get(..7)?, 16).ok());
    let day = || SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |now| now.as_secs() / 86_400);
    number.unwrap_or_else(|| day() as usize)
}

/// All files below `directory` in sorted order, relative to it, without build output and hidden entries.
pub(super) fn files(directory: &Path) -> std::io::Result<Vec<PathBuf>> {
    let wanted = |entry: &walkdir::DirEntry| {
        let name = entry.file_name().to_string_lossy();
        entry.depth() == 0 || !(name == "target" || name.starts_with('.'))
    };
    let mut files = Vec::new();
    for entry in walkdir::WalkDir::new(directory).sort_by_file_name().into_iter().filter_entry(wanted) {
        let entry = entry?;
        if entry.file_type().is_file() {
            files.extend(entry.path().strip_prefix(directory).map(Path::to_path_buf));
        }
    }
    Ok(files)
}
