//! One look at the cluster: its records in etcd, and the status document of each member.

use futures_util::future::join_all;
use primacy_core::Name;
use primacy_core::policy::rolling_restart::Member;
use primacy_core::policy::sites::Sites;
use primacy_core::policy::standby_cluster::is_standby_cluster;
use primacy_member::http;
use primacy_member::settings::Rest;
use primacy_member::settings::Settings;
use primacy_member::status::MemberStatus;
use primacy_store::StoreClient;
use primacy_store::records::sites;
use primacy_store::records::snapshot::{ReadError, Snapshot};
use std::collections::BTreeMap;

pub(super) struct Observation {
    snapshot: Snapshot,
    /// The `GET /patroni` document of each member that has a member key; `None` if it did not answer.
    pub statuses: BTreeMap<String, Option<MemberStatus>>,
}

fn is_outdated(status: Option<&MemberStatus>, revision: i64) -> bool {
    status.is_some_and(|status| status.primacy.config_revision < revision)
}

impl Observation {
    pub(super) async fn read(store: &StoreClient, rest: &Rest) -> Result<Observation, ReadError> {
        let snapshot = Snapshot::read(store).await?;
        let requests = snapshot.contents.members.iter().map(|(name, member)| async move {
            let status = async { http::member_status(rest, &member.api_endpoint()?).await };
            (name.clone(), status.await)
        });
        let statuses = join_all(requests).await.into_iter().collect();
        Ok(Observation { snapshot, statuses })
    }

    pub(super) fn leader(&self) -> Option<&str> {
        let lease = self.snapshot.view.lease.as_ref().filter(|lease| lease.released.is_none())?;
        Some(lease.holder.as_str())
    }

    pub(super) fn is_paused(&self) -> bool {
        self.snapshot.contents.is_paused()
    }

    /// A member whose pending parameters do not reflect the current dynamic configuration yet.
    pub(crate) fn outdated_member(&self) -> Option<&str> {
        let revision = self.snapshot.contents.dynamic.as_ref()?.revision;
        self.statuses
            .iter()
            .find(|(_, status)| is_outdated(status.as_ref(), revision))
            .map(|(name, _)| name.as_str())
    }

    /// A member's status document.
    pub(super) fn status(&self, name: &str) -> Option<&MemberStatus> {
        self.statuses.get(name)?.as_ref()
    }

    /// The leader's status document.
    pub(super) fn primary(&self) -> Option<&MemberStatus> {
        self.status(self.leader()?)
    }

    pub(super) fn sites(&self, settings: &Settings) -> Sites {
        sites::known(settings, &self.snapshot.contents).unwrap_or_default()
    }

    /// The member's part in replication. The reasons for a restart are left unset.
    pub(super) fn member<'a>(&self, name: &'a str) -> Member<'a> {
        let Some(status) = self.status(name) else { return Member { name, ..Member::default() } };
        let view = &self.snapshot.view;
        let mut senders = self.primary().into_iter().flat_map(|primary| &primary.replication);
        let sender = senders.find(|sender| sender.streaming_name() == Some(name));
        let serves = if self.leader() == Some(name) {
            status.leads()
        } else {
            (sender.is_some() && status.is_streaming()) || status.is_detached_by_design()
        };
        // The record lists a standby before PostgreSQL counts its acknowledgements.
        let acknowledges = sender.is_some_and(|sender| sender.sync_state.as_deref() != Some("async"));
        let quorum = view
            .quorum_record
            .as_ref()
            .filter(|record| record.epoch == view.epoch() || is_standby_cluster(view))
            .map(|record| &record.quorum);
        let key = Name::from(name);
        let record = view.members.get(&Name::from(name));
        // The leader may never list these members, so they are neither waited for nor chosen as its
        // successor.
        let record = record.filter(|_| !status.is_detached_by_design() && !status.delayed_replay);
        // A restart in place is better than a successor that would answer wrongly.
        let running = self.statuses.keys().filter_map(|name| view.members.get(&Name::from(name.as_str())));
        let best = running.filter(|other| other.priority > 0).map(|other| other.fitness).min();
        Member {
            name,
            available: serves && status.state == "running" && status.primacy.restartable,
            priority: record
                .filter(|record| Some(record.fitness) <= best)
                .map_or(0, |record| record.priority),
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
        let statuses = [with(6), with(7), with(8), json!(null)];
        let statuses = statuses.map(|status| serde_json::from_value(status).ok());
        assert_eq!(statuses.map(|status| is_outdated(status.as_ref(), 7)), [true, false, false, false]);
    }
}
