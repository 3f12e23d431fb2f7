//! The workload's WAL and its way to the standbys.

use super::queue::Step;
use super::state::Trial;
use crate::world::StepOutput;
use crate::world::event::{Event, HostId, Site};
use primacy_core::instance::{Instance, Op};
use primacy_core::policy::sites::{Home, UNREACHABLE_AFTER, WATCH_INTERVAL};
use primacy_core::quorum::SyncStandbys;
use primacy_core::{Lsn, Name};

/// The time that one WAL position stands for, in microseconds.
pub(super) const POSITION_US: u64 = 1_000;

/// The `wal_sender_timeout` that the agent sets for its standbys, in microseconds.
const WALSENDER_TIMEOUT_US: u64 = 5_000_000;

/// The round trips from a standby's first packet to its first WAL: TCP, `SSLRequest`, the startup message, two for SCRAM,
/// `IDENTIFY_SYSTEM` and `START_REPLICATION`.
const CONNECT_ROUND_TRIPS: u64 = 7;

/// The further round trips for a new timeline: `TIMELINE_HISTORY`, the end of the old stream, `IDENTIFY_SYSTEM`,
/// `START_REPLICATION`, and a second copy of the segment.
const TIMELINE_ROUND_TRIPS: u64 = 5;

/// The size of a WAL segment, in units of TCP's initial window of 14.6 kB.
const SEGMENT_WINDOWS: u64 = 1_150;

/// The used part of a segment, in the same units, beyond which a planned shutdown begins with a new one.
const SWITCH_WINDOWS: u64 = SEGMENT_WINDOWS / 8;

/// Adds standbys to those that a primary reports.
pub(super) fn add_followers(instance: &mut Instance, standbys: Vec<(Name, Lsn)>) {
    if let Instance::Primary { followers, .. } = instance {
        followers.extend(standbys);
    }
}

impl Trial {
    pub(super) fn is_linked(&self, host: HostId, other: HostId) -> bool {
        self.run.world.passes(Site::Host(host), Site::Host(other))
    }

    /// Whether clients can write WAL on this host. A shutdown ends their sessions when it begins.
    pub(super) fn accepts_writes(&self, host: HostId) -> bool {
        let machine = &self.run.world.hosts[usize::from(host)];
        let postgres = &machine.postgres;
        postgres.can_acknowledge()
            && machine.awake()
            && !postgres.hangs()
            && !machine.order.as_ref().is_some_and(|(_, operation)| operation.op == Op::Stop)
            && (postgres.acks.needed == 0 || postgres.acks != SyncStandbys::block_commits())
    }

    /// The upstream from which this standby receives WAL now.
    pub(super) fn upstream(&self, host: HostId) -> Option<HostId> {
        let (upstream, since) = self.hosts[usize::from(host)].stream?;
        (since <= self.now()).then_some(upstream)
    }

    fn wal_end(&self, host: HostId) -> Lsn {
        self.run.world.hosts[usize::from(host)].postgres.data.as_ref().map_or(Lsn(0), |data| data.end)
    }

    /// Catches up with the WAL that was written and received since the last step.
    pub(super) fn write_wal(&mut self, output: &mut StepOutput) {
        let now = self.now();
        let positions = now / POSITION_US - self.written_until / POSITION_US;
        self.written_until = now;
        if positions == 0 {
            return;
        }
        for host in self.all_hosts() {
            if self.accepts_writes(host)
                && let Some(data) = &mut self.run.world.host(host).postgres.data
            {
                data.end.0 += positions - 1;
                self.run.world.apply(&Event::Commit(host), output);
                self.host(host).wal_grew_at = now;
            }
        }
        self.all_hosts().for_each(|host| self.receive_wal(host, output));
        output.possible.clear();
    }

    fn receive_wal(&mut self, host: HostId, output: &mut StepOutput) {
        let Some(upstream) = self.upstream(host) else { return };
        let delay = self.rtt(upstream, host) / 2 + self.hosts[usize::from(host)].lag;
        let grew_at = self.hosts[usize::from(upstream)].wal_grew_at;
        let in_flight = (grew_at + delay).saturating_sub(self.now()).div_ceil(POSITION_US);
        let (received, world) = (self.wal_end(host), &mut self.run.world);
        let Some(data) = &mut world.host(upstream).postgres.data else { return };
        let (end, first) = (data.end, data.timeline().map_or(0, |timeline| timeline.start.0 + 1));
        // The world replicates all WAL at once, so hide the part that is still under way.
        data.end = Lsn(end.0.saturating_sub(in_flight).max(first).max(received.0)).min(end);
        let grew = world.apply(&Event::Replicate(host), output);
        world.host(upstream).postgres.data.iter_mut().for_each(|data| data.end = end);
        if grew {
            world.acknowledge(upstream);
            self.host(host).wal_grew_at = self.now();
        }
    }

    /// Notices replication connections that have become possible or have broken.
    pub(super) fn track_streams(&mut self) {
        for host in self.all_hosts() {
            let before = self.hosts[usize::from(host)].stream.map(|(upstream, _)| upstream);
            let after = self.run.world.streams(host);
            if before == after {
                continue;
            }
            // Without a connection reset, the walsender lasts until its timeout.
            let silent = before.filter(|upstream| !self.is_linked(host, *upstream));
            let dead_walsender = silent.map(|upstream| {
                let noticed_at = self.now() + self.time_to_notice(upstream, host);
                (upstream, self.wal_end(host), noticed_at)
            });
            let stream = after.map(|upstream| {
                let takes = self.durations.start_replication.draw(&mut self.rng);
                (
                    upstream,
                    self.now()
                        + takes
                        + self.round_trips_to_stream(host, upstream) * self.rtt(host, upstream),
                )
            });
            if let Some((_, at)) = stream {
                self.queue.push(at, Step::Connected(host));
            }
            let state = self.host(host);
            (state.stream, state.dead_walsender) = (stream, dead_walsender);
        }
    }

    /// The time after which the agent of `upstream` counts a silent standby as disconnected. It asks a remote standby's host at
    /// its next probe.
    fn time_to_notice(&mut self, upstream: HostId, standby: HostId) -> u64 {
        let setup = &self.run.world.setup;
        let sites = setup.sites().unwrap_or_default();
        if Home::of(&sites, setup.name(upstream)).is_some_and(|home| home.replaces_early(setup.name(standby)))
        {
            UNREACHABLE_AFTER.0 + self.rng.between(0, WATCH_INTERVAL.0)
        } else {
            WALSENDER_TIMEOUT_US
        }
    }

    /// The round trips until a new replication connection has caught up. A stream begins at the start of the current segment,
    /// and TCP doubles its window with each round trip.
    fn round_trips_to_stream(&mut self, host: HostId, upstream: HostId) -> u64 {
        let timeline =
            |host: HostId| self.run.world.hosts[usize::from(host)].postgres.data.as_ref()?.timeline();
        let switch = if timeline(host) == timeline(upstream) { 0 } else { TIMELINE_ROUND_TRIPS };
        let mut windows = self.rng.between(1, SEGMENT_WINDOWS);
        if self.has_switched_segment && windows > SWITCH_WINDOWS {
            windows = 1;
        }
        CONNECT_ROUND_TRIPS + switch + u64::from(windows.ilog2())
    }

    /// Receives the first WAL, which the upstream's agent then sees.
    pub(super) fn connected(&mut self, host: HostId) {
        let Some(upstream) = self.upstream(host) else { return };
        self.apply(&Event::Replicate(host));
        self.change(|_, _| true);
        self.after(self.rtt(host, upstream) / 2, Step::World(Event::Probe(upstream)));
    }

    /// The lost standbys that this host's PostgreSQL still reports as streaming.
    pub(super) fn dead_walsenders(&self, host: HostId) -> Vec<(Name, Lsn)> {
        let standbys = self.all_hosts().filter_map(|standby| {
            let (upstream, end, until) = self.hosts[usize::from(standby)].dead_walsender?;
            (upstream == host && self.now() < until)
                .then(|| (self.run.world.setup.name(standby).clone(), end))
        });
        standbys.collect()
    }
}
