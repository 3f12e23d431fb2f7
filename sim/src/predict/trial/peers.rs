//! The agents' pollers: probes of PostgreSQL and of the leader, failsafe requests, and queries for a successor.

use super::queue::Step;
use super::state::Trial;
use super::timing::{BRIEF_US, REQUEST_ROUND_TRIPS};
use super::wal::add_followers;
use crate::world::event::{Event, HostId};
use primacy_core::inquiry::{Answer, Inquiry};
use primacy_core::policy::retry::{
    FAILSAFE_DELAY, POLL_INTERVAL, PROBE_AGENT_OFFSETS, PROBE_DELAY, PROBE_INTERVAL, PROBE_TIMEOUT,
};
use primacy_core::{Input, ProbeResult};

/// The interval at which an agent checks whether to probe the leader, in microseconds.
const POLL_US: u64 = 10_000;

/// The intervals between two probes of PostgreSQL in microseconds: normally, and for [`FAST_PERIOD_US`] after an operation.
const LOOK_US: (u64, u64) = (1_000_000, 200_000);
const FAST_PERIOD_US: u64 = 5_000_000;

/// The shortest time between two queries for a successor, in microseconds.
const QUERY_US: u64 = 500_000;

impl Trial {
    pub(super) fn poll(&mut self) {
        self.after(POLL_US, Step::Poll);
        let now = self.now();
        for host in self.all_hosts() {
            if !self.run.world.hosts[usize::from(host)].listens() {
                continue;
            }
            self.probe_leader(host);
            if now >= self.host(host).look_at {
                let state = self.host(host);
                state.look_at =
                    now + if now < state.operated_at + FAST_PERIOD_US { LOOK_US.1 } else { LOOK_US.0 };
                self.look(host);
            }
            if now.is_multiple_of(POLL_INTERVAL.0) {
                self.poll_etcd(host);
                self.request_grants(host);
                self.start_query(host);
            }
        }
    }

    /// Probes PostgreSQL.
    pub(super) fn look(&mut self, host: HostId) {
        let dead_walsenders = self.dead_walsenders(host);
        if dead_walsenders.is_empty() {
            self.apply(&Event::Look(host));
        } else if self.run.world.hosts[usize::from(host)].order.is_none() {
            let mut observation = self.run.world.observe(host);
            add_followers(&mut observation.instance, dead_walsenders);
            self.feed(host, Input::Instance(observation));
        }
    }

    /// Schedules the answers to the inquiries that the last step has opened.
    pub(super) fn start_inquiries(&mut self) {
        for host in self.all_hosts() {
            while let Some(inquiry) =
                self.run.world.next_inquiry(host, &mut self.hosts[usize::from(host)].last_inquiry)
            {
                let (takes, answer) = self.answer(host, &inquiry);
                let boot = self.run.world.host(host).boot;
                self.after(takes, Step::Answer(host, boot, inquiry.id, answer));
            }
        }
    }

    /// The time that an inquiry takes, and its answer.
    fn answer(&mut self, host: HostId, inquiry: &Inquiry) -> (u64, Answer) {
        let world = &self.run.world;
        let peer = inquiry.question.peer().and_then(|name| world.setup.host(name));
        let rtt = peer.map_or_else(|| self.longest_rtt(host), |peer| self.rtt(host, peer));
        let request = REQUEST_ROUND_TRIPS * rtt;
        match world.answer(host, &inquiry.question) {
            Answer::ReplayBytes(_) => {
                (self.draw(BRIEF_US), Answer::ReplayBytes(self.cluster.workload.recovery_wal_bytes))
            }
            Answer::Unknown => (inquiry.timeout.0, Answer::Unknown),
            answer => (request, answer),
        }
    }

    fn probe_leader(&mut self, host: HostId) {
        let (world, now) = (&self.run.world, self.now());
        let node = world.hosts[usize::from(host)]
            .running()
            .filter(|_| now >= self.hosts[usize::from(host)].probe_at);
        let asked = world.local(host);
        let Some(target) = node.and_then(|node| node.probe_target(asked - PROBE_DELAY)) else { return };
        let Some(leader) = world.setup.host(&target.holder) else { return };
        let (machine, rtt) = (&world.hosts[usize::from(leader)], self.rtt(host, leader));
        let (takes, answered) = if world.can_reach_leader(host) == Some(true) {
            (REQUEST_ROUND_TRIPS * rtt, true)
        } else if self.is_linked(host, leader) && machine.node().is_none() && !machine.postgres.hangs() {
            // The host refuses the last connection attempt.
            (PROBE_AGENT_OFFSETS[PROBE_AGENT_OFFSETS.len() - 1].0 + rtt, false)
        } else {
            (PROBE_TIMEOUT.0, false)
        };
        let (takes, answered) = (takes.min(PROBE_TIMEOUT.0), answered && takes < PROBE_TIMEOUT.0);
        self.host(host).probe_at = now + takes + PROBE_INTERVAL.0;
        self.after(takes, Step::Probed(host, ProbeResult { epoch: target.epoch, asked, answered }));
    }

    fn request_grants(&mut self, host: HostId) {
        let (world, now) = (&self.run.world, self.now());
        let Some(node) = world.hosts[usize::from(host)].running() else { return };
        let time = if node.is_in_failsafe() { world.local(host) } else { world.local(host) - FAILSAFE_DELAY };
        if now >= self.hosts[usize::from(host)].plead_at && node.failsafe_request(time).is_some() {
            // New requests replace those in flight, so wait for their answers.
            self.host(host).plead_at = now + REQUEST_ROUND_TRIPS * self.longest_rtt(host) + POLL_US;
            self.apply(&Event::Plead(host));
        }
    }

    fn start_query(&mut self, host: HostId) {
        let (world, now) = (&self.run.world, self.now());
        let machine = &world.hosts[usize::from(host)];
        let Some(node) = machine.running().filter(|_| now >= self.hosts[usize::from(host)].query_at) else {
            return;
        };
        if !node.peers_to_query(world.local(host), 0).is_empty() {
            self.host(host).query_at = now + QUERY_US;
            self.after(REQUEST_ROUND_TRIPS * self.longest_rtt(host), Step::Queried(host));
        } else if machine.postgres.hangs() {
            // The hung-primary invariant needs to know whether a successor exists.
            self.finish_query(host);
        }
    }

    pub(super) fn finish_query(&mut self, host: HostId) {
        self.run.record_successor(host);
        self.change(|world, output| world.query_peers(host, output));
    }
}
