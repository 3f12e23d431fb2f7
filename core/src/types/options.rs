//! The settings of a node that are not part of [`Config`](super::Config).

use super::ids::{DataDirId, Epoch, Name, Nonce, Position, Revision};
use super::sites::Sites;
use super::time::Span;
use alloc::collections::BTreeSet;
use alloc::sync::Arc;

/// Further settings of one node. [`Options::default`] turns every feature off.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(default))]
pub struct Options {
    /// The configuration asks for a standby cluster, whose leader replicates from another cluster and is never writable.
    pub standby_cluster: bool,

    /// The revision that the [`Initialize`](crate::store::Initialize) record had when [`standby_cluster`](Options::standby_cluster)
    /// was last known to match the configuration in the store; 0 if it comes from elsewhere. Every promotion and demotion of the
    /// cluster rewrites that record, and the node starts the next one only if this is its current revision.
    pub standby_cluster_as_of: Revision,

    /// The stored configuration, or a request that is still to be stored, may ask for a standby cluster. The node stays out of
    /// elections until it knows.
    pub awaits_configuration: bool,

    /// The number of timelines that the promotion of a standby cluster leaves to the other site; see
    /// [`timelines_to_skip`](crate::policy::standby_cluster::timelines_to_skip).
    pub timelines_to_skip: u32,

    /// The highest timeline that this member has found in the archive. An election that it wins begins a higher one.
    pub archived_timeline: Epoch,

    /// The member can create its data directory from a backup while the cluster has no running leader.
    pub clone_without_leader: bool,

    /// A new cluster is restored from a backup. That can take hours, so the member keeps renewing its bootstrap claim.
    pub bootstrap_from_backup: bool,

    /// In failsafe mode, how long the renewal of a needed grant may fail before the leader demotes itself. Without this limit the
    /// leader keeps trying until its lease ends.
    pub retry_timeout: Option<Span>,

    /// A range of [kept WAL](crate::rebuild::KeptWal) that the caller has read completely without finding a committed or prepared
    /// transaction. The node discards it without an operator's consent. If the node does not know where the range begins, the caller
    /// must have verified that the leader has all earlier WAL.
    #[cfg_attr(feature = "serde", serde(skip_serializing_if = "Option::is_none"))]
    pub commit_free_wal: Option<(Position, Position)>,

    /// A failover may [replace crash recovery](crate::policy::crash).
    pub crash_failover: bool,

    /// The value that an earlier agent has kept. Only [`Node::with_options`](crate::Node::with_options) reads it.
    #[cfg_attr(feature = "serde", serde(skip_serializing_if = "Option::is_none"))]
    pub last_seen: Option<LastSeen>,

    /// A primary in failsafe mode hands over once its standbys have been able to write to the store for this long.
    #[cfg_attr(feature = "serde", serde(skip_serializing_if = "Option::is_none"))]
    pub cut_off_timeout: Option<Span>,

    /// A primary whose lease ends is suspended for at most this long instead of killed, and resumes if the lease is renewed in the same
    /// epoch. A standby that has been cut off from the store gives a living leader time for that. The caller must perform
    /// [`Output::Suspend`](crate::Output::Suspend).
    #[cfg_attr(feature = "serde", serde(skip_serializing_if = "Option::is_none"))]
    pub suspend_timeout: Option<Span>,

    /// The members' [sites](crate::policy::sites); `None` if no member has one.
    #[cfg_attr(feature = "serde", serde(skip_serializing_if = "Option::is_none"))]
    pub sites: Option<Arc<Sites>>,

    /// The members that will not stream, because an operator has removed them for good or tagged them `nostream`. Automatic strict
    /// mode does not count on them.
    #[cfg_attr(feature = "serde", serde(skip_serializing_if = "BTreeSet::is_empty"))]
    pub detached_members: BTreeSet<Name>,

    /// The members with `recovery_min_apply_delay`. They cannot reconnect before they have replayed their WAL, so automatic strict
    /// mode does not count on them.
    #[cfg_attr(feature = "serde", serde(skip_serializing_if = "BTreeSet::is_empty"))]
    pub delayed_members: BTreeSet<Name>,

    /// The members whose agents are not running. They may be gone for good, so automatic strict mode does not begin because of them.
    #[cfg_attr(feature = "serde", serde(skip_serializing_if = "BTreeSet::is_empty"))]
    pub absent_members: BTreeSet<Name>,
}

/// The newest revision of an activated epoch's record that a member has seen.
///
/// The leader rewrites that record as its epoch progresses, and no later leader does. A lower revision therefore reveals a restore of
/// the store even after further elections, and although a restored store reuses revisions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct LastSeen {
    /// The member's data directory. The value is void in a copy, which may belong to another cluster.
    pub data_dir: DataDirId,
    pub(crate) epoch: Epoch,
    pub(crate) nonce: Nonce,
    pub(crate) revision: Revision,
}

impl Options {
    /// Whether every field has its default value.
    pub(crate) fn is_default(&self) -> bool {
        *self == Options::default()
    }
}
