//! Access to the repository's files.

use std::fs;
use std::path::{Path, PathBuf};

/// Directories with version control data, build output or generated code.
const SKIPPED: [&str; 3] = [".git", "target", "proto"];

pub(super) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("tests has a parent directory").to_path_buf()
}

/// The path relative to the repository, for messages.
pub(super) fn name(path: &Path) -> String {
    path.strip_prefix(root()).unwrap_or(path).display().to_string()
}

/// A file's text; empty if the file is missing or not UTF-8.
pub(super) fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

/// A Rust file's syntax tree.
pub(super) fn parse(path: &Path) -> syn::File {
    syn::parse_file(&read(path)).unwrap_or_else(|error| panic!("could not parse {}: {error}", name(path)))
}

/// All source files of the repository, sorted.
pub(super) fn all_files() -> Vec<PathBuf> {
    let (mut files, mut directories) = (Vec::new(), vec![root()]);
    while let Some(directory) = directories.pop() {
        let paths = fs::read_dir(&directory).expect("list a directory").flatten().map(|entry| entry.path());
        // In a Git worktree `.git` is a file, so the filter applies to files too.
        for path in paths.filter(|path| !SKIPPED.iter().any(|name| path.ends_with(name))) {
            if path.is_dir() { directories.push(path) } else { files.push(path) }
        }
    }
    files.sort();
    files
}

/// All source files with this extension.
pub(super) fn files(extension: &str) -> Vec<PathBuf> {
    all_files().into_iter().filter(|path| path.extension().is_some_and(|e| e == extension)).collect()
}

/// Fails with the rule and one line per violation, if there are any.
#[track_caller]
pub(super) fn assert_none(rule: &str, violations: impl IntoIterator<Item = String>) {
    let violations: Vec<String> = violations.into_iter().collect();
    assert!(violations.is_empty(), "{rule}:\n{}", violations.join("\n"));
}
