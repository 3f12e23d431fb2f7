//! The observed state of the local PostgreSQL instance.

use super::quorum::SyncStandbys;
use crate::types::{DataDirId, Epoch, Lsn, Name, Nonce, Position, SystemId};
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// The state of the local instance at the last probe.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(rename_all = "snake_case"))]
pub enum Instance {
    /// No probe has finished yet, or the last one failed.
    Unknown,
    /// The data directory is missing or empty.
    Absent,
    /// The data directory is left over from an interrupted clone, rewind or initdb.
    Incomplete,
    /// The data directory must not be modified.
    Foreign(Foreign),
    /// The data directory is complete and no PostgreSQL process is running.
    Stopped {
        /// The data directory.
        data: Data,
        /// PostgreSQL shut down cleanly, so its WAL ends with the shutdown checkpoint.
        clean: bool,
        /// `standby.signal` exists. Promotion removes the file, so its absence on a timeline that this node
        /// did not create reveals a manual promotion.
        signal: bool,
    },
    /// PostgreSQL is running in recovery.
    Standby {
        /// The data directory.
        data: Data,
        /// The member and epoch that it is configured to follow; `None` if it has no source of WAL.
        source: Option<(Name, Epoch)>,
        /// A WAL receiver is streaming from that member.
        streaming: bool,
        /// Recovery is consistent, whether or not SQL connections are accepted. Until then the server can
        /// follow a leader, but cannot be promoted or seal its WAL.
        ready: bool,
        /// The next WAL segment is missing both on the upstream and in the archive.
        starved: bool,
    },
    /// PostgreSQL is running and writable.
    Primary {
        /// The data directory.
        data: Data,
        /// The streaming standbys and their flush positions.
        followers: BTreeMap<Name, Lsn>,
        /// The streaming standbys that are not among the `followers`, because they belong to another upstream or delay their replay.
        #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "Vec::is_empty"))]
        left_out: Vec<Name>,
        /// The latest checkpoint is on the current timeline. Until then `pg_control` names the previous
        /// timeline, which misleads `pg_rewind`.
        checkpointed: bool,
        /// The synchronous standbys in effect, as reported by the server.
        #[cfg_attr(feature = "serde", serde(default))]
        acks: SyncStandbys,
    },
}

/// The reason why a data directory must not be modified.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(rename_all = "snake_case"))]
pub enum Foreign {
    /// It is not empty and is not a PostgreSQL data directory.
    NotPostgres,
    /// Its major version differs from that of the binaries.
    OtherVersion,
    /// It was complete, but `pg_control` is missing or damaged, so the end of its WAL is unknown.
    Damaged,
    /// A PostgreSQL server that the guard did not start is running on it.
    RunsElsewhere,
}

/// The identity and WAL history of a complete data directory.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Data {
    /// The system identifier of its cluster.
    pub system: SystemId,
    /// The end of its WAL.
    pub position: Position,
    /// The switch point of each timeline in its history file. Timeline 1 begins at LSN 0 of epoch 0.
    #[cfg_attr(feature = "serde", serde(deserialize_with = "crate::types::epoch_map"))]
    pub forks: Arc<BTreeMap<Epoch, Position>>,
}

impl Instance {
    /// The data directory, if it is complete.
    pub fn data(&self) -> Option<&Data> {
        match self {
            Instance::Unknown | Instance::Absent | Instance::Incomplete | Instance::Foreign(_) => None,
            Instance::Stopped { data, .. }
            | Instance::Standby { data, .. }
            | Instance::Primary { data, .. } => Some(data),
        }
    }

    /// Whether a postmaster is known to be running.
    pub fn is_running(&self) -> bool {
        matches!(self, Instance::Standby { .. } | Instance::Primary { .. })
    }
}

/// The node's durable state. It describes one data directory and is stored inside it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct PersistentState {
    /// Identifies the data directory; 0 if there is none.
    pub copy: DataDirId,
    /// The epochs whose WAL the data directory holds or may hold, oldest first. An epoch is added before its
    /// first byte can arrive.
    pub lineage: Vec<(Epoch, Nonce)>,
    /// The highest epoch ever seen. The member never again follows a leader of a lower epoch.
    pub highest: Epoch,
    /// The last epoch for which this data directory was made writable; 0 if there is none or it has run as a
    /// standby since.
    #[cfg_attr(feature = "serde", serde(default))]
    pub led: Epoch,
    /// The epoch for which this member may have published a [WAL seal](crate::store::WalSeal); 0 once the
    /// seal is withdrawn.
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "is_none"))]
    #[cfg_attr(feature = "serde", serde(rename = "pledged"))]
    pub sealed: Epoch,
    /// A rewind is in progress. If it is interrupted, the data directory mixes two histories and is unusable.
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "core::ops::Not::not"))]
    #[cfg_attr(feature = "serde", serde(rename = "mending"))]
    pub rewinding: bool,
}

#[cfg(feature = "serde")]
fn is_none(epoch: &Epoch) -> bool {
    *epoch == Epoch(0)
}

/// Marks a timeline in a lineage that was created by a manual promotion. No elected epoch has this nonce.
pub(crate) const MANUAL_PROMOTION: Nonce = Nonce(0);

impl PersistentState {
    /// Marks the current timeline in the lineage if a manual promotion created it.
    ///
    /// This must happen before the evidence disappears, because the history file can be identical to that of
    /// an elected epoch. The store is not consulted, since it may have been wiped.
    pub fn detect_manual_promotion(&mut self, instance: &Instance) {
        let epoch = match instance {
            Instance::Primary { data, .. } | Instance::Stopped { data, signal: false, .. } => {
                data.position.epoch
            }
            _ => return,
        };
        match self.lineage.binary_search_by_key(&epoch, |(epoch, _)| *epoch) {
            // A timeline up to `led` comes from this node's own promotion, even an interrupted one.
            Ok(at) if self.led < epoch => self.lineage[at].1 = MANUAL_PROMOTION,
            Err(at) if at > 0 => self.lineage.insert(at, (epoch, MANUAL_PROMOTION)),
            Ok(_) | Err(_) => {}
        }
    }

    /// Whether the data directory was promoted outside Primacy.
    pub(crate) fn is_manually_promoted(&self) -> bool {
        self.lineage.iter().any(|(_, nonce)| *nonce == MANUAL_PROMOTION)
    }
}

/// The result of a probe of the local instance.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Observation {
    /// The state of the instance.
    pub instance: Instance,
    /// The persistent state found in the data directory; `None` if it was not read.
    pub saved: Option<PersistentState>,
}

impl Observation {
    /// The result of a failed probe.
    pub const NOTHING: Observation = Observation { instance: Instance::Unknown, saved: None };
}
