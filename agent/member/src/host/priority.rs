//! The scheduling priority of this process, and whether it protects the process from PostgreSQL's load.

pub use primacy_guard::priority::{URGENT_NICE, favour_thread};
use primacy_os::proc;
use rustix::process::{Pid, getpriority_process, setsid};
use std::fs::{File, read_to_string};
use std::path::Path;

/// The nice value of a process's main thread; `None` if it has exited.
pub fn nice(pid: i32) -> Option<i32> {
    getpriority_process(Some(Pid::from_raw(pid)?)).ok()
}

/// Whether the kernel divides the CPU among sessions, whatever their nice values. Each PostgreSQL backend starts a session of its own.
/// A CPU cgroup turns this off for its members.
pub fn has_autogroups() -> bool {
    proc::sysctl("kernel.sched_autogroup_enabled") == Some(1) && !is_in_cpu_cgroup()
}

/// Starts a new session if this process would otherwise share one session's CPU time with the program that started it, and with
/// that program's other children. A process with a terminal stays, so that Ctrl-C reaches it.
pub fn leave_shared_autogroup() {
    if has_autogroups() && File::open("/dev/tty").is_err() {
        // This fails for the leader of a process group, whose parent may signal that group.
        let _ = setsid();
    }
}

/// If this process's cgroup has a CPU limit, the number of periods in which the kernel has stopped its processes for that.
pub fn throttled_periods() -> Option<u64> {
    throttled_periods_of(&primacy_guard::cgroup::own().ok()?)
}

fn throttled_periods_of(group: &Path) -> Option<u64> {
    read_to_string(group.join("cpu.max")).ok().filter(|limit| !limit.starts_with("max"))?;
    let statistics = read_to_string(group.join("cpu.stat")).ok()?;
    statistics.lines().find_map(|line| line.strip_prefix("nr_throttled ")?.parse().ok())
}

fn is_in_cpu_cgroup() -> bool {
    let groups = proc::cgroups(std::process::id());
    let version_1 = groups.iter().find(|group| group.controllers.iter().any(|name| name == "cpu"));
    // A container sees its own cgroup as `/`. Only the real root has `release_agent`, and only the real root lacks `cpu.weight`.
    match version_1 {
        Some(group) => group.pathname != "/" || !Path::new("/sys/fs/cgroup/cpu/release_agent").exists(),
        None => primacy_guard::cgroup::own()
            .is_ok_and(|own| own.ancestors().any(|group| group.join("cpu.weight").exists())),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_a_cgroup_with_a_cpu_limit_is_throttled() {
        let group = std::env::temp_dir().join(format!("primacy-throttling-{}", std::process::id()));
        std::fs::create_dir_all(&group).expect("a directory");
        std::fs::write(group.join("cpu.stat"), "nr_periods 9\nnr_throttled 4\n").expect("a file");
        for (limit, periods) in [("max 100000\n", None), ("10000 100000\n", Some(4))] {
            std::fs::write(group.join("cpu.max"), limit).expect("a file");
            assert_eq!(super::throttled_periods_of(&group), periods);
        }
        std::fs::remove_dir_all(group).expect("the directory");
    }
}
