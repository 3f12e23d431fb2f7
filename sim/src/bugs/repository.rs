//! The files and the commit of the checkout.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

/// The top directory of the checkout.
pub(super) fn root() -> PathBuf {
    crate::checkout::path("")
}

/// The abbreviated hash of the working directory's commit, with a suffix if there are uncommitted changes; `None` outside Git.
pub fn commit() -> Option<String> {
    let mut git = Command::new("git");
    git.args(["describe", "--always", "--abbrev=10", "--exclude=*", "--dirty=, changed since"]);
    let output = git.output().ok().filter(|output| output.status.success())?;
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
    let mut files = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        let (name, kind) = (PathBuf::from(entry.file_name()), entry.file_type()?);
        if name.as_os_str() == "target" || name.to_string_lossy().starts_with('.') {
            continue;
        }
        if kind.is_dir() {
            files.extend(self::files(&entry.path())?.into_iter().map(|file| name.join(file)));
        } else if kind.is_file() {
            files.push(name);
        }
    }
    files.sort();
    Ok(files)
}
