//! Invariant I31: a running cluster is taken over only if its primary is the sole writer, no Patroni can act, and no
//! acknowledged commit can be lost in an election.
//!
//! Each round generates the true state of a Patroni cluster, and lets its members run the adoption in a random order while
//! faults happen. The check knows the true state; the policy sees only what a member can observe.

use crate::instance::{Data, PersistentState};
use crate::models::*;
use crate::pause::FOREVER;
use crate::policy::adopt::running::{self, Cluster, Manager, Peer, Registration, Role, Server};
use crate::quorum::SyncStandbys;
use crate::store::{Member, View};
use crate::{DataDirId, Epoch, Lsn, Name, Position, Revision, SystemId};
use std::sync::Arc;

const NAMES: [&str; 3] = ["a", "b", "c"];

/// The values that all rounds share.
struct Check {
    names: [Name; 3],
    /// The data of a server on timeline 1, and of one on timeline 2.
    data: [Data; 2],
}

/// The true state of a member.
#[derive(Clone, Default)]
struct Host {
    patroni_runs: bool,
    reachable: bool,
    /// The member that it streams from; `None` if it accepts writes.
    upstream: Option<usize>,
    promotable: bool,
    registration: Option<Registration>,
}

/// The true state of the cluster. Member 0 is the primary that Patroni had elected.
struct Truth<'a> {
    shared: &'a Check,
    hosts: [Host; 3],
    paused: bool,
    has_leader_key: bool,
    /// The standby that commits wait for, in a synchronous cluster.
    sync_standby: Option<usize>,
    view: View,
}

impl Check {
    fn new() -> Check {
        let at = |epoch, lsn| Position { epoch: Epoch(epoch), lsn: Lsn(lsn) };
        let data = |timeline| {
            let forks = (1..=timeline).map(|epoch| (Epoch(epoch), at(epoch - 1, u64::from(epoch - 1) * 100)));
            Data { system: SystemId(7), position: at(timeline, 500), forks: Arc::new(forks.collect()) }
        };
        Check { names: NAMES.map(Name::from), data: [1, 2].map(data) }
    }

    fn advance(&self, rng: &mut Rng) -> Result<(), String> {
        let host = |at: usize, rng: &mut Rng| Host {
            reachable: true,
            upstream: (at > 0).then_some(0),
            promotable: rng.permille(850),
            ..Host::default()
        };
        let mut truth = Truth {
            shared: self,
            hosts: [0, 1, 2].map(|at| host(at, rng)),
            paused: true,
            has_leader_key: rng.permille(500),
            sync_standby: rng.permille(500).then(|| rng.between(1, 2) as usize),
            view: View::default(),
        };
        let mut faultless = truth.sync_standby.is_none_or(|at| truth.hosts[at].promotable);
        for planned in [1, 2, 0] {
            if rng.permille(250) {
                truth.inject_fault(rng);
                truth.adopt(rng.between(0, 2) as usize)?;
                faultless = false;
            }
            truth.adopt(planned)?;
        }
        if faultless && truth.view.lease.is_none() {
            return Err("a healthy, paused cluster was refused".to_owned());
        }
        Ok(())
    }
}

impl Truth<'_> {
    fn inject_fault(&mut self, rng: &mut Rng) {
        let at = rng.between(0, 2) as usize;
        match rng.between(0, 4) {
            0 => self.paused = false,
            1 => self.hosts[at].patroni_runs = true,
            2 => self.hosts[at].reachable = false,
            3 => self.hosts[at].upstream = None,
            _ => self.hosts[2].upstream = Some(1),
        }
    }

    /// Runs the adoption on member `me`, and checks the records if it writes any.
    fn adopt(&mut self, me: usize) -> Result<(), String> {
        let (cluster, server) = self.observe(me);
        let state =
            running::adopted_state(&PersistentState::default(), &server.data, DataDirId(me as u64 + 1));
        let Ok(records) = running::records(&self.view, &cluster, &server, &state) else { return Ok(()) };
        if records.is_empty() {
            let priority = u32::from(self.hosts[me].promotable);
            let member = Member {
                name: server.name,
                copy: state.copy,
                priority,
                sync_priority: 1,
                fitness: Default::default(),
            };
            self.hosts[me].registration = Some(Registration { member, lineage: state.lineage });
            return Ok(());
        }
        if self.view.lease.is_some() {
            return Err("the cluster was taken over twice".to_owned());
        }
        for record in records {
            self.view.put(record, Revision(1));
        }
        self.check_takeover(me)
    }

    fn observe(&self, me: usize) -> (Cluster, Server) {
        let peer = |host: &Host| Peer {
            manager: match (host.reachable && self.hosts[me].reachable, host.patroni_runs) {
                (false, _) => Manager::Unreachable,
                (true, true) => Manager::Running,
                (true, false) => Manager::Stopped,
            },
            registration: host.registration.clone(),
            // The WAL sender of an unreachable standby remains until it times out.
            streaming: host.upstream == Some(me),
            excluded: false,
        };
        let others = (0..NAMES.len()).filter(|at| *at != me);
        let cluster = Cluster {
            paused: self.paused,
            leader: self.has_leader_key.then(|| self.shared.names[0].clone()),
            system: Some(SystemId(7)),
            timeline: Epoch(1),
            peers: others.map(|at| (self.shared.names[at].clone(), peer(&self.hosts[at]))).collect(),
        };
        let members = self.sync_standby.iter().map(|at| self.shared.names[*at].clone()).collect();
        let sync_standbys = Some(SyncStandbys { members, needed: usize::from(self.sync_standby.is_some()) });
        let (role, timeline) = match self.hosts[me].upstream {
            Some(upstream) => (Role::Standby { streaming: upstream == 0 || !self.has_leader_key }, 1),
            None => (Role::Primary { sync_standbys, checkpointed: true }, if me == 0 { 1 } else { 2 }),
        };
        let data = self.shared.data[timeline - 1].clone();
        (
            cluster,
            Server { name: self.shared.names[me].clone(), data, role, managed: self.hosts[me].patroni_runs },
        )
    }

    fn check_takeover(&self, me: usize) -> Result<(), String> {
        let writers: Vec<_> = (0..NAMES.len()).filter(|at| self.hosts[*at].upstream.is_none()).collect();
        let lease_expires =
            self.view.lease.as_ref().is_none_or(|lease| lease.ttl != FOREVER || lease.released.is_some());
        let electable = self.view.quorum_record.as_ref().map(|record| record.quorum.members.len());
        let stays_synchronous = |at: usize| {
            self.view.members.get(&self.shared.names[at]).is_some_and(|member| member.priority > 0)
        };
        let violation = if writers != [me] {
            "the new leader is not the only writable server"
        } else if !self.paused || self.hosts.iter().any(|host| host.patroni_runs || !host.reachable) {
            "a Patroni may still promote a member"
        } else if lease_expires {
            "the lease can end although no guard fences the primary"
        } else if self.sync_standby.is_some() && electable != Some(0) {
            "a standby is electable without proof that it has every acknowledged commit"
        } else if !self.sync_standby.is_none_or(stays_synchronous) {
            "commits would stop waiting for the synchronous standby"
        } else {
            return Ok(());
        };
        Err(violation.to_owned())
    }
}

#[test]
fn a_running_cluster_keeps_one_writer() {
    let check = Check::new();
    for_seeds(|seed| rounds(Rng::new(seed), |rng| check.advance(rng)));
}
