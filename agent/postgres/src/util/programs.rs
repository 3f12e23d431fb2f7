//! The file names of PostgreSQL's programs, which some distributions change, as in `edb-postgres`.
//!
//! The names belong to a directory of programs, not to an instance, so they are kept for the whole process.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

static NAMES: Mutex<BTreeMap<PathBuf, BTreeMap<String, String>>> = Mutex::new(BTreeMap::new());

/// Declares the file names of the programs in `bin_dir`, by their standard names. Only the first call for a directory
/// has an effect, so that a running server keeps its programs.
pub fn set_names(bin_dir: &Path, names: BTreeMap<String, String>) {
    NAMES.lock().unwrap_or_else(PoisonError::into_inner).entry(bin_dir.to_owned()).or_insert(names);
}

/// The path of the program with this standard name.
pub fn path(bin_dir: &Path, program: &str) -> PathBuf {
    let all = NAMES.lock().unwrap_or_else(PoisonError::into_inner);
    bin_dir.join(all.get(bin_dir).and_then(|names| names.get(program)).map_or(program, String::as_str))
}

/// Whether a process whose executable has this file name counts as `program`. A prefix and a version suffix are
/// allowed. The guard applies the same rule to `postgres`.
pub fn is_named(file_name: &str, program: &str) -> bool {
    // After a package upgrade, the kernel shows the executable of a running process as deleted.
    let name = file_name.trim_end_matches(" (deleted)");
    name.trim_end_matches(|c: char| c.is_ascii_digit() || ".-_".contains(c)).ends_with(program)
}

#[cfg(test)]
mod tests {
    use super::is_named;

    #[test]
    fn a_prefix_and_a_version_are_allowed() {
        for name in ["postgres", "postgres (deleted)", "edb-postgres", "postgres-16.2 (deleted)"] {
            assert!(is_named(name, "postgres"), "{name}");
        }
        for name in ["postgres_exporter", "psql", "bash", ""] {
            assert!(!is_named(name, "postgres"), "{name}");
        }
    }
}
