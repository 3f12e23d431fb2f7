//! The Raft group behind the simulated store: which member leads, whom it can serve, and how long a commit takes.

use super::network::{Machine, etcd_machine, machines, rtt};
use crate::cluster::Cluster;
use crate::rng::Rng;
use primacy_core::policy::etcd::timing::Timeouts;
use std::sync::Arc;

#[derive(Clone)]
pub(super) struct Etcd {
    cluster: Arc<Cluster>,
    timeouts: Timeouts,
    /// The members that do not run.
    stopped: Vec<usize>,
    /// The machines whose etcd traffic reaches only each other.
    isolated: Vec<Machine>,
    /// The present or next leader; `None` without a quorum.
    leader: Option<usize>,
    /// The end of the last election, in microseconds.
    elected_at: u64,
}

impl Etcd {
    pub(super) fn new(cluster: Arc<Cluster>, rng: &mut Rng) -> Etcd {
        let mut timeouts = Timeouts::DEFAULT;
        if cluster.managed_etcd {
            let sites = || cluster.etcd.iter().map(|member| member.site);
            let slowest = sites().flat_map(|from| sites().map(move |to| (from, to)));
            let slowest = slowest.map(|(from, to)| cluster.rtt[from][to]).max().unwrap_or_default();
            timeouts = Timeouts::suited_to(slowest, cluster.durations.etcd_write.max);
        } else {
            timeouts.election.0 = cluster.durations.etcd_election_timeout.draw(rng);
        }
        let leader = Some(rng.between(0, cluster.etcd.len() as u64 - 1) as usize);
        let (is_managed, primary) = (cluster.managed_etcd, cluster.primary);
        let mut etcd =
            Etcd { cluster, timeouts, stopped: Vec::new(), isolated: Vec::new(), leader, elected_at: 0 };
        // The agents keep the leader of managed etcd off the primary's host.
        etcd.move_leader(rng, |machine| !is_managed || machine != primary);
        etcd
    }

    fn members(&self) -> std::ops::Range<usize> {
        0..self.cluster.etcd.len()
    }

    pub(super) fn machine(&self, member: usize) -> Machine {
        etcd_machine(&self.cluster, member)
    }

    /// The leader's machine.
    pub(super) fn leader(&self) -> Option<Machine> {
        self.leader.map(|leader| self.machine(leader))
    }

    /// Moves the leadership to a member on a machine that is `wanted`, unless it is there already or none exists.
    pub(super) fn move_leader(&mut self, rng: &mut Rng, wanted: impl Fn(Machine) -> bool) {
        let members: Vec<_> = self.members().filter(|member| wanted(self.machine(*member))).collect();
        if !members.is_empty() && !self.leader().is_some_and(&wanted) {
            self.leader = Some(members[rng.between(0, members.len() as u64 - 1) as usize]);
        }
    }

    /// Stops the members on these machines.
    pub(super) fn stop(&mut self, machines: &[Machine], now: u64, rng: &mut Rng) {
        self.stopped = self.members().filter(|member| machines.contains(&self.machine(*member))).collect();
        self.elect(now, rng);
    }

    /// Cuts the etcd traffic between these machines and all others.
    pub(super) fn isolate(&mut self, machines: &[Machine], now: u64, rng: &mut Rng) {
        self.isolated = machines.to_vec();
        self.elect(now, rng);
    }

    fn reaches(&self, from: Machine, member: usize) -> bool {
        !self.stopped.contains(&member)
            && self.isolated.contains(&from) == self.isolated.contains(&self.machine(member))
    }

    /// The round trip from a member to the nearest majority, in microseconds; `None` if it reaches none.
    fn majority_rtt(&self, member: usize) -> Option<u64> {
        let from = self.machine(member);
        let reached = self.members().filter(|other| self.reaches(from, member) && self.reaches(from, *other));
        let mut times: Vec<_> = reached.map(|other| rtt(&self.cluster, from, self.machine(other))).collect();
        times.sort_unstable();
        times.get(self.members().len() / 2).copied()
    }

    /// Replaces a leader that has lost its majority. Each follower waits for one to two election timeouts, counted in
    /// heartbeats from the last one that it received. The first then needs a pre-vote and a vote.
    fn elect(&mut self, now: u64, rng: &mut Rng) {
        if self.leader.is_some_and(|leader| self.majority_rtt(leader).is_some()) {
            return;
        }
        let Timeouts { heartbeat, election } = self.timeouts;
        let candidates = self.members().filter_map(|member| {
            let votes = 2 * self.majority_rtt(member)? + self.cluster.durations.etcd_write.draw(rng);
            let waits = rng.between(election.0, 2 * election.0).saturating_sub(heartbeat.0);
            Some((now + waits + votes, member))
        });
        let winner = candidates.min();
        (self.elected_at, self.leader) = winner.map_or((now, None), |(at, member)| (at, Some(member)));
    }

    /// Whether an agent on `machine` can use the member `endpoint` now.
    pub(super) fn serves(&self, machine: Machine, endpoint: usize, now: u64) -> bool {
        let has_leader = self.leader.is_some_and(|leader| self.reaches(machine, leader));
        has_leader && now >= self.elected_at && self.reaches(machine, endpoint)
    }

    /// The one-way delay between an agent and the leader, through `endpoint`, in microseconds.
    pub(super) fn delay(&self, machine: Machine, endpoint: usize) -> u64 {
        let endpoint = self.machine(endpoint);
        (rtt(&self.cluster, machine, endpoint)
            + rtt(&self.cluster, endpoint, self.leader().unwrap_or(endpoint)))
            / 2
    }

    /// The time that the leader needs to confirm a read or a write with a majority, without disk I/O, in microseconds.
    pub(super) fn confirmation(&self) -> u64 {
        self.leader.and_then(|leader| self.majority_rtt(leader)).unwrap_or(0)
    }

    /// Whether no machine outside the isolated ones can use etcd.
    pub(super) fn is_unavailable(&self) -> bool {
        let mut outside = machines(&self.cluster).filter(|machine| !self.isolated.contains(machine));
        !self.leader.is_some_and(|leader| outside.any(|machine| self.reaches(machine, leader)))
    }
}
