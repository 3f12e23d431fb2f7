//! One look at the cluster: its records in etcd, and the status document of each member.

use crate::config::{Endpoint, Rest};
use crate::http;
use crate::status::upstream::{DELAYED_FIELD, is_detached_by_design};
use crate::store::StoreClient;
use crate::store::snapshot::{ReadError, Snapshot};
use futures_util::future::join_all;
use primacy_core::Name;
use primacy_core::policy::rolling_restart::Member;
use primacy_core::policy::standby_cluster::is_standby_cluster;
use serde_json::Value;
use std::collections::BTreeMap;

pub(super) struct Observation {
    snapshot: Snapshot,
    /// The `GET /patroni` document of each member that has a member key; null if it did not answer.
    pub statuses: BTreeMap<String, Value>,
}

/// An agent of an earlier release reports no revision, and cannot be waited for.
fn is_outdated(status: &Value, revision: i64) -> bool {
    status["primacy"]["config_revision"].as_i64().is_some_and(|applied| applied < revision)
}

impl Observation {
    pub async fn read(store: &StoreClient, rest: &Rest) -> Result<Observation, ReadError> {
        let snapshot = Snapshot::read(store).await?;
        let requests = snapshot.contents.members.iter().map(|(name, member)| async move {
            let status = async { http::status(rest, &member.api_endpoint()?).await };
            (name.clone(), status.await.unwrap_or_default())
        });
        let statuses = join_all(requests).await.into_iter().collect();
        Ok(Observation { snapshot, statuses })
    }

    pub fn leader(&self) -> Option<&str> {
        let lease = self.snapshot.view.reign.as_ref().filter(|lease| lease.released.is_none())?;
        Some(lease.holder.as_str())
    }

    pub fn is_paused(&self) -> bool {
        self.snapshot.contents.is_paused()
    }

    /// A member whose pending parameters do not reflect the current dynamic configuration yet.
    pub fn outdated_member(&self) -> Option<&str> {
        let revision = self.snapshot.contents.dynamic.as_ref()?.revision;
        self.statuses.iter().find(|(_, status)| is_outdated(status, revision)).map(|(name, _)| name.as_str())
    }

    pub fn endpoint(&self, name: &str) -> Option<Endpoint> {
        self.snapshot.contents.members.get(name)?.api_endpoint()
    }

    /// A member's status document, or null.
    pub fn status(&self, name: &str) -> &Value {
        self.statuses.get(name).unwrap_or(&Value::Null)
    }

    /// The leader's status document, or null.
    pub fn primary(&self) -> &Value {
        self.leader().map_or(&Value::Null, |leader| self.status(leader))
    }

    /// The member's part in replication. The reasons for a restart are left unset.
    pub fn member<'a>(&self, name: &'a str) -> Member<'a> {
        let (status, view) = (self.status(name), &self.snapshot.view);
        let mut senders = self.primary()["replication"].as_array().into_iter().flatten();
        let sender =
            senders.find(|sender| sender["application_name"] == name && sender["state"] == "streaming");
        let serves = if self.leader() == Some(name) {
            status["role"] == "primary" || status["role"] == "standby_leader"
        } else {
            (sender.is_some() && status["replication_state"] == "streaming") || is_detached_by_design(status)
        };
        // The record lists a standby before PostgreSQL counts its acknowledgements.
        let acknowledges = sender.is_some_and(|sender| sender["sync_state"] != "async");
        let quorum = view
            .rule
            .as_ref()
            .filter(|record| record.epoch == view.epoch() || is_standby_cluster(view))
            .map(|record| &record.quorum);
        let (key, record) = (Name::from(name), view.members.get(&Name::from(name)));
        // The leader may never list these members, so they are neither waited for nor chosen as its successor.
        let record = record.filter(|_| !is_detached_by_design(status) && status[DELAYED_FIELD] != true);
        Member {
            name,
            // An agent of an earlier release does not report `restartable`.
            available: serves && status["state"] == "running" && status["primacy"]["restartable"] != false,
            priority: record.map_or(0, |record| record.priority),
            may_acknowledge: record.is_some_and(|record| record.may_acknowledge()),
            listed: quorum.is_some_and(|quorum| {
                quorum.members.contains_key(&key) && (quorum.acks == 0 || acknowledges)
            }),
            ..Member::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_a_member_with_an_older_revision_is_waited_for() {
        let with = |applied: i64| json!({"primacy": {"config_revision": applied}});
        let statuses = [with(6), with(7), with(8), json!({"primacy": {}}), Value::Null];
        assert_eq!(statuses.map(|status| is_outdated(&status, 7)), [true, false, false, false, false]);
    }
}
