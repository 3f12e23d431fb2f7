//! The agents' etcd clients: requests, timeouts, the change of endpoints, and watches.

use super::network::rtt;
use super::queue::Step;
use super::state::Trial;
use crate::world::event::{Event, Fault, HostId, MessageId};
use primacy_core::OpId;

/// The client's timeout for one etcd member while the cluster is fast, in microseconds.
const ATTEMPT_US: u64 = 350_000;

/// The round trips for a new connection to etcd.
const CONNECT_ROUND_TRIPS: u64 = 2;

/// The time that a request spends in the client and in etcd, without disk I/O, in microseconds.
const PROCESSING_US: u64 = 1_000;

/// The interval at which an agent tries to return to the etcd member on its own host, in microseconds.
const RETURN_US: u64 = 5_000_000;

impl Trial {
    fn local_member(&self, host: HostId) -> Option<usize> {
        self.cluster.etcd.iter().position(|member| member.member == Some(host.into()))
    }

    /// The etcd member that an agent uses. It begins with the member on its own host.
    fn endpoint(&self, host: HostId) -> usize {
        let position = self.hosts[usize::from(host)].endpoint;
        match self.local_member(host) {
            Some(local) if position == 0 => local,
            Some(local) if position <= local => position - 1,
            Some(_) | None => position,
        }
    }

    fn reaches_etcd(&self, host: HostId) -> bool {
        self.etcd.serves(host.into(), self.endpoint(host), self.now())
    }

    fn etcd_delay(&self, host: HostId) -> u64 {
        self.etcd.delay(host.into(), self.endpoint(host)) + PROCESSING_US / 2
    }

    /// The timeout of one attempt. It grows to the core's limit if etcd is slow, or once every member has timed out.
    fn attempt_timeout(&self, host: HostId) -> u64 {
        let usual = 2 * self.etcd_delay(host) + self.etcd.confirmation() + self.durations.etcd_write.max.0;
        let is_slow =
            usual > ATTEMPT_US / 2 || self.hosts[usize::from(host)].rotations >= self.cluster.etcd.len();
        let limit = self.run.world.setup.configs[usize::from(host)].store_timeout.0;
        if is_slow { limit } else { ATTEMPT_US.min(limit) }
    }

    pub(super) fn send_request(&mut self, host: HostId, id: MessageId, op: OpId, writes: bool) {
        let connects = self.hosts[usize::from(host)].etcd_connected_at.saturating_sub(self.now());
        self.after(self.attempt_timeout(host), Step::Timeout(host, op));
        if !self.reaches_etcd(host) {
            self.run.world.lose(id);
            return;
        }
        let disk = if writes { self.durations.etcd_write.draw(&mut self.rng) } else { 0 };
        self.after(connects + self.etcd_delay(host) + self.etcd.confirmation() + disk, Step::Etcd(host, id));
    }

    /// Sends a response, or an event of the watch, which delivers in order.
    pub(super) fn send_from_etcd(&mut self, host: HostId, id: MessageId, is_watch: bool) {
        let mut at = self.now() + self.etcd_delay(host);
        if is_watch {
            let state = self.host(host);
            if state.watch_is_broken {
                self.run.world.lose(id);
                return;
            }
            at = at.max(state.watched_at);
            state.watched_at = at;
        }
        self.queue.push(at, Step::Etcd(host, id));
    }

    pub(super) fn deliver_etcd_message(&mut self, host: HostId, id: MessageId) {
        if self.reaches_etcd(host) {
            self.apply(&Event::Deliver(id));
        } else if self.run.world.lose(id) {
            self.host(host).watch_is_broken = true;
        }
    }

    pub(super) fn time_out(&mut self, host: HostId, op: OpId) {
        let now = self.run.world.local(host);
        let mut waiting = self.run.world.host(host).waiting.iter_mut();
        let Some((_, until)) = waiting.find(|(id, _)| *id == op) else { return };
        *until = now;
        self.rotate(host);
        self.apply(&Event::Expire(host, op));
    }

    fn rotate(&mut self, host: HostId) {
        self.host(host).rotations += 1;
        self.connect_to_etcd(host, (self.hosts[usize::from(host)].endpoint + 1) % self.cluster.etcd.len());
    }

    /// Changes to the endpoint at `position` in the agent's order.
    pub(super) fn connect_to_etcd(&mut self, host: HostId, position: usize) {
        self.host(host).endpoint = position;
        let connects =
            CONNECT_ROUND_TRIPS * rtt(&self.cluster, host.into(), self.etcd.machine(self.endpoint(host)));
        let (now, state) = (self.now(), self.host(host));
        (state.etcd_connected_at, state.watch_is_broken) = (now + connects, true);
    }

    /// Opens a broken watch again, leaves an endpoint whose watch has been silent for two heartbeat intervals, and returns to
    /// the local member.
    pub(super) fn poll_etcd(&mut self, host: HostId) {
        let (now, state) = (self.now(), &self.hosts[usize::from(host)]);
        let silence = 2 * self.run.world.setup.configs[usize::from(host)].heartbeat_interval.0;
        let local = self.local_member(host).filter(|_| state.endpoint > 0 && now.is_multiple_of(RETURN_US));
        if local.is_some_and(|local| self.etcd.serves(host.into(), local, now)) {
            self.connect_to_etcd(host, 0);
        } else if self.reaches_etcd(host) {
            if state.watch_is_broken && now >= state.etcd_connected_at {
                self.host(host).watch_is_broken = false;
                self.apply(&Event::Fault(Fault::WatchBreaks(host)));
            }
        } else if now > (state.watched_at + silence).max(state.etcd_connected_at) + ATTEMPT_US {
            self.rotate(host);
        }
    }
}
