//! A CPU cgroup for each host, as the packaged unit has. Without one, each backend of a host gets as much CPU time as another host's agent.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::cluster::Cluster;
use crate::network::{Host, NODES};
use crate::system::processes;

/// The CPU controller of cgroup version 1. In version 2, moving a process would also take it out of its guard's cgroup.
const ROOT: &str = "/sys/fs/cgroup/cpu";

/// The default and the lowest value of `cpu.shares`.
const SHARES: [&str; 2] = ["1024", "2"];

/// The hosts' groups, which are removed on drop.
#[derive(Default)]
pub(super) struct CpuGroups(Vec<(Host, PathBuf)>);

impl CpuGroups {
    /// Creates no group if the kernel lacks the controller.
    pub(super) fn create(cluster: &Cluster) -> Result<CpuGroups> {
        let mut groups = CpuGroups(Vec::new());
        for host in NODES.into_iter().filter(|_| Self::are_available()) {
            let group = Path::new(ROOT).join(format!("primacy-{}-{host}", cluster.lab().name));
            fs::create_dir_all(&group).with_context(|| format!("create {}", group.display()))?;
            groups.0.push((host, group));
        }
        Ok(groups)
    }

    /// Gives the hosts equal weights, and moves their processes to their groups. A reboot takes a host out of its group.
    pub(super) fn reset(&self, cluster: &Cluster) -> Result<()> {
        for (host, group) in &self.0 {
            fs::write(group.join("cpu.shares"), SHARES[0]).context("set cpu.shares")?;
            let init = cluster.node(*host).read("init.pid").parse().context("init.pid")?;
            // The second pass finds the processes that were forked during the first.
            for _ in 0..2 {
                move_to(group, processes::of_host(init).iter().map(|process| process.pid).chain([init]));
            }
        }
        Ok(())
    }

    /// Whether [`CpuGroups::create`] has an effect.
    pub(crate) fn are_available() -> bool {
        Path::new(ROOT).join("cpu.shares").exists()
    }

    /// Leaves `host` only the CPU time that the others do not use, as if it had processors of its own.
    pub(super) fn set_aside(&self, host: Host) -> Result<()> {
        let mut own = self.0.iter().filter(|(owner, _)| *owner == host);
        own.try_for_each(|(_, group)| fs::write(group.join("cpu.shares"), SHARES[1]))
            .context("set cpu.shares")
    }
}

impl Drop for CpuGroups {
    fn drop(&mut self) {
        for (_, group) in &self.0 {
            let members = fs::read_to_string(group.join("cgroup.procs")).unwrap_or_default();
            move_to(Path::new(ROOT), members.lines().flat_map(str::parse));
            drop(fs::remove_dir(group));
        }
    }
}

/// A process that has exited meanwhile is skipped.
fn move_to(group: &Path, pids: impl Iterator<Item = i32>) {
    pids.for_each(|pid| drop(fs::write(group.join("cgroup.procs"), pid.to_string())));
}
