//! A dedicated cgroup for PostgreSQL, available when the agent's cgroup is delegated to it.
//!
//! `cgroup.kill` kills all members at once, including orphans. Before Linux 5.14, which added that file, the
//! group is frozen and its members are killed one by one.

use crate::proc::{parse_list, read};
use rustix::io::{Errno, write};
use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

/// Name prefix of PostgreSQL's cgroup, which is a child of the guard's cgroup.
const NAME: &str = "postgres";

/// PostgreSQL's cgroup. Its control files stay open, so that fencing works even when no descriptors are free.
#[derive(Debug)]
pub struct Group {
    members: OwnedFd,
    freeze: File,
    /// `cgroup.kill`; `None` before Linux 5.14.
    kill: Option<File>,
}

/// The directory of the calling process's cgroup.
///
/// # Errors
/// Fails if cgroup v2 is not mounted.
pub fn own() -> Result<PathBuf, String> {
    let read = |path| fs::read_to_string(path).map_err(|e| format!("could not read {path}: {e}"));
    let mounts = read("/proc/self/mountinfo")?;
    let groups = read("/proc/self/cgroup")?;
    find(&mounts, &groups).ok_or_else(|| "cgroup v2 is not mounted".to_owned())
}

fn find(mounts: &str, groups: &str) -> Option<PathBuf> {
    let path = groups.lines().find_map(|line| line.strip_prefix("0::"))?;
    let mount = mounts.lines().find_map(|line| {
        let (left, right) = line.split_once(" - ")?;
        let mut fields = left.split(' ');
        let root = fields.nth(3)?;
        let point = fields.next()?;
        (right.starts_with("cgroup2 ") && root == "/").then_some(point)
    })?;
    Some(Path::new(mount).join(path.trim_start_matches('/')))
}

/// Creates PostgreSQL's cgroup below the guard's own, or reuses the one that an earlier guard created.
///
/// # Errors
/// Returns the reason why no cgroup is available. Usually none is delegated to the agent.
pub fn prepare(data_dir: &Path) -> Result<Group, String> {
    let own = own()?;
    if own.parent().is_none() || !own.join("cgroup.type").exists() {
        return Err("no cgroup is delegated to the agent; set Delegate=yes in its systemd unit, or run it as PID 1 of a container".to_owned());
    }
    let group = path(&own, data_dir);
    match fs::create_dir(&group) {
        Ok(()) => {}
        Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {}
        Err(e) => {
            return Err(format!(
                "could not create cgroup {}: {e}; set Delegate=yes in the agent's systemd unit, or run it as PID 1 of a container",
                group.display()
            ));
        }
    }
    let group = open(&group)?;
    // An earlier guard may have died while the group was frozen.
    group.set_frozen(false);
    Ok(group)
}

/// Whether the agent is PID 1 of this PID namespace, which then replaces a cgroup: no process can leave it, and the kernel kills
/// all of them if both the agent and the guard die.
pub(crate) fn is_in_own_container() -> bool {
    static ANSWER: LazyLock<bool> = LazyLock::new(|| {
        let program = |pid: &str| fs::read_link(format!("/proc/{pid}/exe")).ok();
        program("1").is_some_and(|first| Some(first) == program("self"))
    });
    *ANSWER
}

/// The group that a guard has created for this instance, if any.
pub fn existing(data_dir: &Path) -> Option<Group> {
    open(&path(&own().ok()?, data_dir)).ok()
}

fn path(own: &Path, data_dir: &Path) -> PathBuf {
    own.join(format!("{NAME}-{:x}", hash(data_dir)))
}

fn open(group: &Path) -> Result<Group, String> {
    let open = |name: &str, for_reading: bool| {
        let file = group.join(name);
        let opened = fs::OpenOptions::new().read(for_reading).write(true).open(&file);
        opened.map_err(|e| format!("could not open {}: {e}", file.display()))
    };
    Ok(Group {
        members: open("cgroup.procs", true)?.into(),
        freeze: open("cgroup.freeze", false)?,
        kill: open("cgroup.kill", false).ok(),
    })
}

impl Group {
    /// Kills all members, if there are any. Has no effect before Linux 5.14.
    pub fn kill(&self) {
        // The write fails only if the group was removed, which requires it to be empty. The caller checks for
        // survivors.
        self.kill.iter().for_each(|kill| drop(kill.write_at(b"1", 0)));
    }

    /// Freezes or thaws all members. Frozen processes can be killed.
    pub(crate) fn set_frozen(&self, frozen: bool) {
        // The write fails only if the group was removed.
        drop(self.freeze.write_at(if frozen { b"1" } else { b"0" }, 0));
    }

    /// The PIDs of the group's members.
    ///
    /// # Errors
    /// Fails if `cgroup.procs` cannot be read.
    pub fn processes(&self) -> io::Result<Vec<i32>> {
        match read(&self.members) {
            Ok(list) => Ok(parse_list(&list)),
            // The group was removed.
            Err(Errno::NODEV) => Ok(Vec::new()),
            Err(e) => Err(e.into()),
        }
    }

    /// Moves the calling process into the group. Makes one system call and does not allocate, so it is safe
    /// between fork and exec.
    pub(crate) fn enter(&self) -> io::Result<()> {
        Ok(write(&self.members, b"0").map(drop)?)
    }
}

/// FNV-1a hash of the data directory's path. It gives instances that run under the same parent cgroup
/// separate groups.
fn hash(path: &Path) -> u32 {
    path.as_os_str()
        .as_encoded_bytes()
        .iter()
        .fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193))
}

#[cfg(test)]
mod tests {
    use super::find;
    use std::path::Path;

    const HYBRID: &str = "\
31 23 0:27 / /sys/fs/cgroup rw - tmpfs tmpfs rw
32 31 0:28 / /sys/fs/cgroup/cpu rw,relatime - cgroup cgroup rw,cpu
33 31 0:29 / /sys/fs/cgroup/unified rw,relatime - cgroup2 cgroup2 rw
";

    #[test]
    fn a_group_without_cgroup_kill_is_usable() {
        let dir = std::env::temp_dir().join(format!("primacy-cgroup-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        std::fs::write(dir.join("cgroup.procs"), "7\n").unwrap();
        std::fs::write(dir.join("cgroup.freeze"), "0").unwrap();
        let group = super::open(&dir).unwrap();
        group.set_frozen(true);
        assert_eq!(std::fs::read(dir.join("cgroup.freeze")).unwrap(), b"1");
        assert_eq!(group.processes().unwrap(), [7]);
        std::fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn finds_own_cgroup_under_any_mount_point() {
        let unified = "9:name=systemd:/\n0::/lab/h1\n";
        assert_eq!(find(HYBRID, unified).as_deref(), Some(Path::new("/sys/fs/cgroup/unified/lab/h1")));
        let pure = "25 1 0:22 / /sys/fs/cgroup rw shared:4 - cgroup2 cgroup2 rw\n";
        assert_eq!(find(pure, "0::/\n").as_deref(), Some(Path::new("/sys/fs/cgroup/")));
        assert_eq!(find(pure, "4:memory:/x\n"), None);
        assert_eq!(find("", unified), None);
    }
}
