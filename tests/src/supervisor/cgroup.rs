//! Gives each agent its own cgroup (version 2), as systemd does with `Delegate=yes`.

use std::fs;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::system::paths;

/// The mount point of the cgroup v2 hierarchy, on both unified and hybrid systems.
fn mount_point() -> Option<PathBuf> {
    let mounts = fs::read_to_string("/proc/self/mountinfo").ok()?;
    mounts.lines().find_map(mount_in_line)
}

fn mount_in_line(line: &str) -> Option<PathBuf> {
    let (before, after) = line.split_once(" - ")?;
    let kind = after.split(' ').next()?;
    (kind == "cgroup2").then(|| before.split(' ').nth(4).map(PathBuf::from))?
}

/// The parent directory of a lab's cgroups; `None` on a machine without cgroup v2.
///
/// A chroot or container can share the cgroup hierarchy and run a different lab of the same name. The
/// directory name therefore includes the device and inode of /var/tmp.
pub(crate) fn lab_root(name: &str) -> Option<PathBuf> {
    let files = fs::metadata("/var/tmp").ok()?;
    let directory = format!("primacy-lab-{name}-{:x}-{:x}", files.dev(), files.ino());
    Some(mount_point()?.join(directory))
}

/// Creates the cgroup for a host's agent and delegates it to the user postgres.
pub(crate) fn delegate(lab: &Path, host: &str) -> Option<PathBuf> {
    let directory = lab.join(host);
    fs::create_dir_all(&directory).ok()?;
    let (user, group) = paths::user("postgres")?;
    let files = ["cgroup.procs", "cgroup.threads", "cgroup.subtree_control"].map(|file| directory.join(file));
    for path in files.iter().chain([&directory]) {
        chown(path, Some(user), Some(group)).ok()?;
    }
    Some(directory)
}

/// Kills the processes in a cgroup and removes it with its descendants. Gives up after 5 s.
pub(crate) fn remove(directory: &Path) {
    for _ in 0..100 {
        let _ = fs::write(directory.join("cgroup.kill"), "1");
        remove_once(directory);
        if !directory.exists() {
            return;
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}

fn remove_once(directory: &Path) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove_once(&entry.path());
        }
    }
    let _ = fs::remove_dir(directory);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_v2_mount_among_v1_mounts() {
        let one = "40 31 0:37 / /sys/fs/cgroup/systemd rw,relatime - cgroup cgroup rw,name=systemd";
        let two = "41 31 0:38 / /sys/fs/cgroup/unified rw,relatime shared:9 - cgroup2 cgroup2 rw";
        assert_eq!(mount_in_line(one), None);
        assert_eq!(mount_in_line(two), Some(PathBuf::from("/sys/fs/cgroup/unified")));
    }
}
