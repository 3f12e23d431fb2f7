//! The components of a node's state.
//!
//! Each component keeps its fields private and changes them only through its own methods. Components do not know
//! each other. Their serialized field names are those of journal snapshots, which must stay readable.

mod backoff;
pub(crate) mod comparison;
pub(crate) mod crash;
pub(crate) mod cut_off;
pub(crate) mod disturbance;
pub(crate) mod election;
pub(crate) mod fencing;
pub(crate) mod health;
pub(crate) mod host;
pub(crate) mod ids;
pub(crate) mod inquiries;
pub(crate) mod lease;
pub(crate) mod local;
pub(crate) mod maintenance;
pub(crate) mod operations;
pub(crate) mod peers;
pub(crate) mod remote_standbys;
pub(crate) mod replication;
pub(crate) mod requests;
pub(crate) mod role;
pub(crate) mod rollback;
pub(crate) mod settings;
pub(crate) mod store;
pub(crate) mod version;

use crate::protocol::instance::{Instance, PersistentState};
use crate::types::{ClusterFacts, Config, Epoch, Incarnation, Name};
use alloc::sync::Arc;

/// All components of one node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct State {
    #[cfg_attr(feature = "serde", serde(flatten))]
    pub settings: settings::Settings,
    #[cfg_attr(feature = "serde", serde(flatten))]
    pub ids: ids::IdGenerator,
    #[cfg_attr(feature = "serde", serde(flatten))]
    pub role: role::RoleState,
    #[cfg_attr(feature = "serde", serde(flatten))]
    pub store: store::StoreCache,
    #[cfg_attr(feature = "serde", serde(flatten))]
    pub lease: lease::LeaderLease,
    #[cfg_attr(feature = "serde", serde(flatten))]
    pub fencing: fencing::Fencing,
    #[cfg_attr(feature = "serde", serde(flatten))]
    pub local: local::LocalInstance,
    #[cfg_attr(feature = "serde", serde(flatten))]
    pub operations: operations::OperationRunner,
    #[cfg_attr(feature = "serde", serde(flatten))]
    pub health: health::PrimaryHealth,
    #[cfg_attr(feature = "serde", serde(flatten))]
    pub replication: replication::SyncReplication,
    #[cfg_attr(feature = "serde", serde(flatten))]
    pub election: election::ElectionState,
    #[cfg_attr(feature = "serde", serde(flatten))]
    pub requests: requests::OperatorRequests,
    #[cfg_attr(feature = "serde", serde(rename = "pause"))]
    pub maintenance: maintenance::Maintenance,
    #[cfg_attr(feature = "serde", serde(default))]
    pub inquiries: inquiries::Inquiries,
    #[cfg_attr(feature = "serde", serde(default))]
    pub peers: peers::PeerRequests,
    #[cfg_attr(feature = "serde", serde(default))]
    pub crash: crash::CrashState,
    #[cfg_attr(feature = "serde", serde(default))]
    pub host: host::Host,
    #[cfg_attr(feature = "serde", serde(default))]
    pub rollback: rollback::Rollback,
    #[cfg_attr(feature = "serde", serde(default))]
    pub cut_off: cut_off::CutOff,
    #[cfg_attr(feature = "serde", serde(default))]
    pub comparison: comparison::Comparison,
    #[cfg_attr(feature = "serde", serde(default))]
    pub remote_standbys: remote_standbys::RemoteStandbys,
}

impl State {
    pub(crate) fn new(config: Arc<Config>, incarnation: Incarnation, persistent: PersistentState) -> State {
        State {
            maintenance: maintenance::Maintenance::new(config.paused),
            settings: settings::Settings::new(config),
            ids: ids::IdGenerator::new(incarnation),
            role: role::RoleState::new(),
            store: store::StoreCache::new(),
            lease: lease::LeaderLease::default(),
            fencing: fencing::Fencing::default(),
            local: local::LocalInstance::new(persistent),
            operations: operations::OperationRunner::default(),
            health: health::PrimaryHealth::default(),
            replication: replication::SyncReplication::default(),
            election: election::ElectionState::default(),
            requests: requests::OperatorRequests::default(),
            inquiries: inquiries::Inquiries::default(),
            peers: peers::PeerRequests::default(),
            crash: crash::CrashState::default(),
            host: host::Host::default(),
            rollback: rollback::Rollback::default(),
            cut_off: cut_off::CutOff::default(),
            comparison: comparison::Comparison::default(),
            remote_standbys: remote_standbys::RemoteStandbys::default(),
        }
    }

    pub(crate) fn config(&self) -> &Config {
        self.settings.config()
    }

    pub(crate) fn cluster(&self) -> &ClusterFacts {
        self.settings.cluster()
    }

    /// The highest timeline that this member has found in the archive.
    pub(crate) fn archived_timeline(&self) -> Epoch {
        self.host.findings().archived_timeline
    }

    /// Whether strict mode is in effect.
    pub(crate) fn is_strict(&self) -> bool {
        self.store.view().is_strict(self.config())
    }

    /// This member's name.
    pub(crate) fn me(&self) -> &Name {
        &self.config().me
    }

    pub(crate) fn instance(&self) -> &Instance {
        self.local.instance()
    }
}
