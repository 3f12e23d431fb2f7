//! The limits on the time, memory and size of a search.

use serde::Serialize;
use std::fmt;
use std::path::Path;
use std::time::Instant;

/// A world with more states than this is assumed to be unbounded.
const STATES_MAX: usize = 20_000_000;

/// The percentage of the available memory that a search may use by default. The rest allows for the growth of a hash
/// table between two checks.
const MEMORY_PERCENT: u64 = 80;

const MIB: u64 = 1 << 20;

/// The limits at which a search stops without a verdict.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// The end of the time limit.
    pub deadline: Option<Instant>,
    /// The most resident memory of the process, in MiB.
    pub memory_mib: Option<u64>,
    /// The most states of one world.
    pub states: usize,
}

/// A limit that a search has reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Limit {
    Time,
    Memory,
    States,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits { deadline: None, memory_mib: None, states: STATES_MAX }
    }
}

impl Limits {
    /// The limit that a search with this many states has reached, if any.
    pub(crate) fn reached(&self, states: usize) -> Option<Limit> {
        if self.deadline.is_some_and(|deadline| Instant::now() >= deadline) {
            Some(Limit::Time)
        } else if self.memory_mib.is_some_and(|most| resident_mib().is_some_and(|used| used > most)) {
            Some(Limit::Memory)
        } else {
            (states > self.states).then_some(Limit::States)
        }
    }

    /// The limits for a search that starts now. The allocator may still hold the memory of a search that exceeded the
    /// limit, and the next search can reuse it.
    pub(crate) fn for_next_search(self) -> Limits {
        Limits { memory_mib: self.memory_mib.map(|most| most.max(resident_mib().unwrap_or(0))), ..self }
    }
}

impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Limit::Time => "the time limit was reached; raise --time-limit",
            Limit::Memory => {
                "the memory limit was reached; raise --memory-limit, or use a host with more memory"
            }
            Limit::States => "the world has too many states and may be unbounded; narrow its bounds",
        })
    }
}

/// The resident memory of this process in MiB; `None` if the system does not report it.
pub(crate) fn resident_mib() -> Option<u64> {
    field_mib("/proc/self/status", "VmRSS:")
}

/// The peak resident memory of this process in MiB.
pub(crate) fn peak_mib() -> Option<u64> {
    field_mib("/proc/self/status", "VmHWM:")
}

/// The default memory limit in MiB: a share of the host's available memory, or of the container's limit if that is lower.
pub(crate) fn default_memory_mib() -> Option<u64> {
    let groups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let container = cgroup_limit_mib(Path::new("/sys/fs/cgroup"), &groups);
    let available = field_mib("/proc/meminfo", "MemAvailable:").into_iter().chain(container).min()?;
    Some(available * MEMORY_PERCENT / 100)
}

/// The lowest memory limit of the control groups in `groups`, the text of `/proc/self/cgroup`, and of their ancestors.
fn cgroup_limit_mib(mount: &Path, groups: &str) -> Option<u64> {
    let of_line = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(":/")?;
        let file = match controllers {
            "" => "memory.max",
            "memory" => "memory.limit_in_bytes",
            _ => return None,
        };
        let read =
            |group: &Path| std::fs::read_to_string(mount.join(controllers).join(group).join(file)).ok();
        Path::new(group).ancestors().filter_map(|group| read(group)?.trim().parse::<u64>().ok()).min()
    };
    groups.lines().filter_map(of_line).min().map(|bytes| bytes / MIB)
}

fn field_mib(file: &str, name: &str) -> Option<u64> {
    let text = std::fs::read_to_string(file).ok()?;
    let value = text.lines().find_map(|line| line.strip_prefix(name))?;
    Some(value.trim().strip_suffix(" kB")?.parse::<u64>().ok()? / 1_024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lowest_limit_of_a_control_group_and_its_ancestors_applies() {
        let mount = tempfile::tempdir().unwrap();
        for (file, text) in [
            ("ci/job/memory.max", "max\n"),
            ("ci/memory.max", "2147483648\n"),
            ("memory/memory.limit_in_bytes", "1073741824\n"),
        ] {
            let path = mount.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        assert_eq!(cgroup_limit_mib(mount.path(), "0::/ci/job\n"), Some(2_048));
        assert_eq!(cgroup_limit_mib(mount.path(), "4:memory:/docker/1\n3:cpu:/ci\n"), Some(1_024));
        assert_eq!(cgroup_limit_mib(mount.path(), "0::/\n"), None);
    }
}
