//! The steps of an upgrade that concern the node, its lease and the guard.

use super::handover::Predecessor;
use crate::daemon::io::AgentIo;
use crate::daemon::member_key;
use primacy_core::status::ServiceRole;
use primacy_core::{Input, Node, Role, Span};
use primacy_instance::GuardClient;
use primacy_member::host::clock::{now, sleep};
use primacy_member::settings::STORE;
use primacy_member::settings::live::LiveSettings;
use primacy_member::status::{Overview, StatusHandle};
use primacy_store::StoreClient;
use primacy_store::records::dynamic_config;
use std::time::Duration;

const STORE_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Span = Span::millis(5);

/// The components of an agent that manages PostgreSQL.
pub(crate) struct Member<'a> {
    /// The node's state.
    pub status: StatusHandle,
    /// The settings in effect.
    pub settings: LiveSettings,
    /// Used to check that etcd answers.
    pub store: StoreClient,
    /// Holds the journal, and publishes the node's state.
    pub io: &'a AgentIo,
    /// The connection to the guard.
    pub guard: &'a GuardClient,
}

impl Member<'_> {
    /// The activity that an upgrade would interrupt, if any.
    pub(super) fn activity(&self) -> Option<String> {
        activity(&self.status.overview())
    }

    /// Works towards a state in which this member can do without its agent for `needed`. Returns the
    /// remaining obstacle.
    pub(super) async fn prepare(&self, needed: Span) -> Option<String> {
        // A new agent that cannot read etcd neither resumes the lease nor gives failsafe grants.
        let unreachable = dynamic_config::read(&self.store, STORE_TIMEOUT).await.is_err();
        let obstacle = unreachable.then(|| format!("{STORE} is unreachable")).or_else(|| self.activity());
        let extends = obstacle.is_none() && self.has_expiring_lease();
        self.status.tell(Input::Absence(extends.then_some(needed)));
        if extends && !self.is_lease_extended(needed).await {
            return Some(format!("{STORE} has not confirmed a longer lease yet"));
        }
        obstacle
    }

    fn has_expiring_lease(&self) -> bool {
        // A standby leader has no kill deadline.
        let is_fenced =
            |node: &Node| node.lease().is_some() && !node.is_paused() && !node.is_standby_leader(now());
        self.status.node_is(is_fenced)
    }

    async fn is_lease_extended(&self, needed: Span) -> bool {
        let in_effect = |node: &Node| node.config().suspect_after == Span::ZERO && !node.is_in_failsafe();
        let in_effect = self.status.node_is(in_effect);
        in_effect && self.guard.kill_deadline().await.is_some_and(|deadline| deadline >= now() + needed)
    }

    /// Flushes the journal, and returns the state that the next program reports while it starts.
    pub(super) fn hand_over(&self, needed: Span) -> Predecessor {
        self.io.flush_journal();
        let lease_needed = self.has_expiring_lease().then_some(needed);
        let snapshot = self.status.overview();
        let now = now();
        let role = snapshot.status(now).and_then(|status| status.service_role);
        Predecessor {
            key: member_key(&snapshot, &self.settings.get(), now),
            was_primary: role
                .filter(|role| *role != ServiceRole::Down)
                .map(|role| role == ServiceRole::Primary),
            lease_needed,
        }
    }

    /// In the new program: waits up to `limit` until the node has found its role, and then lets it publish
    /// its state.
    pub(super) async fn catch_up(&self, limit: Span) {
        let is_starting =
            |node: &Node| matches!(node.role(), Role::Starting | Role::Claiming(_) | Role::Promoting);
        let end = now() + limit;
        while now() < end && self.status.node().as_deref().is_none_or(is_starting) {
            sleep(POLL_INTERVAL).await;
        }
        self.io.stop_resuming();
    }
}

fn activity(snapshot: &Overview) -> Option<String> {
    let Some(node) = &snapshot.node else { return Some("the agent is starting".to_owned()) };
    let view = node.view();
    let switchover =
        view.switchover.as_ref().filter(|request| request.epoch == view.epoch() && request.refused.is_none());
    if node.is_exiting() {
        Some("the agent is shutting down".to_owned())
    } else if !matches!(node.role(), Role::Primary(_) | Role::Standby | Role::Vacant | Role::Frozen(_)) {
        Some(format!("this member is in the role {}", node.role().label()))
    } else if node.is_restarting() {
        Some("PostgreSQL is restarting".to_owned())
    } else if switchover.is_some()
        && view.lease.as_ref().is_some_and(|lease| now() < node.lease_expiry(lease))
    {
        Some("a switchover is in progress".to_owned())
    } else {
        snapshot.activity.map(|state| format!("PostgreSQL is in the state \"{state}\""))
    }
}
