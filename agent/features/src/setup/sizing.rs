//! Chooses PostgreSQL's memory settings and WAL size for the host of a new member.
//!
//! The values go into the member's `postgresql.default_parameters`, so each host has its own, and the dynamic configuration
//! overrides them. None of them has to be as high on a standby as on its primary.

use super::install::Plan;
use primacy_member::settings::Section;
use primacy_os::memory;
use primacy_postgres::Bytes;
use serde_json::Value;
use std::io;
use std::path::Path;

const KEY: &str = "default_parameters";

const MB: u64 = 1 << 20;
const GB: u64 = 1 << 30;

/// A member on a loopback address gets one part in this many, because all other members are on the same machine.
const LOOPBACK_PARTS: u64 = 8;

/// Whether a new member's PostgreSQL is sized.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sizing {
    /// By the host's memory and disk.
    ForHost,
    /// PostgreSQL keeps its defaults.
    Off,
}

/// What a member may use, in bytes.
#[derive(Clone, Copy)]
struct Resources {
    memory: u64,
    disk: u64,
}

/// Whether the member that has offered `shared` is sized.
pub(super) fn is_offered(shared: &Section) -> bool {
    shared.get("postgresql").is_some_and(|section| section[KEY].is_object())
}

/// Replaces any inherited values in the plan's configuration by those for this host, and prints them.
pub(super) fn apply(plan: &mut Plan, sizing: Sizing) {
    let section = plan.document.get_mut("postgresql").and_then(Value::as_object_mut);
    let Some((section, postgres)) = section.zip(plan.member.postgres.as_ref()) else { return };
    section.retain(|key, _| key != KEY);
    if sizing == Sizing::Off {
        return;
    }
    let host = match Resources::of_host(&postgres.data_dir) {
        Ok(host) => host,
        Err(error) => {
            return note!(
                "warning: PostgreSQL keeps its default sizes, because this host cannot be measured: {error}"
            );
        }
    };
    let own = host.share(memory::of_running_servers(), plan.ip.is_loopback());
    if own.memory < host.memory {
        note!("this member shares the host's {} of memory with other PostgreSQL servers", Bytes(host.memory));
    }
    note!(
        "sizing PostgreSQL for {} of memory and {} of free disk space; `primacy edit-config` overrides these values:",
        Bytes(own.memory),
        Bytes(own.disk)
    );
    let parameters = own.parameters();
    for (name, value) in &parameters {
        note!("  {name} = {value}");
    }
    section.insert(KEY.to_owned(), parameters.into_iter().collect());
}

impl Resources {
    fn of_host(data_dir: &Path) -> io::Result<Resources> {
        let volume =
            rustix::fs::statvfs(data_dir.ancestors().find(|path| path.exists()).unwrap_or(data_dir))?;
        Ok(Resources { memory: memory::limit()?, disk: volume.f_bavail.saturating_mul(volume.f_frsize) })
    }

    /// The part for a new server beside others that have `taken` memory. That counts twice, so each further server gets half as
    /// much as the one before, down to PostgreSQL's defaults.
    fn share(self, taken: u64, is_loopback: bool) -> Resources {
        let parts = if is_loopback { LOOPBACK_PARTS } else { 1 };
        let left = self.memory.saturating_sub(taken.saturating_mul(2)).min(self.memory / parts);
        Resources { memory: left.max(self.memory.min(512 * MB)), disk: self.disk / parts }
    }

    fn parameters(self) -> [(&'static str, String); 5] {
        let Resources { memory, disk } = self;
        let sizes = [
            ("shared_buffers", (memory / 4).max(16 * MB)),
            ("effective_cache_size", (memory / 4 * 3).max(16 * MB)),
            // Each of three autovacuum workers can use this much.
            ("maintenance_work_mem", (memory / 32).clamp(64 * MB, GB)),
            // 100 sessions with two sorts each then use a fifth of the memory.
            ("work_mem", (memory / 1_024).clamp(4 * MB, 64 * MB)),
            // A power of two, so that similar hosts agree. The upper limit bounds crash recovery.
            ("max_wal_size", 1 << (disk / 20).clamp(GB, 8 * GB).ilog2()),
        ];
        sizes.map(|(name, size)| {
            (name, if size % GB < MB { format!("{}GB", size / GB) } else { format!("{}MB", size / MB) })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_follow_the_host_within_limits() {
        let values =
            |memory, disk| Resources { memory, disk }.share(0, false).parameters().map(|(_, value)| value);
        assert_eq!(values(256 * MB, 0), ["64MB", "192MB", "64MB", "4MB", "1GB"]);
        assert_eq!(values(16 * GB, 100 * GB), ["4GB", "12GB", "512MB", "16MB", "4GB"]);
        assert_eq!(values(512 * GB, u64::MAX), ["128GB", "384GB", "1GB", "64MB", "8GB"]);
    }

    #[test]
    fn ten_servers_on_one_machine_leave_memory_free() {
        let host = Resources { memory: 16 * GB, disk: 0 };
        let buffers = (0..10).fold(0, |taken, _| taken + host.share(taken, false).memory / 4);
        assert!(buffers < 9 * GB, "{buffers}");
        assert_eq!(host.share(0, true).memory, 2 * GB);
    }
}
