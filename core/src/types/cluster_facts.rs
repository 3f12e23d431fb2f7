//! What the agent knows about the cluster beyond the records that the node reads.

use super::ids::{Name, Revision};
use super::sites::Sites;
use alloc::collections::BTreeSet;
use alloc::sync::Arc;

/// The agent's observations of the cluster's configuration and of its members, for [`Input::Cluster`](crate::Input::Cluster).
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(default))]
pub struct ClusterFacts {
    /// The configuration asks for a standby cluster, whose leader replicates from another cluster and is never writable.
    pub standby_cluster: bool,

    /// The revision that the [`Initialize`](crate::store::Initialize) record had when [`standby_cluster`](ClusterFacts::standby_cluster)
    /// was last known to match the configuration in the store; 0 if it comes from elsewhere. Every promotion and demotion of the
    /// cluster rewrites that record, and the node starts the next one only if this is its current revision.
    pub standby_cluster_as_of: Revision,

    /// The stored configuration, or a request that is still to be stored, may ask for a standby cluster. The node stays out of
    /// elections until it knows.
    pub awaits_configuration: bool,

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

impl ClusterFacts {
    /// Whether every field has its default value.
    pub(crate) fn is_default(&self) -> bool {
        *self == ClusterFacts::default()
    }
}
