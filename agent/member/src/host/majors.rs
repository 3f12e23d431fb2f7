//! Finds the programs of one major version of PostgreSQL, so that an upgrade needs no change of `postgresql.bin_dir`.

use primacy_os::format;
use primacy_os::text_files;
use primacy_postgres::names::PROGRAMS;
use primacy_postgres::{Version, programs};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::SystemTime;

/// The contents of [`PROGRAMS`].
#[derive(Default, Serialize, Deserialize)]
struct Chosen {
    /// By major version.
    directories: BTreeMap<String, PathBuf>,
}

fn read(run_dir: &Path) -> Chosen {
    format::decode(&std::fs::read(run_dir.join(PROGRAMS)).unwrap_or_default()).unwrap_or_default()
}

/// The version of the server in `bin_dir`. The program runs only once until it changes, because some callers must not block.
pub fn of_programs(bin_dir: &Path) -> Option<Version> {
    static KNOWN: Mutex<BTreeMap<(PathBuf, SystemTime), Version>> = Mutex::new(BTreeMap::new());
    let program = programs::path(bin_dir, "postgres");
    let key = (program.clone(), program.metadata().ok()?.modified().ok()?);
    let known = || KNOWN.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(version) = known().get(&key) {
        return Some(*version);
    }
    let output = primacy_os::command(program).arg("--version").output().ok()?;
    let version = String::from_utf8_lossy(&output.stdout)
        .split_whitespace()
        .find_map(|word| Version::parse(word).ok())?;
    known().insert(key, version);
    Some(version)
}

/// The directories in which Debian and RPM packages install a version.
pub fn packaged(version: Version) -> [PathBuf; 2] {
    [format!("/usr/lib/postgresql/{version}/bin").into(), format!("/usr/pgsql-{version}/bin").into()]
}

/// The directory that was recorded for `version`, or for the newest version without that.
pub fn recorded(run_dir: &Path, version: Option<Version>) -> Option<PathBuf> {
    let mut directories = read(run_dir).directories;
    version
        .map_or(directories.values().next_back().cloned(), |version| directories.remove(&version.to_string()))
}

/// Records the directory of a version.
///
/// # Errors
/// If the file cannot be written.
pub fn record(run_dir: &Path, version: Version, bin_dir: &Path) -> anyhow::Result<()> {
    let mut chosen = read(run_dir);
    chosen.directories.insert(version.to_string(), bin_dir.to_owned());
    text_files::replace(
        &run_dir.join(PROGRAMS),
        &serde_json::json!(format::versioned(&chosen)).to_string(),
        text_files::PUBLIC,
    )
}

/// The places in which the programs of `version` may be, given the directory of another version's.
pub fn candidates(version: Version, run_dir: &Path, other: Option<&Path>) -> Vec<PathBuf> {
    let renumbered = other.and_then(|dir| renumber(dir.to_str()?, of_programs(dir)?, version));
    other
        .map(Path::to_owned)
        .into_iter()
        .chain(recorded(run_dir, Some(version)))
        .chain(renumbered)
        .chain(packaged(version))
        .collect()
}

/// Replaces the last number in `path` that equals `from`.
fn renumber(path: &str, from: Version, to: Version) -> Option<PathBuf> {
    let is_digit = |c: char| c.is_ascii_digit();
    let from = from.to_string();
    let mut places = path.rmatch_indices(&from).map(|(at, _)| (&path[..at], &path[at + from.len()..]));
    let (before, after) =
        places.find(|(before, after)| !before.ends_with(is_digit) && !after.starts_with(is_digit))?;
    Some(format!("{before}{to}{after}").into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_released_file() {
        use crate::fixtures::{release_0_3_fixture, round_trip};
        let chosen: Chosen = round_trip(&release_0_3_fixture(&format!("data.run/{PROGRAMS}")));
        assert_eq!(chosen.directories["15"], Path::new("/usr/lib/postgresql/15/bin"));
    }

    #[test]
    fn only_a_whole_number_is_replaced() {
        let [from, to] = ["17", "18"].map(|major| Version::parse(major).expect("supported"));
        assert_eq!(renumber("/srv/17/pg17/bin170", from, to), Some("/srv/17/pg18/bin170".into()));
        assert_eq!(renumber("/opt/2017/bin", from, to), None);
    }
}
