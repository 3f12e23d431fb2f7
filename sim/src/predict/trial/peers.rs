//! The agents' probes of PostgreSQL, and the answers to their inquiries.

use super::queue::Step;
use super::state::Trial;
use super::timing::{BRIEF_US, REQUEST_ROUND_TRIPS};
use super::wal::add_followers;
use crate::world::StepOutput;
use crate::world::event::{Event, HostId};
use primacy_core::Input;
use primacy_core::inquiry::{Answer, Inquiry};
use primacy_core::policy::retry::PROBE_AGENT_OFFSETS;

/// The interval at which an agent checks whether to probe PostgreSQL, in microseconds.
const POLL_US: u64 = 10_000;

/// The interval at which etcd and the hung-primary invariants are updated, in microseconds.
const SLOW_POLL_US: u64 = 50_000;

/// The intervals between two probes of PostgreSQL in microseconds: normally, and for [`FAST_PERIOD_US`] after an operation.
const LOOK_US: (u64, u64) = (1_000_000, 200_000);
const FAST_PERIOD_US: u64 = 5_000_000;

impl Trial {
    pub(super) fn poll(&mut self) {
        self.after(POLL_US, Step::Poll);
        let now = self.now();
        for host in self.all_hosts() {
            if !self.run.world.hosts[usize::from(host)].listens() {
                continue;
            }
            if now >= self.host(host).look_at {
                let state = self.host(host);
                state.look_at =
                    now + if now < state.operated_at + FAST_PERIOD_US { LOOK_US.1 } else { LOOK_US.0 };
                self.look(host);
            }
            if now.is_multiple_of(SLOW_POLL_US) {
                self.poll_etcd(host);
                self.run.record_successor(host);
                self.run.world.excuse_hang(host);
            }
        }
    }

    /// Probes PostgreSQL.
    pub(super) fn look(&mut self, host: HostId) {
        let dead_walsenders = self.dead_walsenders(host);
        if dead_walsenders.is_empty() {
            self.apply(&Event::Probe(host));
        } else if self.run.world.hosts[usize::from(host)].order.is_none() {
            let mut observation = self.run.world.observe(host);
            add_followers(&mut observation.instance, dead_walsenders);
            self.feed(host, Input::Instance(observation));
        }
    }

    /// Schedules the answers to the inquiries that the last step has opened.
    pub(super) fn start_inquiries(&mut self, output: &mut StepOutput) {
        for host in self.all_hosts() {
            while let Some(inquiry) =
                self.run.world.next_inquiry(host, &mut self.hosts[usize::from(host)].last_inquiry)
            {
                self.run.world.request_grant(host, &inquiry, output);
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
        let refuses = peer.is_some_and(|peer| {
            let machine = &world.hosts[usize::from(peer)];
            self.is_linked(host, peer) && machine.node().is_none() && !machine.postgres.hangs()
        });
        let timeout = inquiry.timeout.0;
        match world.answer(host, &inquiry.question) {
            Answer::ReplayBytes(_) => {
                (self.draw(BRIEF_US), Answer::ReplayBytes(self.cluster.workload.recovery_wal_bytes))
            }
            // The host refuses the last connection attempt.
            answer @ Answer::Liveness(false) if refuses => {
                ((PROBE_AGENT_OFFSETS[PROBE_AGENT_OFFSETS.len() - 1].0 + rtt).min(timeout), answer)
            }
            Answer::Liveness(answers) if !answers || request >= timeout => (timeout, Answer::Liveness(false)),
            answer if answer != Answer::Unknown && request < timeout => (request, answer),
            _ => (timeout, Answer::Unknown),
        }
    }
}
