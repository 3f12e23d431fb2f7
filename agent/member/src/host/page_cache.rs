//! The kernel's page cache: what it contains, and how much room it has.

use std::fs::{File, read_to_string};
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};

/// Which pages of a part of a file were cached at one moment.
pub struct Residency {
    start: u64,
    page_size: u64,
    pages: Vec<u8>,
}

impl Residency {
    /// Examines `range` without reading it, and without making its pages count as used.
    ///
    /// # Errors
    /// If the range is empty, or the file cannot be mapped.
    pub fn of(file: &File, range: Range<u64>) -> io::Result<Residency> {
        let page_size = rustix::param::page_size();
        let start = range.start - range.start % page_size as u64;
        let length = usize::try_from(range.end.saturating_sub(start)).map_err(io::Error::other)?;
        let offset = libc::off_t::try_from(start).map_err(io::Error::other)?;
        let mut pages = vec![0; length.div_ceil(page_size)];
        // SAFETY: the new mapping is never accessed, and `pages` has one byte for each of its pages.
        unsafe {
            let map = libc::mmap(
                std::ptr::null_mut(),
                length,
                libc::PROT_NONE,
                libc::MAP_SHARED,
                file.as_raw_fd(),
                offset,
            );
            if map == libc::MAP_FAILED {
                return Err(io::Error::last_os_error());
            }
            let error = (libc::mincore(map, length, pages.as_mut_ptr()) != 0).then(io::Error::last_os_error);
            libc::munmap(map, length);
            error.map_or(Ok(Residency { start, page_size: page_size as u64, pages }), Err)
        }
    }

    /// Whether all of `range`, which lies within the examined one, was cached.
    pub fn has(&self, range: &Range<u64>) -> bool {
        let first = (range.start - self.start) / self.page_size;
        let end = (range.end - self.start).div_ceil(self.page_size);
        self.pages[first as usize..end as usize].iter().all(|state| state & 1 == 1)
    }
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
        let host = read_to_string("/proc/meminfo").unwrap_or_default();
        let [total, available, free] =
            ["MemTotal:", "MemAvailable:", "MemFree:"].map(|key| field(&host, key) << 10);
        let room = Room { total, available, free };
        own_cgroup().map_or(room, |(group, names)| room.within(&group, names))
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
    let groups = read_to_string("/proc/self/cgroup").ok()?;
    match groups.lines().find_map(|line| line.split_once(":memory:/")) {
        Some((_, path)) => Some((Path::new("/sys/fs/cgroup/memory").join(path), VERSION_1)),
        None => Some((primacy_guard::cgroup::own().ok()?, VERSION_2)),
    }
}

fn field(text: &str, key: &str) -> u64 {
    text.lines().find_map(|line| line.strip_prefix(key)?.split_whitespace().next()?.parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_of_a_parent_cgroup_bounds_warming() {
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
