//! Permissions of the files that the agent writes. In a data directory with group access the group must be able to read
//! every file, or a backup that runs as another user fails.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

/// The mode for a file that is written at `path`. In a data directory a replaced file keeps its permissions and gains
/// group access if the directory has it. Elsewhere only the owner has access.
pub(crate) fn for_file(path: &Path) -> u32 {
    let mode = |path: &Path| fs::metadata(path).map_or(0, |found| found.permissions().mode());
    // Look for the data directory at most three levels up: the deepest files that the agent writes are in
    // `pg_wal/archive_status`.
    let data_dir = path.ancestors().skip(1).take(3).find(|dir| dir.join("PG_VERSION").exists());
    0o600 | data_dir.map_or(0, |dir| mode(dir) & 0o040 | mode(path) & 0o066)
}

/// Gives an existing file the group access of its data directory, regardless of the umask.
///
/// # Errors
/// If the mode cannot be read or changed.
pub fn apply(path: &Path) -> io::Result<()> {
    let mode = for_file(path);
    if fs::metadata(path)?.permissions().mode() & 0o777 == mode {
        return Ok(());
    }
    fs::set_permissions(path, Permissions::from_mode(mode))
}

/// Takes from a data directory the permissions with which PostgreSQL refuses to start: write access for the group, and any
/// access for others. Container runtimes and configuration tools add them.
pub fn restrict(data_dir: &Path) {
    const FORBIDDEN: u32 = 0o027;
    let Ok(mode) = fs::metadata(data_dir).map(|found| found.permissions().mode() & 0o7777) else { return };
    if mode & FORBIDDEN == 0 {
        return;
    }
    let from = format!("{mode:04o}");
    let to = format!("{:04o}", mode & !FORBIDDEN);
    match fs::set_permissions(data_dir, Permissions::from_mode(mode & !FORBIDDEN)) {
        Ok(()) => tracing::warn!(
            from,
            to,
            "corrected the mode of the data directory, which PostgreSQL would refuse"
        ),
        Err(error) => tracing::warn!(%error, from, to, "could not correct the mode of the data directory"),
    }
}

/// Adds missing group access to the files that an agent has written, for example before the directory was given it.
pub fn repair(data_dir: &Path) {
    if for_file(&data_dir.join("PG_VERSION")) & 0o040 == 0 {
        return;
    }
    const CONFIGURATION: [&str; 4] =
        ["postgresql.conf", "postgresql.auto.conf", "pg_hba.conf", "pg_ident.conf"];
    for entry in
        [data_dir.to_owned(), data_dir.join("pg_wal")].iter().flat_map(fs::read_dir).flatten().flatten()
    {
        let name = entry.file_name().to_string_lossy().into_owned();
        let ours = name.starts_with("primacy")
            || name.ends_with(".history")
            || CONFIGURATION.contains(&name.as_str());
        if ours
            && entry.file_type().is_ok_and(|kind| kind.is_file())
            && let Err(error) = apply(&entry.path())
        {
            tracing::warn!(%error, file = name, "could not give the group read access to a file in the data directory");
        }
    }
}
