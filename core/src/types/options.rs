//! The settings of a node that are not part of [`Config`](super::Config).

/// Further settings of one node. Unlike [`Config`](super::Config), this type can gain fields without breaking its users: start from
/// [`Options::default`], which turns every feature off, and change fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(default))]
#[non_exhaustive]
pub struct Options {
    /// The configuration asks for a standby cluster, whose leader replicates from another cluster and is never writable.
    pub standby_cluster: bool,

    /// The member can create its data directory from a backup while the cluster has no running leader.
    pub clone_without_leader: bool,
}

impl Options {
    /// Whether every field has its default value.
    pub fn is_default(&self) -> bool {
        *self == Options::default()
    }
}
