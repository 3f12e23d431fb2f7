//! The evidence by which a member detects a restore of the store.

use super::ids::{DataDirId, Epoch, Nonce, Revision};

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
