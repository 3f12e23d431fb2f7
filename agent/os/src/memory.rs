//! Reads from `/proc` how much memory the host has, and how PostgreSQL uses it. Sizes are in bytes.

use crate::proc::{self, Status, inspect, into_io_error};
use procfs::process::{MMPermissions, MemoryMaps, Process};
use procfs::{Current as _, FromRead as _, Meminfo};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::read_to_string;
use std::io;
use std::path::{Path, PathBuf};

/// The memory of a running server. Agents of different releases exchange it, so a new field needs a default.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ServerMemory {
    /// The postmaster and its children.
    pub processes: usize,
    /// The sum over all of its processes.
    pub page_table_bytes: u64,
    /// The main shared memory segment, which has the buffers.
    pub shared_bytes: u64,
    /// Whether that segment consists of huge pages.
    pub uses_huge_pages: bool,
    /// The kernel's default size of a huge page; 0 if it has none.
    pub huge_page_bytes: u64,
    /// The number of huge pages that any program on the host uses or has been promised.
    pub huge_pages_taken: u64,
    /// The number of reserved huge pages besides those.
    #[serde(default)]
    pub huge_pages_unused: u64,
    /// How many of the taken pages the kernel has allocated on demand, because too few were reserved.
    #[serde(default)]
    pub huge_pages_surplus: u64,
}

/// The host's huge pages of the default size.
pub struct HugePagePool {
    /// All memory of the host.
    pub host_bytes: u64,
    /// 0 if the kernel has no huge pages.
    pub page_bytes: u64,
    taken: u64,
    unused: u64,
    surplus: u64,
}

impl HugePagePool {
    /// Reads the present numbers.
    pub fn read() -> io::Result<HugePagePool> {
        let host = Meminfo::current().map_err(into_io_error)?;
        let unused = host.hugepages_free.unwrap_or(0).saturating_sub(host.hugepages_rsvd.unwrap_or(0));
        Ok(HugePagePool {
            host_bytes: host.mem_total,
            page_bytes: host.hugepagesize.unwrap_or(0),
            taken: host.hugepages_total.unwrap_or(0).saturating_sub(unused),
            unused,
            surplus: host.hugepages_surp.unwrap_or(0),
        })
    }
}

impl ServerMemory {
    /// Needs no SQL, because PostgreSQL reports the size of its shared memory only from version 15.
    pub fn read(postmaster: i32) -> io::Result<ServerMemory> {
        let status = inspect(postmaster.unsigned_abs(), Process::status)?;
        let pool = HugePagePool::read()?;
        let processes = statuses().filter(|status| status.pid == postmaster || status.ppid == postmaster);
        let tables: Vec<u64> = processes.map(|status| status.vmpte.unwrap_or(0) << 10).collect();
        // `procfs` would reject a path that is not UTF-8.
        let maps = std::fs::read(format!("/proc/{postmaster}/maps"))?;
        let maps = MemoryMaps::from_read(String::from_utf8_lossy(&maps).as_bytes()).map_err(into_io_error)?;
        let shared =
            maps.iter().filter(|map| map.perms.contains(MMPermissions::SHARED | MMPermissions::WRITE));
        let largest = shared.map(|map| map.address.1 - map.address.0).max();
        Ok(ServerMemory {
            processes: tables.len(),
            page_table_bytes: tables.iter().sum(),
            shared_bytes: largest.ok_or_else(|| io::Error::other("it has no shared memory"))?,
            uses_huge_pages: status.hugetlbpages.is_some_and(|size| size > 0),
            huge_page_bytes: pool.page_bytes,
            huge_pages_taken: pool.taken,
            huge_pages_unused: pool.unused,
            huge_pages_surplus: pool.surplus,
        })
    }

    /// The huge pages that its shared memory needs; `None` if the kernel has none. PostgreSQL rounds
    /// `shared_memory_size_in_huge_pages` in the same way.
    pub fn huge_pages_needed(&self) -> Option<u64> {
        Some(self.shared_bytes.checked_div(self.huge_page_bytes)?.saturating_add(1))
    }

    /// The value of `vm.nr_hugepages` that suffices for this server and for the other programs.
    pub fn huge_pages_to_reserve(&self) -> Option<u64> {
        let missing = if self.uses_huge_pages { 0 } else { self.huge_pages_needed()? };
        Some(self.huge_pages_taken.saturating_add(missing))
    }
}

/// The host's memory, or the limit of this process's cgroup if that is lower.
pub fn limit() -> io::Result<u64> {
    Ok(Room::read()?.total)
}

/// The address space of all running postmasters. It consists mostly of their buffers, whether those are filled yet or not.
pub fn of_running_servers() -> u64 {
    let servers = statuses().filter(|status| matches!(status.name.as_str(), "postgres" | "postmaster"));
    let all: BTreeMap<i32, Status> = servers.map(|status| (status.pid, status)).collect();
    let postmasters = all.values().filter(|status| !all.contains_key(&status.ppid));
    postmasters.map(|status| status.vmsize.unwrap_or(0) << 10).sum()
}

/// The status of each visible process.
fn statuses() -> impl Iterator<Item = Status> {
    proc::pids().unwrap_or_default().into_iter().filter_map(proc::status)
}

/// The memory of this host or of this process's cgroups, whichever is less, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Room {
    /// All memory.
    pub total: u64,
    /// The memory that is free or caches files.
    pub available: u64,
    /// The memory that holds nothing.
    pub free: u64,
}

/// The names in a version of cgroups: the files with limits, the file with the usage, and the prefix of hierarchical statistics.
type Names = (&'static [&'static str], &'static str, &'static str);

const VERSION_1: Names = (&["memory.limit_in_bytes"], "memory.usage_in_bytes", "total_");
const VERSION_2: Names = (&["memory.max", "memory.high"], "memory.current", "");

impl Room {
    /// Reads the present values. They are zero without `/proc`.
    pub fn measure() -> Room {
        Room::read().unwrap_or_default()
    }

    fn read() -> io::Result<Room> {
        let host = Meminfo::current().map_err(into_io_error)?;
        let room =
            Room { total: host.mem_total, available: host.mem_available.unwrap_or(0), free: host.mem_free };
        Ok(own_cgroup().map_or(room, |(group, names)| room.within(&group, names)))
    }

    fn within(mut self, group: &Path, (limits, usage, prefix): Names) -> Room {
        for group in group.ancestors() {
            let number = |name: &str| read_to_string(group.join(name)).ok()?.trim().parse::<u64>().ok();
            let Some(limit) = limits.iter().filter_map(|name| number(name)).min() else { continue };
            let free = limit.saturating_sub(number(usage).unwrap_or(limit));
            let statistics = read_to_string(group.join("memory.stat")).unwrap_or_default();
            let files = |list| field(&statistics, &format!("{prefix}{list}_file"));
            self.total = self.total.min(limit);
            self.available = self.available.min(free + files("active") + files("inactive"));
            self.free = self.free.min(free);
        }
        self
    }
}

/// With version 1, a container has its own cgroup at the mount point, which is an ancestor of the returned path.
fn own_cgroup() -> Option<(PathBuf, Names)> {
    let groups = proc::cgroups(std::process::id());
    if let Some(group) = groups.iter().find(|group| group.controllers.iter().any(|name| name == "memory")) {
        return Some((format!("/sys/fs/cgroup/memory{}", group.pathname).into(), VERSION_1));
    }
    let unified = groups.iter().find(|group| group.hierarchy == 0)?;
    Some((format!("/sys/fs/cgroup{}", unified.pathname).into(), VERSION_2))
}

/// A value in `memory.stat`; 0 if there is none.
fn field(text: &str, key: &str) -> u64 {
    text.lines().find_map(|line| line.strip_prefix(key)?.split_whitespace().next()?.parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_of_a_parent_cgroup_applies() {
        let parent = std::env::temp_dir().join(format!("primacy-room-{}", std::process::id()));
        std::fs::create_dir_all(parent.join("own")).expect("a directory");
        for (name, text) in [
            ("own/memory.max", "max\n"),
            ("memory.max", "2000\n"),
            ("memory.high", "1000\n"),
            ("memory.current", "900\n"),
            ("memory.stat", "file 800\ninactive_file 200\nactive_file 50\n"),
        ] {
            std::fs::write(parent.join(name), text).expect("a file");
        }
        let room = Room { total: 9000, available: 8000, free: 70 }.within(&parent.join("own"), VERSION_2);
        std::fs::remove_dir_all(parent).expect("the directory");
        assert_eq!(room, Room { total: 1000, available: 350, free: 70 });
    }
}
