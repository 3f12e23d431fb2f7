//! The state of every etcd member, managed or external, for commands.

use super::metrics::EtcdMetrics;
use super::roster::{Roster, RosterEntry};
use crate::backend::{Health, Server};
use futures_util::future::join_all;
use primacy_etcd::{Admin, Client, Endpoint, Instant, Keys, Member, Status};
use primacy_member::settings::Settings;
use std::time::Duration;

/// The time limit of each request, including the handshakes of a new connection.
const TIMEOUT: Duration = Duration::from_secs(5);

/// How long members that answer may take to elect a leader, before they count as having no quorum.
const ELECTION_WAIT: Duration = Duration::from_secs(3);

/// The pause between two queries during an election.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// An etcd cluster as seen from this host.
#[derive(Clone, Debug)]
pub struct EtcdHealth {
    /// Whether a linearizable read succeeded.
    pub has_quorum: bool,
    /// The members, and any configured endpoint that does not lead to one of them.
    pub members: Vec<EtcdMember>,
}

/// One etcd member.
#[derive(Clone, Debug)]
pub struct EtcdMember {
    /// The member ID; `None` for an endpoint that is not in the member list and does not answer.
    pub id: Option<u64>,
    /// The name; empty if it is unknown or the member has never started.
    pub name: String,
    /// The client address as `host:port`; for a member that has never started, its peer URL.
    pub endpoint: String,
    /// Whether the member has no vote.
    pub is_learner: bool,
    /// The member's own report, or the reason why there is none.
    pub status: Result<EtcdStatus, String>,
}

/// The report of a member that answers.
#[derive(Clone, Debug)]
pub struct EtcdStatus {
    /// The ID of the member's cluster.
    pub cluster_id: u64,
    /// The etcd version.
    pub version: String,
    /// The leader that the member knows of.
    pub leader_id: Option<u64>,
    /// The Raft term.
    pub term: u64,
    /// The revision of the member's data.
    pub revision: u64,
    /// The size of the database file.
    pub size_bytes: u64,
    /// The part of the file that holds data.
    pub in_use_bytes: u64,
    /// The cluster's active alarms: `NOSPACE` or `CORRUPT`.
    pub alarms: Vec<String>,
    /// The shortest of a few status requests from this host.
    pub round_trip: Duration,
    /// `None` if `/metrics` is not served on the client port.
    pub metrics: Option<EtcdMetrics>,
}

impl EtcdHealth {
    /// Whether the read has failed although a majority of the voters answers, as during a change of leader.
    fn may_be_electing(&self) -> bool {
        let voters = || self.members.iter().filter(|member| member.id.is_some() && !member.is_learner);
        !self.has_quorum && voters().filter(|member| member.status.is_ok()).count() > voters().count() / 2
    }
}

impl EtcdMember {
    /// Whether the member considers itself the leader.
    pub fn is_leader(&self) -> bool {
        self.status.as_ref().is_ok_and(|status| status.leader_id.is_some() && status.leader_id == self.id)
    }
}

impl From<EtcdHealth> for Health {
    fn from(health: EtcdHealth) -> Health {
        let server = |member: EtcdMember| Server {
            is_leader: member.is_leader(),
            is_learner: member.is_learner,
            answers: member.status.is_ok(),
            has_leader: member.status.as_ref().is_ok_and(|status| status.leader_id.is_some()),
            alarms: member.status.map(|status| status.alarms).unwrap_or_default(),
            name: member.name,
        };
        Health { has_quorum: health.has_quorum, servers: health.members.into_iter().map(server).collect() }
    }
}

struct Answer {
    admin: Admin,
    status: Result<(Status, Duration), String>,
}

/// Queries all members concurrently, and again after a change of leader. It needs no quorum and changes nothing.
pub(super) async fn query_all(client: &Client, settings: &Settings) -> EtcdHealth {
    let mut health = query_all_once(client, settings).await;
    let deadline = Instant::now() + ELECTION_WAIT;
    while health.may_be_electing() && Instant::now() < deadline {
        tokio::time::sleep(RETRY_PAUSE).await;
        health = query_all_once(client, settings).await;
    }
    health
}

async fn query_all_once(client: &Client, settings: &Settings) -> EtcdHealth {
    let known = client.endpoints().iter().cloned().chain(client.config().others.into_iter().flatten());
    let mut answers = join_all(known.map(|endpoint| query(client.admin(&endpoint)))).await;
    let lists = join_all(answers.iter().filter(|answer| answer.status.is_ok()).map(member_list)).await;
    let (has_quorum, mut list) = lists
        .into_iter()
        .flatten()
        .min_by_key(|(has_quorum, _)| !has_quorum)
        .unwrap_or_else(|| (false, last_known_members(settings)));
    // After an upgrade, etcd may list a running member without its name and client address.
    for member in list.iter_mut().filter(|member| member.name.is_empty()) {
        if let Some(known) = last_known_members(settings).into_iter().find(|known| known.id == member.id) {
            member.name = known.name;
            member.client_urls = known.client_urls;
        }
    }
    let unasked = list.iter().filter(|member| !answers.iter().any(|answer| answer.is_from(member)));
    let unasked: Vec<_> = unasked.filter_map(client_endpoint).collect();
    answers.extend(join_all(unasked.iter().map(|endpoint| query(client.admin(endpoint)))).await);

    let listed = list.iter().map(|member| {
        let own = answers.iter().filter(|answer| answer.is_from(member));
        (Some(member), own.min_by_key(|answer| answer.status.is_err()))
    });
    // In a cluster with sites, most hosts run no etcd.
    let local =
        settings.store.managed.as_ref().filter(|_| settings.site.is_some()).map(|it| it.client.to_string());
    let is_spare = |answer: &&Answer| {
        !list.is_empty() && answer.status.is_err() && Some(answer.admin.endpoint().to_string()) == local
    };
    let unlisted = answers
        .iter()
        .filter(|answer| !list.iter().any(|member| answer.is_from(member)) && !is_spare(answer));
    let rows = listed.chain(unlisted.map(|answer| (None, Some(answer))));
    let mut members = join_all(rows.map(|(member, answer)| describe(settings, member, answer))).await;
    members.sort_by(|a, b| (a.name.is_empty(), &a.name).cmp(&(b.name.is_empty(), &b.name)));
    EtcdHealth { has_quorum, members }
}

fn last_known_members(settings: &Settings) -> Vec<Member> {
    let roster = Roster::last_known(settings);
    let member = |RosterEntry { id, name, peer_url, endpoint, is_learner, .. }| Member {
        id,
        name,
        peer_urls: vec![peer_url],
        client_urls: Vec::from_iter(endpoint),
        is_learner,
    };
    roster.unwrap_or_default().members.into_iter().map(member).collect()
}

/// The first address at which a member serves clients; `None` if it has never started.
pub fn client_endpoint(member: &Member) -> Option<Endpoint> {
    member.client_urls.iter().find_map(|url| url.trim_start_matches("https://").parse().ok())
}

/// The alarms among the errors of a status response.
pub fn alarms(status: &Status) -> Vec<String> {
    let is_active = |alarm: &&str| status.errors.iter().any(|error| error.contains(alarm));
    ["NOSPACE", "CORRUPT"].into_iter().filter(is_active).map(str::to_owned).collect()
}

impl Answer {
    fn is_from(&self, member: &Member) -> bool {
        match &self.status {
            Ok((status, _)) => status.header.member_id == member.id,
            Err(_) => client_endpoint(member).as_ref() == Some(self.admin.endpoint()),
        }
    }
}

async fn query(admin: Admin) -> Answer {
    let timed = async || {
        let sent = Instant::now();
        let status = admin.status(sent + TIMEOUT).await.map_err(|error| error.to_string())?;
        Ok((status, sent.elapsed()))
    };
    // The first request includes the handshakes.
    let mut best: Result<(Status, Duration), String> = timed().await;
    for _ in 0..2 {
        let Ok((_, shortest)) = &best else { break };
        if let Some(faster) = timed().await.ok().filter(|(_, took)| took < shortest) {
            best = Ok(faster);
        }
    }
    Answer { admin, status: best }
}

/// A member's list, and whether the member is part of a quorum.
async fn member_list(answer: &Answer) -> Option<(bool, Vec<Member>)> {
    let has_leader = answer.status.as_ref().is_ok_and(|(status, _)| status.leader_id.is_some());
    let read = answer.admin.range(Keys::one("health"), Instant::now() + TIMEOUT);
    // etcd checks the permission for the key after it has confirmed the quorum.
    let has_quorum = has_leader && !read.await.is_err_and(|error| error.is_retriable());
    Some((has_quorum, answer.admin.members(Instant::now() + TIMEOUT).await.ok()?))
}

async fn describe(settings: &Settings, member: Option<&Member>, answer: Option<&Answer>) -> EtcdMember {
    let endpoint = answer.map(|answer| answer.admin.endpoint().to_string());
    let endpoint = endpoint.or_else(|| member?.peer_urls.first().cloned()).unwrap_or_default();
    let reported =
        answer.map_or_else(|| Err("the member has never started".to_owned()), |answer| answer.status.clone());
    let own = reported.as_ref().ok().map(|(status, _)| (status.header.member_id, status.is_learner));
    let (id, is_learner) = member.map(|member| (member.id, member.is_learner)).or(own).unzip();
    let status = match reported {
        Ok((status, round_trip)) => Ok(EtcdStatus {
            cluster_id: status.header.cluster_id,
            leader_id: status.leader_id,
            term: status.raft_term,
            revision: status.header.revision.unsigned_abs(),
            size_bytes: status.db_size_bytes.unsigned_abs(),
            in_use_bytes: status.db_size_in_use_bytes.unsigned_abs(),
            alarms: alarms(&status),
            version: status.version,
            round_trip,
            metrics: EtcdMetrics::fetch(&settings.store, &endpoint, TIMEOUT).await,
        }),
        Err(why) => Err(why),
    };
    let name = member.map(|member| member.name.clone()).unwrap_or_default();
    EtcdMember { id, name, endpoint, is_learner: is_learner == Some(true), status }
}
