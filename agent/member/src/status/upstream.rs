//! Where this standby gets its WAL, as published in its member key and its status document.

use primacy_core::instance::Instance;
use primacy_core::policy::topology::Upstream;
use primacy_core::{DataDirId, Epoch, Name, Node};
use serde::{Deserialize, Serialize};

/// The field that holds [`Following`] while the member follows a leader.
pub const UPSTREAM_FIELD: &str = "upstream";

/// The field that is present, and true, on a standby with `recovery_min_apply_delay`.
pub const DELAYED_FIELD: &str = "delayed_replay";

/// The field that says why a `replicatefrom` or `nostream` tag is not obeyed.
pub const ERROR_FIELD: &str = "topology_error";

/// Where this standby gets its WAL.
#[derive(Clone, Debug, Default)]
pub struct UpstreamStatus {
    /// The upstream that PostgreSQL is configured for.
    pub upstream: Upstream,
    /// Why that is the leader, although a tag asks for another one.
    pub error: Option<String>,
}

/// The effect of `recovery_min_apply_delay`.
#[derive(Clone, Debug, Default)]
pub struct DelayStatus {
    /// The standby has a replay delay.
    pub delayed: bool,
    /// It will not connect before it has replayed its local WAL, which the delay holds back.
    pub awaits_replay: bool,
}

/// The flag in the key of a member whose agent detects silent standbys, and whose own standby replies often enough for that.
pub const WATCHES_STREAMS_FIELD: &str = "watches_streams";

/// The value of [`UPSTREAM_FIELD`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Following {
    /// The epoch that the member follows.
    pub epoch: Epoch,
    /// The data directory to which its published positions apply.
    pub data_dir: DataDirId,
    /// The standby that it streams from; absent for the leader and the archive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member: Option<Name>,
    /// It only restores from the archive.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub archive: bool,
    /// See [`DelayStatus::awaits_replay`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_replay: bool,
}

impl Following {
    /// The upstream that the member is configured for.
    pub fn upstream(&self) -> Upstream {
        match &self.member {
            Some(name) => Upstream::Member(name.clone()),
            None if self.archive => Upstream::Archive,
            None => Upstream::Leader,
        }
    }

    /// Whether a member with this `replication_state` gets WAL from that upstream.
    pub fn is_receiving(&self, replication_state: Option<&str>) -> bool {
        replication_state.is_some_and(|state| self.archive || state == "streaming")
    }
}

impl UpstreamStatus {
    /// The value of [`UPSTREAM_FIELD`], [`DELAYED_FIELD`] and [`ERROR_FIELD`] for the member that runs `node`.
    pub fn published(
        &self,
        delay: &DelayStatus,
        node: Option<&Node>,
    ) -> (Option<Following>, bool, Option<String>) {
        let Some((node, Instance::Standby { source, .. })) = node.map(|node| (node, node.instance())) else {
            return Default::default();
        };
        let following = source.as_ref().map(|(_, epoch)| Following {
            epoch: *epoch,
            data_dir: node.persistent_state().copy,
            member: if let Upstream::Member(name) = &self.upstream { Some(name.clone()) } else { None },
            archive: self.upstream == Upstream::Archive,
            awaits_replay: delay.awaits_replay,
        });
        (following, delay.delayed, self.error.clone())
    }
}
