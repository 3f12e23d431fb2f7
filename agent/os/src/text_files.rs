//! Small text files with explicit permissions, written atomically and durably.

use anyhow::Context as _;
use std::fs::{self, File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use tempfile::NamedTempFile;

/// The mode of a file that only its owner can read.
pub const PRIVATE: u32 = 0o600;
/// The mode of a file that every user can read.
pub const PUBLIC: u32 = 0o644;

/// Reads a text file, without a byte order mark.
///
/// # Errors
/// Names the file.
pub fn read(path: &Path) -> anyhow::Result<String> {
    let text = fs::read_to_string(path).with_context(|| format!("could not read {}", path.display()))?;
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

/// Creates or replaces a file. A symbolic link at `path` is replaced, not followed.
///
/// # Errors
/// Names the file.
pub fn replace(path: &Path, text: &str, mode: u32) -> anyhow::Result<()> {
    let write = || {
        stage(path, text, mode, None)?.persist(path)?;
        File::open(parent(path))?.sync_all()
    };
    write().with_context(|| format!("could not write {}", path.display()))
}

/// Creates a private file. With `group`, that group can read it too.
///
/// # Errors
/// If anything exists at `path`, or the file cannot be written.
pub fn create(path: &Path, text: &str, group: Option<u32>) -> io::Result<()> {
    stage(path, text, if group.is_some() { 0o640 } else { PRIVATE }, group)?.persist_noclobber(path)?;
    File::open(parent(path))?.sync_all()
}

/// Writes a temporary file beside `path`. It is private until it has its final group.
fn stage(path: &Path, text: &str, mode: u32, group: Option<u32>) -> io::Result<NamedTempFile> {
    let mut file = NamedTempFile::new_in(parent(path))?;
    file.write_all(text.as_bytes())?;
    std::os::unix::fs::fchown(file.as_file(), None, group)?;
    file.as_file().set_permissions(Permissions::from_mode(mode))?;
    file.as_file().sync_all()?;
    Ok(file)
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Turns the error that a file does not exist into `None`.
pub fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// The paths of the entries of `dir`; none if it does not exist.
pub fn list(dir: &Path) -> io::Result<Vec<PathBuf>> {
    if_exists(fs::read_dir(dir))?.into_iter().flatten().map(|entry| Ok(entry?.path())).collect()
}
