//! The configuration in effect, and the progress of a change to the lease timings.

use crate::protocol::records::Key;
use crate::protocol::visitor::StateVisitor;
use crate::types::{ClusterFacts, Config, Span, Time};
use alloc::boxed::Box;
use alloc::sync::Arc;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct Settings {
    config: Arc<Config>,
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "Changes::is_empty"))]
    config_changes: Changes,
    #[cfg_attr(
        feature = "serde",
        serde(default, rename = "options", skip_serializing_if = "ClusterFacts::is_default")
    )]
    cluster: ClusterFacts,
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "Option::is_none"))]
    adjustments: Option<Box<Adjustments>>,
}

/// The conditions under which the node departs from its configuration.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct Adjustments {
    /// The configuration as it was given.
    pub configured: Config,
    /// For how long no agent will renew the lease.
    pub absence: Option<Span>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
struct Changes {
    /// The number of changes so far. It stands in for the settings in the node's hash.
    count: u32,
    /// The configuration whose lease timings are not in effect yet.
    pending: Option<Arc<Config>>,
    /// When the TTL last changed, or maintenance mode ended on this leader.
    ttl_changed_at: Option<Time>,
    /// When synchronous mode was last turned on, which can shorten the heartbeat interval.
    synchronous_since: Option<Time>,
    /// The latest kill deadline that the guard was given under earlier timings. Cleared once the lease record and the
    /// guard have caught up with the current timings.
    previous_kill_deadline: Option<Time>,
}

#[cfg(feature = "serde")]
impl Changes {
    fn is_empty(&self) -> bool {
        *self == Changes::default()
    }
}

impl Settings {
    pub(crate) fn new(config: Arc<Config>) -> Settings {
        Settings {
            config,
            config_changes: Changes::default(),
            cluster: ClusterFacts::default(),
            adjustments: None,
        }
    }

    pub(crate) fn cluster(&self) -> &ClusterFacts {
        &self.cluster
    }

    pub(crate) fn set_cluster(&mut self, cluster: ClusterFacts) {
        self.cluster = cluster;
    }

    pub(crate) fn config(&self) -> &Config {
        &self.config
    }

    pub(crate) fn adjustments(&self) -> Adjustments {
        self.adjustments.as_deref().cloned().unwrap_or_else(|| {
            let configured = self.pending().unwrap_or(&self.config).clone();
            Adjustments { configured, absence: None }
        })
    }

    pub(crate) fn set_adjustments(&mut self, adjustments: Adjustments) {
        self.adjustments = adjustments.absence.is_some().then(|| Box::new(adjustments));
    }

    pub(crate) fn pending(&self) -> Option<&Config> {
        self.config_changes.pending.as_deref()
    }

    pub(crate) fn previous_kill_deadline(&self) -> Option<Time> {
        self.config_changes.previous_kill_deadline
    }

    pub(crate) fn synchronous_since(&self) -> Option<Time> {
        self.config_changes.synchronous_since
    }

    /// Whether a request obtained at `asked` carried the current TTL.
    pub(crate) fn had_current_ttl(&self, asked: Time) -> bool {
        self.config_changes.ttl_changed_at.is_none_or(|changed| asked > changed)
    }

    /// Treats the open requests for grants like those for another TTL.
    pub(crate) fn void_grant_requests(&mut self, now: Time) {
        self.config_changes.ttl_changed_at = Some(now);
    }

    /// Applies `wanted` except for its lease timings, which become pending.
    pub(crate) fn change(&mut self, wanted: Config, now: Time) {
        if self.config.acks == 0 && wanted.acks > 0 {
            self.config_changes.synchronous_since = Some(now);
        }
        let effective = wanted.with_lease_timing_of(&self.config);
        // A change that is reverted stays pending, because the lease record may already have been adjusted for it.
        if effective != wanted || self.config_changes.pending.is_some() {
            self.config_changes.pending = Some(Arc::new(wanted));
        }
        self.config = Arc::new(effective);
        self.config_changes.count = self.config_changes.count.wrapping_add(1);
    }

    /// Puts the pending lease timings into effect.
    pub(crate) fn apply_pending(&mut self, now: Time) {
        let Some(pending) = self.config_changes.pending.take() else { return };
        if pending.ttl != self.config.ttl {
            self.config_changes.ttl_changed_at = Some(now);
        }
        self.config = pending;
    }

    pub(crate) fn note_previous_kill_deadline(&mut self, deadline: Time) {
        self.config_changes.previous_kill_deadline = self.previous_kill_deadline().max(Some(deadline));
    }

    pub(crate) fn forget_previous_kill_deadline(&mut self) {
        self.config_changes.previous_kill_deadline = None;
    }

    pub(crate) fn visit(&mut self, visitor: &mut dyn StateVisitor) {
        if self.cluster.standby_cluster_as_of.0 > 0 {
            visitor.revision(&Key::Initialize, &mut self.cluster.standby_cluster_as_of);
        }
        let changes = &mut self.config_changes;
        if let Some(changed) = &mut changes.ttl_changed_at {
            visitor.past(changed, self.config.ttl);
        }
        if let Some(since) = &mut changes.synchronous_since {
            visitor.past(since, self.config.ttl);
        }
        if let Some(deadline) = &mut changes.previous_kill_deadline {
            visitor.due(deadline);
        }
    }
}
