//! The free space of this member, and its effect on PostgreSQL.

use primacy_core::policy::disk_space::{Gauge, Level, Restriction};
use std::path::PathBuf;

/// The field of the member key with the member's [`Level`]. It is absent while the space is ample.
pub const LEVEL_FIELD: &str = "disk";

/// Reads a member's [`LEVEL_FIELD`]. It is absent while space is ample.
pub fn published_level(field: Option<&serde_json::Value>) -> Level {
    field.map_or(Level::Ample, |value| serde::Deserialize::deserialize(value).unwrap_or(Level::Tight))
}

/// The result of the last measurement.
#[derive(Clone, Debug, Default)]
pub struct DiskStatus {
    /// The level of the fullest volume that the whole server needs.
    pub level: Level,
    /// A directory on that volume.
    pub path: PathBuf,
    /// The free bytes with which that volume would no longer be full.
    pub needed: u64,
    /// The headroom and the capacity, in bytes, of the volume with the least headroom. That can also be etcd's.
    pub space: Option<(u64, u64)>,
    /// The state of the volume of `pg_wal`.
    pub wal: Gauge,
    /// The OIDs of the databases whose default tablespace is low, on a volume with only tablespaces.
    pub low_databases: Vec<u32>,
}

/// The effect of full disks on PostgreSQL.
#[derive(Clone, Debug, Default)]
pub struct DiskLimit {
    pub restriction: Restriction,
    /// The other members whose space is low.
    pub low_members: Vec<String>,
}

impl DiskLimit {
    /// Whether applications cannot connect.
    pub fn rejects_clients(&self) -> bool {
        self.restriction >= Restriction::NoClients
    }

    /// Describes a full volume, its effect and the remedy.
    pub fn problem(&self, disk: &DiskStatus) -> Option<String> {
        let effect = match self.restriction {
            Restriction::None if disk.level < Level::Low => return None,
            Restriction::None => "writes can fail",
            Restriction::ReadOnly => "statements that write are canceled",
            Restriction::Stopped => "this standby stays stopped",
            _ => "PostgreSQL admits only the local superuser",
        };
        let place = if disk.level >= Level::Low {
            disk.path.display().to_string()
        } else {
            self.low_members.join(" and of ")
        };
        Some(format!(
            "the volume of {place} is full, so {effect}. Enlarge it or free space until {} MB are available (/usr/share/primacy/docs/operations/runbook.md, \"Disks are full\")",
            disk.needed >> 20
        ))
    }
}
