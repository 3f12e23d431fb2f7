//! Observes the cluster for the policies, and sends their membership changes to it.

use super::local::LocalEtcd;
use anyhow::Context;
use futures_util::future::join_all;
use primacy_core::policy::etcd::membership::Change;
use primacy_core::policy::etcd::view::{self, MemberId, View};
use primacy_core::policy::sites::Sites;
use primacy_core::store::{Key, LeaseRecord};
use primacy_etcd::{Admin, Client, Endpoint, Instant, Keys, Status};
use primacy_store::backends::etcd::EtcdClient;
use primacy_store::backends::etcd::health::{alarms, client_endpoint};
use primacy_store::backends::etcd::roster::{Roster, RosterEntry, database_hosts, remembered_endpoints};
use primacy_store::paths::Paths;
use primacy_store::records::sites;
use std::time::Duration;

/// The time limit of one request. It covers the handshakes of a new connection at a round trip of 1.2 s.
pub(super) const TIMEOUT: Duration = Duration::from_secs(6);

/// The key with which a recovered cluster names a cluster that it replaces.
pub(super) fn replacement_key(old_cluster_id: u64) -> String {
    format!("/primacy-etcd/replaces/{old_cluster_id:x}")
}

/// Keeps a connection to each member that answers.
pub(super) struct Observer {
    client: Client,
    local: Endpoint,
    peer_url: String,
    configured: Vec<Endpoint>,
    /// The prefix of the PostgreSQL cluster's keys.
    prefix: String,
    connections: Vec<Admin>,
    /// Whether to ask the configured endpoints too, which may have left the cluster long ago.
    is_lost: bool,
}

/// A member's answer to a status request, and the connection over which it came.
#[derive(Clone)]
pub(super) struct Answer {
    pub admin: Admin,
    pub status: Status,
}

impl Answer {
    /// Whether this member's cluster was recovered from the cluster `id`; `None` unless it has a quorum.
    pub(super) async fn replaces(&self, id: u64, timeout: Duration) -> Option<bool> {
        let read = self.admin.range(Keys::one(replacement_key(id)), Instant::now() + timeout).await;
        Some(!read.ok()?.entries.is_empty())
    }

    /// The duration of the leader's lease in the PostgreSQL cluster at `prefix`, unless it is released.
    pub(super) async fn ttl(&self, prefix: &str, timeout: Duration) -> Option<Duration> {
        let key = Paths { prefix: prefix.to_owned() }.of(&Key::Lease);
        let read = self.admin.range(Keys::one(key), Instant::now() + timeout).await.ok()?;
        let lease: LeaseRecord = primacy_os::format::decode(&read.entries.first()?.value).ok()?;
        lease.released.is_none().then(|| primacy_member::host::clock::duration(lease.ttl))
    }

    /// The revision of the heartbeat of the PostgreSQL cluster at `prefix`; `None` unless this member's cluster has a quorum.
    pub(super) async fn heartbeat(&self, prefix: &str, timeout: Duration) -> Option<u64> {
        let key = Paths { prefix: prefix.to_owned() }.of(&Key::Heartbeat);
        let read = self.admin.range(Keys::one(key), Instant::now() + timeout).await.ok()?;
        Some(read.entries.first().map_or(0, |entry| entry.mod_revision.unsigned_abs()))
    }
}

/// The cluster at one time.
#[derive(Default)]
pub(super) struct Observation {
    /// Without a quorum, its members are the last known ones.
    pub view: View,
    /// The same members, with their client addresses.
    pub members: Vec<RosterEntry>,
    /// The name of the PostgreSQL primary.
    pub primary: Option<String>,
    /// The hosts' sites; none without a quorum.
    pub sites: Sites,
    /// The revision of its heartbeat; `None` without a quorum.
    pub heartbeat: Option<u64>,
    /// The answers from this cluster.
    pub answers: Vec<Answer>,
    /// The answers from other clusters.
    pub foreign: Vec<Answer>,
    /// The member that answered at the local address.
    pub local_id: Option<MemberId>,
    /// The last error of a status request to another host.
    pub error: Option<String>,
}

impl Observer {
    pub(super) fn new(local: &LocalEtcd) -> anyhow::Result<Observer> {
        let configured = local.settings.store.endpoints.iter().map(|text| text.parse());
        let mut configured = configured.collect::<Result<Vec<Endpoint>, _>>()?;
        if local.roster().is_none() {
            configured.extend(remembered_endpoints(&local.settings));
        }
        // A host that has not yet joined this cluster may be the next one to run `primacy etcd recover`.
        configured.extend(database_hosts(&local.settings).keys().filter_map(|text| text.parse().ok()));
        Ok(Observer {
            client: EtcdClient::for_command(&local.settings)?.etcd,
            local: local.endpoint()?,
            peer_url: local.peer_url(),
            configured,
            prefix: local.settings.prefix.clone(),
            connections: Vec::new(),
            is_lost: false,
        })
    }

    /// Observes the cluster that `roster` describes or, without one, the cluster of the first endpoint that answers.
    pub(super) async fn observe(&mut self, roster: Option<&Roster>, timeout: Duration) -> Observation {
        let known = roster.map_or(&[][..], |roster| &roster.members);
        let mut asked = vec![self.local.clone()];
        let configured = self.configured.iter().filter(|_| self.is_lost || roster.is_none()).cloned();
        for endpoint in known.iter().filter_map(RosterEntry::endpoint).chain(configured) {
            if !asked.contains(&endpoint) {
                asked.push(endpoint);
            }
        }
        let mut seen = Observation { members: known.to_vec(), ..Observation::default() };
        let mut answers = self.ask(&asked, timeout, &mut seen.error).await;
        let first = answers.first().map(|answer| answer.status.header.cluster_id);
        seen.view.cluster_id = roster.map(|roster| roster.cluster_id).or(first).unwrap_or_default();
        let is_own = |answer: &Answer| answer.status.header.cluster_id == seen.view.cluster_id;
        (answers, seen.foreign) = answers.into_iter().partition(is_own);
        // Without a saved ID, there is no way to tell which of two clusters is the right one.
        let is_ambiguous = roster.is_none() && !seen.foreign.is_empty();
        if !is_ambiguous && self.confirm_quorum(&answers, timeout, &mut seen).await.is_some() {
            let endpoints = seen.members.iter().filter_map(RosterEntry::endpoint);
            let new: Vec<_> = endpoints.filter(|endpoint| !asked.contains(endpoint)).collect();
            answers.extend(self.ask(&new, timeout, &mut seen.error).await);
            answers.retain(|answer| answer.status.header.cluster_id == seen.view.cluster_id);
        }
        self.is_lost = seen.view.leader.is_none();
        self.connections = answers.iter().map(|answer| answer.admin.clone()).collect();
        let local = answers.iter().find(|answer| *answer.admin.endpoint() == self.local);
        seen.local_id = local.map(|answer| answer.status.header.member_id);
        for Answer { status, .. } in &answers {
            if let Some(member) = seen.members.iter_mut().find(|member| member.id == status.header.member_id)
            {
                member.version = Some(status.version.clone());
            }
        }
        seen.answers = answers;
        seen.view.no_space = seen.has_alarm("NOSPACE");
        seen.view.members = seen.members.iter().map(|member| seen.describe(member)).collect();
        seen
    }

    /// Writes the note with the site of the host `name`.
    pub(crate) async fn publish_site(&self, name: &str, site: Option<&str>) -> anyhow::Result<()> {
        let key = format!("{}primacy/{}", self.prefix, sites::note_name(name));
        self.client.put(key, sites::note(site).to_string(), None, Instant::now() + TIMEOUT).await?;
        Ok(())
    }

    /// Sends a change to the leader.
    pub(super) async fn apply(&self, seen: &Observation, change: Change) -> anyhow::Result<()> {
        let leader = seen.leader()?;
        let deadline = Instant::now() + TIMEOUT;
        match change {
            Change::AddLearner => drop(leader.add_learner(&self.peer_url, deadline).await?),
            Change::Promote(id) => leader.promote(id, deadline).await?,
            Change::Remove(id) => leader.remove(id, deadline).await?,
            Change::MoveLeader(id) => leader.move_leader(id, deadline).await?,
        }
        Ok(())
    }

    async fn ask(
        &self,
        endpoints: &[Endpoint],
        timeout: Duration,
        last_error: &mut Option<String>,
    ) -> Vec<Answer> {
        let deadline = Instant::now() + timeout;
        let ask = async |endpoint: &Endpoint| {
            // A connection is never reopened, so one to a member that has restarted fails at once.
            if let Some(open) = self.connections.iter().find(|admin| admin.endpoint() == endpoint)
                && let Ok(status) = open.status(deadline).await
            {
                return Ok(Answer { admin: open.clone(), status });
            }
            let admin = self.client.admin(endpoint);
            admin.status(deadline).await.map(|status| Answer { admin, status })
        };
        let results = join_all(endpoints.iter().map(ask)).await;
        let remote = endpoints.iter().zip(&results).filter(|(endpoint, _)| **endpoint != self.local);
        let error = remote.filter_map(|(_, result)| result.as_ref().err()).next_back();
        *last_error = error.map(ToString::to_string).or(last_error.take());
        results.into_iter().flatten().collect()
    }

    /// Reads linearizably and then lists the members, which makes the list current even on etcd 3.4.
    async fn confirm_quorum(
        &self,
        answers: &[Answer],
        timeout: Duration,
        seen: &mut Observation,
    ) -> Option<()> {
        let voters =
            answers.iter().filter(|answer| !answer.status.is_learner && answer.status.leader_id.is_some());
        let is_leader = |status: &Status| status.leader_id == Some(status.header.member_id);
        let answer = voters.max_by_key(|it| (it.status.raft_term, is_leader(&it.status)))?;
        let Answer { admin, status } = answer;
        let leader_key = format!("{}leader", self.prefix);
        let read = admin.range(Keys::one(leader_key), Instant::now() + timeout);
        let site_keys = format!("{}primacy/{}", self.prefix, sites::PREFIX);
        let notes = admin.range(Keys::prefix(site_keys.clone()), Instant::now() + timeout);
        let (read, notes, heartbeat) = tokio::join!(read, notes, answer.heartbeat(&self.prefix, timeout));
        let read = read.ok()?;
        let notes = notes.ok()?;
        let members = admin.members(Instant::now() + timeout).await.ok()?;
        // In a later term, the leader in `status` may be wrong.
        (read.header.raft_term == status.raft_term).then_some(())?;
        let entry = |member: &primacy_etcd::Member| {
            // After an upgrade, etcd may list a running member without its name and client address.
            let known = seen.members.iter().find(|known| known.id == member.id).cloned().unwrap_or_default();
            RosterEntry {
                id: member.id,
                name: if member.name.is_empty() { known.name } else { member.name.clone() },
                peer_url: member.peer_urls.first().cloned().unwrap_or_default(),
                endpoint: client_endpoint(member).map(|endpoint| endpoint.to_string()).or(known.endpoint),
                is_learner: member.is_learner,
                version: known.version,
            }
        };
        seen.members = members.iter().map(entry).collect();
        seen.members.sort_by_key(|member| member.id);
        seen.primary = read.entries.first().map(|key| String::from_utf8_lossy(&key.value).into_owned());
        for entry in &notes.entries {
            let name = String::from_utf8_lossy(entry.key.get(site_keys.len()..).unwrap_or_default());
            let site = serde_json::from_slice(&entry.value).ok().as_ref().and_then(sites::site_in);
            seen.sites.members.extend(site.map(|site| (name.as_ref().into(), site)));
        }
        seen.view.leader = status.leader_id;
        seen.view.term = status.raft_term;
        seen.heartbeat = heartbeat;
        seen.view.revision = read.header.revision.unsigned_abs();
        Some(())
    }
}

impl Observation {
    /// The connection to a member that has answered.
    pub(super) fn admin(&self, id: MemberId) -> anyhow::Result<&Admin> {
        let answer =
            self.answer(id).with_context(|| format!("etcd member {} does not answer", self.label(id)))?;
        Ok(&answer.admin)
    }

    /// The connection to the leader.
    pub(super) fn leader(&self) -> anyhow::Result<&Admin> {
        self.admin(self.view.leader.context("etcd has no leader")?)
    }

    /// A member's name for messages.
    pub(super) fn label(&self, id: MemberId) -> String {
        self.view.member(id).map_or_else(|| format!("{id:x}"), |member| member.label().to_owned())
    }

    pub(super) fn has_alarm(&self, name: &str) -> bool {
        self.answers.iter().any(|answer| alarms(&answer.status).iter().any(|alarm| alarm == name))
    }

    /// The member of another cluster that `primacy etcd recover` has created in place of the observed one.
    pub(super) async fn replacement(&self) -> Option<&Answer> {
        for answer in &self.foreign {
            if answer.replaces(self.view.cluster_id, TIMEOUT).await == Some(true) {
                return Some(answer);
            }
        }
        None
    }

    fn answer(&self, id: MemberId) -> Option<&Answer> {
        self.answers.iter().find(|answer| answer.status.header.member_id == id)
    }

    fn describe(&self, member: &RosterEntry) -> view::Member {
        let status = self.answer(member.id).map(|Answer { status, .. }| view::Status {
            leader: status.leader_id,
            applied_index: status.raft_applied_index,
            db_size: status.db_size_bytes.unsigned_abs(),
            db_size_in_use: status.db_size_in_use_bytes.unsigned_abs(),
        });
        let RosterEntry { id, name, peer_url, is_learner, .. } = member.clone();
        view::Member { id, name, peer_url, is_learner, status }
    }
}
