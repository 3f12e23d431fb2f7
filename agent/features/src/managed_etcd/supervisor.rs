//! The supervisor's state, and the steps that it takes whether or not etcd is running.

use super::local::LocalEtcd;
use super::observer::{Answer, Observation, Observer, TIMEOUT, replacement_key};
use super::snapshots;
use crate::managed_etcd::report::EtcdReport;
use anyhow::Context as _;
use primacy_core::policy::etcd::damage::Exits;
use primacy_core::policy::etcd::membership::{self, Change, Membership};
use primacy_core::policy::etcd::recovery::{self, Activity, Relation, Verdict};
use primacy_core::policy::etcd::timing::{Timeouts, Tuner};
use primacy_etcd::{Instant, Keys};
use primacy_member::host::clock::{duration, now};
use primacy_member::log::rate_limit::{self, LogRateLimiter};
use primacy_store::backends::etcd::roster::{Recovered, Roster, RosterEntry};
use primacy_store::backends::etcd::{EtcdClient, last_used_cluster_id};
use primacy_store::records::split::{self, HINT as TWO_CLUSTERS_HINT};
use std::cell::{Cell, RefCell};
use std::time::Duration;
use tokio::sync::{oneshot, watch};

/// The time between two observations while a fault lasts.
pub(super) const INTERVAL: Duration = Duration::from_secs(2);

/// The time between two observations while a member is joining or starting.
pub(super) const SHORT_INTERVAL: Duration = Duration::from_millis(300);

/// The channels from the supervisor to the agent.
#[derive(Default)]
pub(super) struct Outputs {
    /// Ends the agent's wait at startup.
    pub ready: Option<oneshot::Sender<anyhow::Result<()>>>,
    pub roster: watch::Sender<Option<Roster>>,
    pub report: watch::Sender<EtcdReport>,
    /// The connection to the local member and its successor, while it is the leader.
    pub handover: watch::Sender<Option<(primacy_etcd::Admin, u64)>>,
    /// Set while this host runs no etcd, because another one in its site does.
    pub is_spare: watch::Sender<bool>,
    /// The endpoint of etcd's leader at each observation of such a host.
    pub leader: watch::Sender<Option<primacy_etcd::Endpoint>>,
    /// Set when the agent must restart, because it is pinned to a cluster that has been replaced.
    pub is_replaced: watch::Sender<bool>,
}

pub(super) struct Supervisor<'a> {
    pub local: &'a LocalEtcd,
    pub observer: Observer,
    pub membership: Membership,
    pub tuner: &'a RefCell<Tuner>,
    pub outputs: Outputs,
    /// The timeouts of the running etcd; `None` while it is stopped.
    pub running: Option<Timeouts>,
    /// Whether the running etcd was started with another peer URL than the configured one.
    pub has_old_address: bool,
    pub exits: Exits,
    /// Whether etcd has run on an empty directory since the last start of the member.
    pub has_passed_trial: bool,
    pub activity: &'a Cell<Activity>,
    /// Whether the roster differs from its file, because a write has failed.
    pub is_roster_unsaved: bool,
    pub change_failures: LogRateLimiter,
    pub problems: LogRateLimiter,
}

impl Supervisor<'_> {
    pub(super) fn roster(&self) -> Option<Roster> {
        self.outputs.roster.borrow().clone()
    }

    /// Lets the agent continue its startup.
    pub(super) fn release_agent(&mut self) {
        if let Some(ready) = self.outputs.ready.take() {
            let _ = ready.send(Ok(()));
        }
    }

    /// Logs a problem that the operator must solve, at most once a minute.
    pub(crate) fn report_problem(&self, problem: &str) {
        if self.problems.is_due(now(), problem).is_some() {
            tracing::error!("{problem}");
        }
    }

    /// Observes the cluster, and publishes the result.
    pub(super) async fn observe(&mut self, timeout: Duration) -> Observation {
        let mut seen = self.observer.observe(self.roster().as_ref(), timeout).await;
        self.add_own_site(&mut seen).await;
        let mut activity = self.activity.get();
        activity.observe(now(), seen.heartbeat);
        self.activity.set(activity);
        let me = self.outputs.roster.borrow().as_ref().and_then(|roster| roster.member_id);
        let view = &seen.view;
        let tuner = self.tuner.borrow();
        let member = seen.local_id.or(me).and_then(|id| view.member(id));
        let status = member.and_then(|member| member.status).unwrap_or_default();
        let is_leader = view.leader.is_some() && view.leader == seen.local_id;
        self.outputs.report.send_modify(|report| {
            *report = EtcdReport {
                is_running: self.running.is_some(),
                is_healthy: member.is_some_and(|member| view.is_healthy(member)),
                is_leader,
                is_learner: member.is_some_and(|member| member.is_learner),
                has_quorum: view.leader.is_some(),
                has_alarm: view.no_space || seen.has_alarm("CORRUPT"),
                voters: view.voters().count(),
                healthy_voters: view.voters().filter(|voter| view.is_healthy(voter)).count(),
                exits: report.exits,
                size_bytes: status.db_size,
                in_use_bytes: status.db_size_in_use,
                election_timeout: self.running.map(|running| duration(running.election)).unwrap_or_default(),
                round_trip: duration(tuner.round_trip().unwrap_or_default()),
                fsync: duration(tuner.fsync().unwrap_or_default()),
                snapshot_age: snapshots::newest_age(self.local),
            }
        });
        let successor = view.successor(seen.primary.as_deref()).filter(|_| is_leader);
        self.outputs.handover.send_replace(seen.leader().ok().cloned().zip(successor));
        seen
    }

    /// Publishes the site of a witness, which has no member key. The agent of a database publishes its own, and each reload of it.
    async fn add_own_site(&mut self, seen: &mut Observation) {
        let settings = &self.local.settings;
        let stored = seen.sites.of(&settings.name);
        if seen.view.leader.is_none() || stored == settings.site.as_deref() {
            return;
        }
        if settings.witness
            && let Err(error) = self.observer.publish_site(self.local.name(), settings.site.as_deref()).await
        {
            tracing::debug!(%error, "could not publish this host's site; retrying");
        }
        // A new member decides whether to join etcd before its agent has published anything.
        if settings.witness || stored.is_none() && self.running.is_none() {
            seen.sites.members.remove(&settings.name);
            seen.sites
                .members
                .extend(settings.site.as_deref().map(|site| (settings.name.clone(), site.to_owned())));
        }
    }

    /// Saves the member list of an observation with a quorum. `member_id` is the local member, if this observation identified it.
    pub(super) fn remember(&mut self, seen: &Observation, member_id: Option<u64>) {
        if seen.view.leader.is_none() {
            return;
        }
        // An agent that has started without a roster accepts only the cluster that it used last.
        if self.roster().is_none()
            && self.outputs.ready.is_none()
            && last_used_cluster_id(&self.local.settings).is_some_and(|id| id != seen.view.cluster_id)
        {
            self.outputs.is_replaced.send_replace(true);
        }
        let before = self.roster().unwrap_or_default();
        let member_id = member_id.or(before.member_id);
        let is_voter = member_id.and_then(|id| seen.view.member(id)).is_some_and(|member| !member.is_learner);
        let is_provisional =
            member_id.is_some_and(|me| membership::is_provisional(before.is_provisional, &seen.view, me));
        let was_voter = (is_voter && !is_provisional) || (before.was_voter && before.member_id == member_id);
        self.set_roster(Roster {
            cluster_id: seen.view.cluster_id,
            member_id,
            was_voter,
            is_provisional,
            members: seen.members.clone(),
            // A larger cluster would not stop with this member.
            recovered: before.recovered.filter(|_| seen.view.voters().count() < 3),
        });
    }

    /// The origin of the cluster, if this host has recovered it.
    pub(super) fn recovered(&self) -> Option<Recovered> {
        self.roster()?.recovered
    }

    /// Changes the record of the recovery, and fails unless the change is saved.
    pub(crate) fn update_recovered(&mut self, change: impl FnOnce(&mut Recovered)) -> anyhow::Result<()> {
        let mut roster = self.roster().unwrap_or_default();
        let Some(recovered) = &mut roster.recovered else { return Ok(()) };
        change(recovered);
        self.set_roster(roster);
        anyhow::ensure!(!self.is_roster_unsaved, "could not save the state of the recovered etcd cluster");
        Ok(())
    }

    /// Decides what to do about the cluster of `other`, and reports a refusal.
    pub(super) async fn meet(&self, relation: Relation, other: &Answer) -> Verdict {
        let verdict = recovery::meet(relation, self.activity.get().since_quorum(now()), self.is_unused());
        let endpoint = other.admin.endpoint();
        if verdict == Verdict::Refuse && rate_limit::is_due("etcd refusal") {
            tracing::error!(
                "refusing to join the etcd cluster that `primacy etcd recover` has created at {endpoint}, because this \
                 cluster has a quorum and has had a primary; {TWO_CLUSTERS_HINT}"
            );
        }
        if verdict == Verdict::Refuse && self.activity.get().has_primary() && rate_limit::is_due("etcd split")
        {
            self.note_split(&endpoint.to_string(), self.local.name()).await;
            let key = Keys::one(replacement_key(self.roster().unwrap_or_default().cluster_id));
            let recovered_by = other.admin.range(key, Instant::now() + TIMEOUT).await;
            for entry in recovered_by.map(|read| read.entries).unwrap_or_default() {
                self.note_split(
                    &self.local.config.client.to_string(),
                    &String::from_utf8_lossy(&entry.value),
                )
                .await;
            }
        }
        verdict
    }

    /// Whether this host has recovered its cluster, and has not started it yet.
    pub(super) fn is_unused(&self) -> bool {
        self.recovered().is_some_and(|recovered| !recovered.has_started)
    }

    /// Tells the cluster at `endpoint` that member `name` has run in another one.
    pub(crate) async fn note_split(&self, endpoint: &str, name: &str) {
        let write = async {
            let primacy_member::settings::Endpoint { address, .. } =
                endpoint.parse().ok().context("invalid address")?;
            anyhow::Ok(split::note(&EtcdClient::for_endpoint(&self.local.settings, &address)?, name).await?)
        };
        if let Err(error) = write.await {
            tracing::warn!(endpoint, %error, "could not record in etcd that two clusters have run");
        }
    }

    /// Keeps the local etcd stopped from now on, and restarts the agent, which stops PostgreSQL. etcd must be stopped.
    pub(super) fn suspend(&mut self, rival: &Answer) -> anyhow::Result<()> {
        tracing::error!(
            endpoint = %rival.admin.endpoint(),
            "another etcd cluster of these hosts has a primary, so the one that was recovered on this host stops; \
             {TWO_CLUSTERS_HINT}"
        );
        let saved = self.update_recovered(|recovered| recovered.rival = Some(rival.status.header.cluster_id));
        self.outputs.is_replaced.send_replace(self.outputs.ready.is_none());
        saved
    }

    /// Abandons the local data for the cluster of `replacement`. etcd must be stopped.
    pub(crate) fn switch_cluster(&mut self, replacement: &Answer) -> anyhow::Result<()> {
        let header = replacement.status.header;
        let endpoint = replacement.admin.endpoint().to_string();
        if self.is_unused() {
            tracing::warn!(%endpoint, "another etcd cluster of these hosts has a quorum; joining it instead of starting the recovered one");
        } else {
            tracing::warn!(%endpoint, "primacy etcd recover has replaced this member's etcd cluster; joining the new one");
        }
        let first = RosterEntry { id: header.member_id, endpoint: Some(endpoint), ..RosterEntry::default() };
        let roster = Roster { cluster_id: header.cluster_id, members: vec![first], ..Roster::default() };
        let result = self.local.set_data_aside().map(|()| self.set_roster(roster));
        // The agent must leave the old cluster even if the files could not be changed.
        self.outputs.is_replaced.send_replace(self.outputs.ready.is_none());
        result
    }

    /// Makes a membership change. Returns whether etcd has confirmed it.
    pub(super) async fn change(&mut self, seen: &Observation, change: Change) -> bool {
        let (done, member) = match change {
            Change::AddLearner => ("added a learner to etcd", self.local.name().to_owned()),
            Change::Promote(id) => ("promoted an etcd learner to a voting member", seen.label(id)),
            Change::Remove(id) => ("removed an etcd member", seen.label(id)),
            Change::MoveLeader(id) => ("moved etcd's leadership", seen.label(id)),
        };
        let result = self.observer.apply(seen, change).await;
        match &result {
            Ok(()) => tracing::info!(member, "{done}"),
            // etcd refuses changes for 5 s after any member has connected, and agents race to make the same change.
            Err(error) if self.change_failures.is_due(now(), &error.to_string()).is_some() => {
                tracing::info!(member, %error, "etcd has not accepted a membership change yet; retrying");
            }
            Err(_) => {}
        }
        result.is_ok()
    }

    fn set_roster(&mut self, roster: Roster) {
        if self.is_roster_unsaved || self.roster().as_ref() != Some(&roster) {
            let saved = roster.save(&self.local.config.data_dir);
            self.is_roster_unsaved = saved.is_err();
            if let Err(error) = saved {
                self.report_problem(&format!("could not save the list of etcd members: {error:#}"));
            }
            if self.roster().as_ref() != Some(&roster) {
                roster.save_copy(&self.local.settings);
            }
            self.outputs.roster.send_replace(Some(roster));
        }
    }
}
