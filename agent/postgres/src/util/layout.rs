//! Where the agent keeps its own files for a data directory.
//!
//! They are beside it, as `DATA_DIR.aside-N`, `DATA_DIR.unarchived` and so on. If the data directory is a mount point or its
//! parent is not writable, they are in its *work directory* instead, as `DATA_DIR/.primacy/pgsql_tmp/data.aside-N`.
//! `pg_basebackup` and `pg_rewind` copy nothing from a subdirectory named `pgsql_tmp`.
//!
//! The layout is chosen once, by [`prepare`]. From then on only the existence of the work directory counts, so that every
//! user and every later process finds the same files.

use crate::error::Error;
use crate::names::{BASE_CONF, HOME_RUN_DIRS, LOST_AND_FOUND, RUN_SUFFIX, WORK_DIR, WORK_PARENT, WORK_STEM};
use crate::util::files;
use ring::digest::{SHA256, digest};
use rustix::fs::{Access, AtFlags, CWD, StatxAttributes, StatxFlags, access, statx};
use rustix::process::geteuid;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

/// The longest directory path that leaves room for `/.s.PGSQL.65535` in a socket address of 107 bytes.
const SOCKET_DIR_MAX: usize = 92;

/// The longest name of a data directory that leaves room for the suffixes in a file name of 255 bytes.
const NAME_MAX: usize = 200;

/// The work directory of a data directory or tablespace. It need not exist.
pub fn work_dir(dir: &Path) -> PathBuf {
    dir.join(WORK_PARENT).join(WORK_DIR)
}

/// Whether the agent's files are inside the data directory.
pub fn has_work_dir(data_dir: &Path) -> bool {
    work_dir(data_dir).is_dir()
}

/// Whether the agent's files cannot be beside the data directory.
pub fn needs_work_dir(data_dir: &Path) -> bool {
    if data_dir.file_name().is_some_and(|name| name.len() > NAME_MAX) {
        return true;
    }
    let (Ok(found), Some(parent)) = (data_dir.metadata(), data_dir.parent()) else { return false };
    is_mount_point(data_dir) || !is_writable_by(found.uid(), parent)
}

fn is_writable_by(user: u32, dir: &Path) -> bool {
    if user == geteuid().as_raw() {
        return access(dir, Access::READ_OK | Access::WRITE_OK | Access::EXEC_OK).is_ok();
    }
    // Another user's groups are unknown. A wrong guess lasts only until the agent has created its directories.
    dir.metadata().is_ok_and(|dir| dir.mode() & if dir.uid() == user { 0o200 } else { 0o022 } != 0)
}

/// Creates the work directory if the data directory needs one.
///
/// # Errors
/// If it cannot be created.
pub fn prepare(data_dir: &Path) -> Result<(), Error> {
    if has_work_dir(data_dir) || !needs_work_dir(data_dir) { Ok(()) } else { create_work_dir(data_dir) }
}

pub(crate) fn create_work_dir(dir: &Path) -> Result<(), Error> {
    let outer = dir.join(WORK_PARENT);
    let work = work_dir(dir);
    // A backup tool that relies on group access must be able to list the outer directory in order to skip the inner one.
    for (path, mode) in [(dir, 0o700), (&outer, 0o750), (&work, 0o700)] {
        if !path.is_dir() {
            let created = DirBuilder::new().mode(mode).create(path);
            created.map_err(Error::io(format!("create {}", path.display())))?;
            files::sync_parent(path)?;
        }
    }
    Ok(())
}

/// The path of the agent's file or directory with this [suffix](crate::names).
pub fn side_path(data_dir: &Path, suffix: &str) -> PathBuf {
    if has_work_dir(data_dir) { inner_path(data_dir, suffix) } else { with_suffix(data_dir, suffix) }
}

/// The path with this suffix in the work directory.
pub fn inner_path(dir: &Path, suffix: &str) -> PathBuf {
    work_dir(dir).join(format!("{WORK_STEM}{suffix}"))
}

/// The path with this suffix beside `path`.
pub fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    PathBuf::from(name)
}

/// The default run directory: the one that exists, or else the first usable one of these:
///
/// 1. `DATA_DIR.run`
/// 2. one in the home directory of the data directory's owner
/// 3. one in the work directory. That is the last resort, because a restore from a backup would delete it.
pub fn run_dir(data_dir: &Path) -> PathBuf {
    let owner = data_dir.ancestors().find_map(|dir| dir.metadata().ok()).map_or(0, |found| found.uid());
    let beside = with_suffix(data_dir, RUN_SUFFIX);
    let inner = inner_path(data_dir, RUN_SUFFIX);
    let in_home = home_of(owner).map(|home| run_dir_in(&home, data_dir));
    // An agent that starts while the volume is not mounted may create a second one, so the inner one comes first.
    if let Some(existing) = [&inner, &beside].into_iter().chain(&in_home).find(|dir| dir.is_dir()) {
        return existing.clone();
    }
    let is_usable = |dir: &PathBuf| {
        let existing = dir.ancestors().find(|dir| dir.exists());
        !dir.starts_with(data_dir)
            && server_socket_dir(data_dir, dir, u16::MAX).is_some()
            && existing.is_some_and(|dir| is_writable_by(owner, dir))
    };
    [beside].into_iter().chain(in_home).find(is_usable).unwrap_or(inner)
}

/// The home directory in `/etc/passwd`. `HOME` would depend on how a command is run.
fn home_of(user: u32) -> Option<PathBuf> {
    let users = fs::read_to_string("/etc/passwd").ok()?;
    let user = user.to_string();
    let entry = users.lines().find(|line| line.split(':').nth(2) == Some(&user))?;
    entry.split(':').nth(5).map(PathBuf::from).filter(|home| home.is_absolute() && home.is_dir())
}

fn run_dir_in(home: &Path, data_dir: &Path) -> PathBuf {
    let hash = digest(&SHA256, data_dir.as_os_str().as_encoded_bytes());
    let name: String = hash.as_ref()[..8].iter().map(|byte| format!("{byte:02x}")).collect();
    home.join(HOME_RUN_DIRS).join(name + RUN_SUFFIX)
}

/// Whether an entry of a data directory or tablespace is not PostgreSQL's, and stays when the data is replaced.
pub(crate) fn is_reserved(name: &OsStr) -> bool {
    name == WORK_PARENT || name == LOST_AND_FOUND
}

/// Whether a file system is mounted at exactly this path.
pub(crate) fn is_mount_point(path: &Path) -> bool {
    match statx(CWD, path, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::TYPE) {
        Ok(found) if found.stx_attributes_mask.contains(StatxAttributes::MOUNT_ROOT) => {
            found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT)
        }
        // Before Linux 5.8 only the device number tells, which misses a bind mount within one file system.
        _ => {
            let device = |path: &Path| fs::symlink_metadata(path).map(|found| found.dev()).ok();
            device(path).zip(path.parent().and_then(device)).is_some_and(|(own, above)| own != above)
        }
    }
}

/// How the postmaster, which works in the data directory, names the run directory so that its socket fits into a socket
/// address: by the absolute path or else by a relative one. `None` if both are too long.
pub fn server_socket_dir(data_dir: &Path, run_dir: &Path, port: u16) -> Option<PathBuf> {
    let room = SOCKET_DIR_MAX + 5 - port.to_string().len();
    let shared = data_dir.components().zip(run_dir.components()).take_while(|(a, b)| a == b).count();
    let mut relative: PathBuf = data_dir.components().skip(shared).map(|_| "..").collect();
    relative.extend(run_dir.components().skip(shared));
    [run_dir.to_owned(), relative].into_iter().find(|path| path.as_os_str().len() <= room)
}

/// A name of the run directory through which this process and its children can reach PostgreSQL's socket. A path that is
/// too long, or that libpq would split at a comma, is replaced by a descriptor that stays open.
pub fn client_socket_dir(run_dir: &Path) -> PathBuf {
    static OPEN: Mutex<BTreeMap<PathBuf, File>> = Mutex::new(BTreeMap::new());
    let bytes = run_dir.as_os_str().as_encoded_bytes();
    if bytes.len() <= SOCKET_DIR_MAX && !bytes.contains(&b',') {
        return run_dir.to_owned();
    }
    let mut open = OPEN.lock().unwrap_or_else(PoisonError::into_inner);
    if !open.contains_key(run_dir)
        && let Ok(dir) = File::open(run_dir)
    {
        open.insert(run_dir.to_owned(), dir);
    }
    let descriptor = |dir: &File| format!("/proc/{}/fd/{}", std::process::id(), dir.as_raw_fd()).into();
    open.get(run_dir).map_or_else(|| run_dir.to_owned(), descriptor)
}

/// The file that has replaced `path` if that was the `postgresql.conf` of a Debian cluster that has been unregistered, and otherwise `path`.
pub fn after_unregistration(path: &Path) -> PathBuf {
    let renamed = path.with_file_name(BASE_CONF);
    if path.ends_with("postgresql.conf") && !path.exists() && renamed.exists() {
        renamed
    } else {
        path.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};

    #[test]
    fn the_server_gets_a_relative_path_exactly_when_the_kernel_refuses_the_absolute_one() {
        for length in 85..95 {
            let data_dir = PathBuf::from(format!("/{}/data", "a".repeat(length - 6)));
            let run_dir = with_suffix(&data_dir, RUN_SUFFIX);
            let fits = SocketAddr::from_pathname(run_dir.join(".s.PGSQL.5432")).is_ok();
            let expected = if fits { run_dir.clone() } else { "../data.run".into() };
            assert_eq!(server_socket_dir(&data_dir, &run_dir, 5432), Some(expected), "{length}");
        }
        assert_eq!(server_socket_dir(Path::new("/data"), &Path::new("/").join("r".repeat(99)), 5432), None);
    }

    /// The name is a stored format: it begins with the output of `printf /srv/data | sha256sum`.
    #[test]
    fn the_name_in_the_home_directory_is_stable() {
        let expected = "/h/.local/state/primacy/96b53e47e3fc7c29.run";
        assert_eq!(run_dir_in(Path::new("/h"), Path::new("/srv/data")), Path::new(expected));
    }

    #[test]
    fn an_existing_run_directory_is_found_again() {
        let root = std::env::temp_dir().join(format!("primacy-layout-{}", std::process::id()));
        let data = root.join("data");
        let long = root.join("n".repeat(250));
        fs::create_dir_all(&data).unwrap();
        prepare(&data).unwrap();
        assert_eq!(run_dir(&data), root.join("data.run"));
        fs::create_dir(run_dir(&data)).unwrap();
        create_work_dir(&data).unwrap();
        assert_eq!(run_dir(&data), root.join("data.run"));
        assert_eq!(side_path(&data, ".x"), data.join(".primacy/pgsql_tmp/data.x"));

        prepare(&long).unwrap();
        let inner = side_path(&long, RUN_SUFFIX);
        fs::create_dir(&inner).unwrap();
        assert_eq!(run_dir(&long), inner);
        let socket = client_socket_dir(&inner).join("socket");
        let _listener = UnixListener::bind(&socket).unwrap();
        UnixStream::connect(&socket).unwrap();
        assert!(long.join(".primacy/pgsql_tmp/data.run/socket").exists());
        fs::remove_dir_all(root).unwrap();
    }
}
