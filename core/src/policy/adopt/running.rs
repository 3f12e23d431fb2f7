//! Takes over a paused Patroni cluster while its servers keep running.
//!
//! Each standby is prepared on its own host and leaves a [`Registration`]. The primary comes last and writes all
//! [`records`] in one transaction. They describe a Primacy cluster in maintenance mode: the lease never expires, and the
//! quorum lists no standby, so no member can be elected until the primary's agent has listed it by the usual rules.

#[cfg(test)]
mod model;

use super::derived_lineage;
use crate::policy::lineage;
use crate::protocol::instance::{Data, PersistentState};
use crate::protocol::quorum::{Quorum, SyncStandbys};
use crate::protocol::records::{
    EpochRecord, Heartbeat, Initialize, LeaseRecord, Member, QuorumRecord, Record,
};
use crate::protocol::view::View;
use crate::types::{DataDirId, Epoch, FOREVER, Incarnation, MachineId, Name, Nonce, Span, SystemId};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::fmt;

/// The server on the host where the decision is made.
#[derive(Clone, Debug)]
pub struct Server {
    /// The member's name.
    pub name: Name,
    /// Its data directory.
    pub data: Data,
    /// Its role.
    pub role: Role,
    /// Whether Patroni runs on this member.
    pub managed: bool,
}

/// The role of a running server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Role {
    /// It accepts writes.
    Primary {
        /// The standbys that its commits wait for, and would still wait for after the takeover. `None` if the current
        /// setting cannot be kept.
        sync_standbys: Option<SyncStandbys>,
        /// Its latest checkpoint is on its current timeline.
        checkpointed: bool,
    },
    /// It is in recovery.
    Standby {
        /// Whether it streams from the leader, as far as the leader's address is known.
        streaming: bool,
    },
}

/// Patroni's cluster, as the store and the network show it.
#[derive(Clone, Debug, Default)]
pub struct Cluster {
    /// The dynamic configuration has `pause: true`.
    pub paused: bool,
    /// The value of Patroni's `leader` key, unless it has expired.
    pub leader: Option<Name>,
    /// The value of Patroni's `initialize` key.
    pub system: Option<SystemId>,
    /// The highest timeline in Patroni's history.
    pub timeline: Epoch,
    /// Every other member of which any trace exists.
    pub peers: BTreeMap<Name, Peer>,
}

/// Another member.
#[derive(Clone, Debug, Default)]
pub struct Peer {
    /// The state of its Patroni.
    pub manager: Manager,
    /// Set once the member has been prepared.
    pub registration: Option<Registration>,
    /// It streams directly from the local server.
    pub streaming: bool,
    /// The operator asserts that it will never be promoted, and is not to be taken over.
    pub excluded: bool,
}

/// The state of a member's Patroni.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Manager {
    /// Its REST port refuses connections, or its member key has expired.
    #[default]
    Stopped,
    /// Its REST port accepts connections.
    Running,
    /// Its host does not answer.
    Unreachable,
}

/// A standby's statement that it is ready for its agent.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Registration {
    /// The record that its agent will publish.
    pub member: Member,
    /// The lineage of its data directory, which depends on the system identifier and on every switch point.
    pub lineage: Vec<(Epoch, Nonce)>,
}

/// A reason why a running server cannot be taken over now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Blocker {
    /// The cluster is not paused.
    NotPaused,
    /// Patroni runs on this member.
    ManagerRunning(Name),
    /// This member has not been prepared.
    NotRegistered(Name),
    /// This member's host does not answer.
    Unreachable(Name),
    /// This member does not stream directly from the primary.
    NotStreaming(Name),
    /// This member was prepared with another history than the primary's.
    OtherHistory(Name),
    /// The cluster has this system identifier, and the local server has another one.
    OtherSystem(SystemId),
    /// The local server accepts writes, but Patroni's `leader` key names this member.
    OtherLeader(Name),
    /// Patroni's `leader` key names the local server, which is in recovery.
    LeaderInRecovery,
    /// The cluster has reached this timeline, which is above the local server's.
    LaterTimeline(Epoch),
    /// The primary's `synchronous_standby_names` cannot be kept.
    SyncSettingLost,
    /// Commits wait for this standby, which would not be a synchronous standby under Primacy.
    SyncStandbyLost(Name),
    /// Commits wait for more standbys than the setting names.
    CommitsBlocked,
    /// The store holds a Primacy cluster to which the local server does not belong in its present role.
    ClusterExists,
}

impl Blocker {
    /// Whether this is an ordinary step of the migration that has not been taken yet.
    pub fn is_pending_step(&self) -> bool {
        matches!(self, Blocker::NotPaused | Blocker::ManagerRunning(_) | Blocker::NotRegistered(_))
    }
}

impl fmt::Display for Blocker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Blocker::NotPaused => write!(f, "the cluster is not paused; run `patronictl pause --wait`"),
            Blocker::ManagerRunning(name) => {
                write!(f, "Patroni or an agent is running on {name}; stop and mask its service")
            }
            Blocker::NotRegistered(name) => {
                write!(f, "{name} is not prepared; run `primacy adopt --running` there first")
            }
            Blocker::Unreachable(name) => write!(
                f,
                "{name} is unreachable and may still run Patroni; if it is off for good, pass --exclude {name}"
            ),
            Blocker::NotStreaming(name) => write!(
                f,
                "{name} does not stream directly from the primary; repair it and remove any replicatefrom tag or, if it \
                 is off for good, pass --exclude {name} on the primary"
            ),
            Blocker::OtherHistory(name) => write!(
                f,
                "{name} was prepared on another timeline; run `primacy adopt --revert` and `primacy adopt --running` there"
            ),
            Blocker::OtherSystem(system) => write!(
                f,
                "the cluster in etcd has system identifier {system}, and this server has another; correct scope or \
                 postgresql.data_dir"
            ),
            Blocker::OtherLeader(name) => {
                write!(
                    f,
                    "this server accepts writes, but Patroni's leader is {name}; resolve that under Patroni"
                )
            }
            Blocker::LeaderInRecovery => {
                write!(
                    f,
                    "this server is Patroni's leader but is in recovery; the cluster needs a writable primary"
                )
            }
            Blocker::LaterTimeline(timeline) => write!(
                f,
                "Patroni's history has timeline {timeline}, so another server was promoted after this one; resolve that \
                 under Patroni"
            ),
            Blocker::SyncSettingLost => write!(
                f,
                "synchronous_standby_names would change; it must come from the configuration or, with synchronous_mode, \
                 name each synchronous standby"
            ),
            Blocker::SyncStandbyLost(name) => write!(
                f,
                "commits wait for {name}, which would stop being a synchronous standby because it is excluded, unknown, \
                 or tagged nofailover or nosync; have Patroni choose another standby"
            ),
            Blocker::CommitsBlocked => {
                write!(f, "commits are waiting for a synchronous standby that is missing; start a standby")
            }
            Blocker::ClusterExists => write!(
                f,
                "etcd already holds a Primacy cluster, and this server is not waiting to join it; if the adoption is \
                 complete, start the agent, and otherwise stop PostgreSQL and run `primacy adopt`"
            ),
        }
    }
}

/// All reasons why `server` cannot be prepared or, if it is the primary, why the cluster cannot be taken over. `state` is
/// the persistent state that the data directory would get.
pub fn blockers(view: &View, cluster: &Cluster, server: &Server, state: &PersistentState) -> Vec<Blocker> {
    let mut found = Vec::new();
    found.extend((!cluster.paused).then_some(Blocker::NotPaused));
    found.extend(server.managed.then(|| Blocker::ManagerRunning(server.name.clone())));
    found.extend(cluster.system.filter(|system| *system != server.data.system).map(Blocker::OtherSystem));
    if server.role == (Role::Standby { streaming: false }) {
        found.push(Blocker::NotStreaming(server.name.clone()));
    }
    if super::cluster_exists(view) {
        // The other members' ports may belong to their agents by now.
        found.extend((!may_repeat(view, server, state)).then_some(Blocker::ClusterExists));
        return found;
    }
    for (name, peer) in &cluster.peers {
        match peer.manager {
            Manager::Running => found.push(Blocker::ManagerRunning(name.clone())),
            Manager::Unreachable if !peer.excluded => found.push(Blocker::Unreachable(name.clone())),
            Manager::Unreachable | Manager::Stopped => {}
        }
    }
    match &server.role {
        Role::Primary { sync_standbys, .. } => {
            found.extend(primary_blockers(cluster, server));
            found.extend(sync_blockers(cluster, sync_standbys.as_ref()));
        }
        Role::Standby { .. } if cluster.leader.as_ref() == Some(&server.name) => {
            found.push(Blocker::LeaderInRecovery);
        }
        Role::Standby { .. } => {}
    }
    found
}

/// Whether a server may be prepared after the records have been written: a standby of the recorded history, or the
/// recorded primary before its agent has claimed the lease.
fn may_repeat(view: &View, server: &Server, state: &PersistentState) -> bool {
    let Some(lease) = view.lease.as_ref().filter(|lease| lease.released.is_none()) else { return false };
    let in_history = server.data.position.epoch == lease.epoch
        && lineage::contains(view, lease.epoch, state, &server.data) == Some(true);
    let is_leader = lease.holder == server.name;
    let has_leader_data = view.quorum_record.as_ref().is_some_and(|record| record.leader_copy == state.copy);
    match server.role {
        Role::Primary { .. } => in_history && is_leader && has_leader_data && lease.boot == Incarnation(0),
        Role::Standby { .. } => in_history && !is_leader,
    }
}

/// Establishes that this is the only writable server: every other member streams from it.
fn primary_blockers(cluster: &Cluster, server: &Server) -> Vec<Blocker> {
    let mut found = Vec::new();
    found.extend(cluster.leader.clone().filter(|leader| *leader != server.name).map(Blocker::OtherLeader));
    if cluster.timeline > server.data.position.epoch {
        found.push(Blocker::LaterTimeline(cluster.timeline));
    }
    let lineage = derived_lineage(&server.data);
    for (name, peer) in cluster.peers.iter().filter(|(_, peer)| !peer.excluded) {
        if !peer.streaming {
            found.push(Blocker::NotStreaming(name.clone()));
        }
        match &peer.registration {
            None => found.push(Blocker::NotRegistered(name.clone())),
            Some(other) if other.lineage != lineage => found.push(Blocker::OtherHistory(name.clone())),
            Some(_) => {}
        }
    }
    found
}

/// The leader's agent drops a synchronous standby that has no usable member record, and commits would then be
/// acknowledged without it.
fn sync_blockers(cluster: &Cluster, standbys: Option<&SyncStandbys>) -> Vec<Blocker> {
    let Some(standbys) = standbys else { return Vec::from([Blocker::SyncSettingLost]) };
    if standbys.needed > standbys.members.len() {
        return Vec::from([Blocker::CommitsBlocked]);
    }
    let stays = |peer: &Peer| {
        !peer.excluded && peer.registration.as_ref().is_none_or(|ready| ready.member.may_acknowledge())
    };
    let lost = standbys.members.iter().filter(|name| !cluster.peers.get(*name).is_some_and(stays));
    let lost: Vec<_> = lost.cloned().map(Blocker::SyncStandbyLost).collect();
    if standbys.members.len() - lost.len() >= standbys.needed { Vec::new() } else { lost }
}

/// The persistent state of a running server's data directory after its adoption. A repeated adoption keeps `saved`,
/// because registrations and records refer to its ID.
pub fn adopted_state(saved: &PersistentState, data: &Data, fresh: DataDirId) -> PersistentState {
    if super::is_initialized(saved) {
        return saved.clone();
    }
    let lineage = derived_lineage(data);
    let timeline = data.position.epoch;
    let highest = saved.highest.max(timeline);
    PersistentState { copy: fresh, lineage, highest, led: timeline, ..PersistentState::default() }
}

/// The records with which the primary takes over the cluster. There are none for a standby, or if they have been written.
///
/// The epoch is the current timeline, because the server is not promoted. The standbys' member records are included, so
/// that commits keep waiting for them whichever agent starts first.
///
/// # Errors
/// The [`blockers`], if there are any.
pub fn records(
    view: &View,
    cluster: &Cluster,
    server: &Server,
    state: &PersistentState,
) -> Result<Vec<Record>, Vec<Blocker>> {
    let blockers = blockers(view, cluster, server, state);
    if !blockers.is_empty() {
        return Err(blockers);
    }
    let (Role::Primary { checkpointed, .. }, false) = (&server.role, super::cluster_exists(view)) else {
        return Ok(Vec::new());
    };
    let me = &server.name;
    let data = &server.data;
    let boot = Incarnation(0);
    let lineage = derived_lineage(data);
    let epoch = data.position.epoch;
    let nonce = lineage.last().map_or(Nonce(1), |(_, nonce)| *nonce);
    let history = lineage.iter().zip(data.forks.values()).map(|(&(step, nonce), fork)| {
        // The names of past leaders are unknown.
        let holder = if step == epoch { me.clone() } else { Name::from("") };
        let checkpointed = step < epoch || *checkpointed;
        Record::Epoch(EpochRecord { epoch: step, holder, nonce, fork: Some(*fork), checkpointed })
    });
    let included = cluster.peers.values().filter(|peer| !peer.excluded);
    let members = included.filter_map(|peer| Some(Record::Member(peer.registration.clone()?.member)));
    let holder = me.clone();
    let machine = MachineId(0);
    let suspect_after = Span::ZERO;
    let leadership = [
        Record::Initialize(Initialize { by: me.clone(), boot, system: Some(data.system), foreign: false }),
        Record::Lease(LeaseRecord {
            epoch,
            holder,
            boot,
            machine,
            nonce,
            ttl: FOREVER,
            suspect_after,
            released: None,
        }),
        Record::Heartbeat(Heartbeat::new(epoch, data.position.lsn, nonce)),
        Record::Quorum(QuorumRecord {
            epoch,
            leader: me.clone(),
            leader_copy: state.copy,
            quorum: Quorum::default(),
        }),
    ];
    Ok(history.chain(members).chain(leadership).collect())
}

#[cfg(test)]
mod tests;
