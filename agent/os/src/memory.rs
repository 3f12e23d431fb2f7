//! Reads from `/proc` how much memory the host has, and how PostgreSQL uses it. Sizes are in bytes.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::{self, read_to_string};
use std::io;
use std::path::Path;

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
        let host = read_to_string("/proc/meminfo")?;
        let unused = field(&host, "HugePages_Free").saturating_sub(field(&host, "HugePages_Rsvd"));
        Ok(HugePagePool {
            host_bytes: field(&host, "MemTotal"),
            page_bytes: field(&host, "Hugepagesize"),
            taken: field(&host, "HugePages_Total").saturating_sub(unused),
            unused,
            surplus: field(&host, "HugePages_Surp"),
        })
    }
}

impl ServerMemory {
    /// Needs no SQL, because PostgreSQL reports the size of its shared memory only from version 15.
    pub fn read(postmaster: i32) -> io::Result<ServerMemory> {
        let own = |file: &str| {
            fs::read(format!("/proc/{postmaster}/{file}")).map(|it| String::from_utf8_lossy(&it).into_owned())
        };
        let status = own("status")?;
        let pool = HugePagePool::read()?;
        let is_own =
            |status: &String| ["Pid", "PPid"].iter().any(|key| field(status, key) == postmaster as u64);
        let tables: Vec<u64> = statuses().filter(is_own).map(|status| field(&status, "VmPTE")).collect();
        Ok(ServerMemory {
            processes: tables.len(),
            page_table_bytes: tables.iter().sum(),
            shared_bytes: largest_shared_mapping(&own("maps")?)
                .ok_or_else(|| io::Error::other("it has no shared memory"))?,
            uses_huge_pages: field(&status, "HugetlbPages") > 0,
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
    let total = field(&read_to_string("/proc/meminfo")?, "MemTotal");
    let groups = read_to_string("/proc/self/cgroup").unwrap_or_default();
    Ok(cgroup_limit(Path::new("/sys/fs/cgroup"), &groups).map_or(total, |limit| limit.min(total)))
}

/// The address space of all running postmasters. It consists mostly of their buffers, whether those are filled yet or not.
pub fn of_running_servers() -> u64 {
    let is_postgres =
        |status: &String| matches!(status.lines().next(), Some("Name:\tpostgres" | "Name:\tpostmaster"));
    let sizes = statuses()
        .filter(is_postgres)
        .map(|it| (field(&it, "Pid"), (field(&it, "PPid"), field(&it, "VmSize"))));
    let all: BTreeMap<_, _> = sizes.collect();
    all.values().filter(|(parent, _)| !all.contains_key(parent)).map(|(_, size)| size).sum()
}

/// The `status` file of each visible process.
fn statuses() -> impl Iterator<Item = String> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries
        .filter(|entry| entry.file_name().to_string_lossy().parse::<u32>().is_ok())
        .filter_map(|entry| read_to_string(entry.path().join("status")).ok())
}

/// The count or size in the line `KEY: VALUE`; 0 if there is none.
fn field(text: &str, key: &str) -> u64 {
    let value =
        text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(':')).unwrap_or_default().trim();
    let (number, unit) = value.strip_suffix(" kB").map_or((value, 1), |number| (number, 1_024));
    number.parse::<u64>().unwrap_or_default() * unit
}

fn largest_shared_mapping(maps: &str) -> Option<u64> {
    let size = |line: &str| {
        let (start, end) = line.split_once(" rw-s ")?.0.split_once('-')?;
        u64::from_str_radix(end, 16).ok()?.checked_sub(u64::from_str_radix(start, 16).ok()?)
    };
    maps.lines().filter_map(size).max()
}

/// The lowest limit of the cgroups in `groups`, the text of `/proc/self/cgroup`, and of their ancestors.
fn cgroup_limit(mount: &Path, groups: &str) -> Option<u64> {
    let of_line = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(":/")?;
        let files: &[&str] =
            if controllers.is_empty() { &["memory.max", "memory.high"] } else { &["memory.limit_in_bytes"] };
        let directories = Path::new(group).ancestors().map(|group| mount.join(controllers).join(group));
        let paths = directories.flat_map(|directory| files.iter().map(move |file| directory.join(file)));
        paths.filter_map(|path| read_to_string(path).ok()?.trim().parse::<u64>().ok()).min()
    };
    groups.lines().filter_map(of_line).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_cgroup_limit_applies() {
        let mount = tempfile::tempdir().unwrap();
        for (file, limit) in [
            ("a/b/memory.max", "max"),
            ("a/memory.max", "900"),
            ("a/c/memory.high", "700"),
            ("memory/memory.limit_in_bytes", "500"),
        ] {
            let path = mount.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{limit}\n")).unwrap();
        }
        let limits = ["0::/a/b", "0::/a/c", "4:memory:/docker/1\n1:cpu:/\n0::/", "0::/"]
            .map(|groups| cgroup_limit(mount.path(), groups));
        assert_eq!(limits, [Some(900), Some(700), Some(500), None]);
    }
}
