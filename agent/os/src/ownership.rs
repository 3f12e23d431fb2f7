//! Which users can change where a path leads.

use std::fs::{self, Metadata};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// The most links that Linux follows in one path.
const LINKS_MAX: usize = 40;

/// The directories, links and file through which the absolute `path` leads, in that order and as far as they exist.
pub fn traverse(path: &Path) -> Vec<Metadata> {
    let mut entries = Vec::new();
    let mut path = path.to_owned();
    for _ in 0..LINKS_MAX {
        match traverse_to_link(&path, &mut entries) {
            Some(continued) => path = continued,
            None => break,
        }
    }
    entries
}

/// Adds the entries up to the first link, and returns `path` with that link resolved.
fn traverse_to_link(path: &Path, entries: &mut Vec<Metadata>) -> Option<PathBuf> {
    let mut components = path.components();
    let mut prefix = PathBuf::new();
    loop {
        prefix.push(components.next()?);
        let entry = prefix.symlink_metadata().ok()?;
        let is_link = entry.is_symlink();
        entries.push(entry);
        if is_link {
            let target = prefix.with_file_name("").join(fs::read_link(&prefix).ok()?);
            return Some(target.components().chain(components).collect());
        }
    }
}

/// Whether only root can change where the absolute `path` leads, as far as the path exists.
pub fn is_controlled_by_root(path: &Path) -> bool {
    const STICKY: u32 = 0o1000;
    let mut prefix = PathBuf::new();
    for component in path.components() {
        prefix.push(component);
        let metadata = match prefix.symlink_metadata() {
            Ok(metadata) => metadata,
            // Another user could create the missing entry in a directory such as /tmp.
            Err(error) => {
                let parent = prefix.parent().and_then(|parent| parent.metadata().ok());
                return error.kind() == ErrorKind::NotFound
                    && parent.is_some_and(|dir| dir.mode() & 0o022 == 0);
            }
        };
        let is_safe = match fs::read_link(&prefix) {
            // `exists` rules out a loop of links.
            Ok(target) => prefix.exists() && is_controlled_by_root(&prefix.with_file_name("").join(target)),
            Err(_) => metadata.mode() & 0o022 == 0 || (metadata.mode() & STICKY != 0 && prefix != path),
        };
        if metadata.uid() != 0 || !is_safe {
            return false;
        }
    }
    true
}
