//! The course of a trial: the start of the cluster, the fault and its measurement, and the repair.

use super::client::Writer;
use super::network::{Machine, site};
use super::state::Trial;
use super::wal::POSITION_US;
use crate::cluster::{Cluster, Durations};
use crate::invariants::Violation;
use crate::predict::fault::Fault as Kind;
use crate::run::panic_message;
use crate::world::event::{Event, Fault, HostId};
use crate::world::postgres::{Data, Process};
use primacy_core::{Lsn, Role, Span};
use std::panic::{self, AssertUnwindSafe};
use std::sync::Arc;

const SECOND_US: u64 = 1_000_000;

/// The interval at which a trial checks whether a phase is over, in microseconds.
const CHECK_US: u64 = 100_000;

/// How long a server must have acknowledged commits before an outage counts as over, in microseconds.
const STABLE_US: u64 = 2 * SECOND_US;

/// The time that a cluster gets to recover, in addition to its own timeouts, in microseconds.
const RECOVERY_US: u64 = 30 * SECOND_US;

/// The reason why writes do not resume without an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Intervention {
    /// No other member has the data.
    NoStandby,
    /// The remaining members cannot use etcd.
    NoEtcdQuorum,
    /// There is a primary, but its commits block.
    NoSynchronousStandby,
    /// The rules of the election exclude all remaining standbys.
    NoCandidate,
}

/// The result of one trial.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sample {
    /// The longest time without an acknowledged commit that survives, or the reason why writes did not resume.
    pub outage: Result<Span, Intervention>,
    /// The acknowledged commits that the new primary lacks or, without one, the best remaining member. `None` if no member
    /// remains.
    pub lost_commits: Option<u64>,
    /// The invariant that the trial violated, if any.
    pub violation: Option<Violation>,
    /// The trace; empty unless it was requested.
    pub trace: String,
}

impl Trial {
    /// Starts a cluster, and runs it until early failover is enabled, which takes a new agent at least `ttl`.
    ///
    /// # Errors
    /// If the cluster does not become healthy even without a fault.
    pub(crate) fn start(cluster: &Arc<Cluster>, seed: u64) -> Result<Trial, String> {
        let (mut trial, primary) = (Trial::new(cluster, seed), cluster.primary as HostId);
        let mut is_healthy = false;
        trial.catch_panic(|trial| {
            trial.apply(&Event::Fault(Fault::AgentStarts(primary)));
            trial.wait_for(|trial| {
                trial.run.world.hosts[cluster.primary].postgres.process == Process::Primary
            });
            for host in trial.all_hosts() {
                trial.hosts[usize::from(host)].lag = cluster.durations.replication_lag.draw(&mut trial.rng);
                trial.apply(&Event::Fault(Fault::AgentStarts(host)));
            }
            is_healthy = trial.wait_for(Trial::is_healthy);
            let (settled, config) = (trial.now(), &cluster.members[cluster.primary].config);
            // The fault can come at any point between two heartbeats.
            let delay = config.calm_after.max(config.ttl).0 + SECOND_US + trial.rng.between(0, config.ttl.0);
            trial.advance(delay);
            is_healthy &=
                trial.client.current().is_some_and(|(host, since)| host == primary && since <= settled);
        });
        match trial.has_failed().then(|| trial.run.end().violation).flatten() {
            Some(violation) => {
                Err(format!("seed {seed} violates an invariant before any fault: {violation}"))
            }
            None if is_healthy => Ok(trial),
            None => Err(format!(
                "the cluster is unstable even without a fault while etcd's leader is at {} (seed {seed}); an etcd request \
                 takes up to three round trips and must end within {}, so raise bootstrap.dcs.ttl or move etcd closer",
                cluster.sites[trial.etcd.leader().map_or(0, |leader| site(cluster, leader))],
                cluster.members[cluster.primary].config.store_timeout
            )),
        }
    }

    /// Injects a fault, leaves it in place until its outcome is known, and checks that the cluster recovers from it.
    pub(crate) fn finish(mut self, kind: Kind, with_trace: bool) -> Sample {
        let (mut outage, mut lost_commits) = (Ok(Span::ZERO), Some(0));
        self.catch_panic(|trial| {
            trial.durations = trial.cluster.durations.clone();
            let healthy_etcd = trial.etcd.clone();
            trial.place_etcd_leader(kind);
            let start = trial.now();
            trial.trace = with_trace.then(|| (String::new(), start));
            trial.trace_sync_standbys();
            let description = kind.description(&trial.cluster);
            trial.add_trace_line(format_args!("! {description}"));
            let removed = trial.inject(kind);
            trial.wait_for(|trial| trial.has_settled(start));
            (outage, lost_commits) = trial.measure(kind, start, &removed);
            trial.add_trace_line(format_args!("! the fault is repaired"));
            trial.durations = Durations::default();
            trial.repair(healthy_etcd);
            if !trial.wait_for(Trial::is_healthy) {
                let what = "progress: the cluster is not healthy after the fault was repaired".to_owned();
                trial.run.record_violation(Violation { id: "I10", what });
            }
        });
        let violation = self.has_failed().then(|| self.run.end().violation).flatten();
        Sample { outage, lost_commits, violation, trace: self.trace.unwrap_or_default().0 }
    }

    /// A panic, such as a failed assertion in a node, counts as a violation.
    fn catch_panic(&mut self, action: impl FnOnce(&mut Trial)) {
        if let Err(panic) = panic::catch_unwind(AssertUnwindSafe(|| action(self))) {
            self.run.record_violation(Violation { id: "assertion", what: panic_message(panic.as_ref()) });
        }
    }

    /// Whether the fault at `start` has had its whole effect. The old primary may keep serving until its lease ends.
    fn has_settled(&self, start: u64) -> bool {
        let ttl = self.cluster.members[self.cluster.primary].config.ttl;
        let has_moved = self.client.last_host() != Some(self.cluster.primary as HostId);
        self.is_stable()
            && (has_moved || self.now() > start + ttl.0 + self.durations.checkpoint.max.0 + STABLE_US)
    }

    /// Advances until `condition` holds, and returns false if it does not within all of the cluster's timeouts.
    fn wait_for(&mut self, condition: impl Fn(&Trial) -> bool) -> bool {
        let config = &self.cluster.members[self.cluster.primary].config;
        let limit =
            RECOVERY_US + 3 * config.ttl.0 + 2 * config.health_age.0 + self.durations.longest_failover().0;
        let end = self.now() + limit;
        while !condition(self) {
            if self.now() >= end || self.has_failed() {
                return false;
            }
            self.advance(CHECK_US);
        }
        true
    }

    fn is_stable(&self) -> bool {
        self.client.current().is_some_and(|(_, since)| self.now() >= since + STABLE_US)
    }

    /// Whether one member acknowledges commits and all others stream.
    fn is_healthy(&self) -> bool {
        let world = &self.run.world;
        let Some((primary, _)) = self.client.current().filter(|_| self.is_stable()) else { return false };
        self.all_hosts().all(|host| {
            world.hosts[usize::from(host)].running().is_some_and(|node| match node.role() {
                Role::Standby => self.upstream(host).is_some(),
                _ => host == primary && node.is_primary(world.local(host)),
            })
        })
    }

    fn data(&self, host: HostId) -> Option<&Data> {
        self.run.world.hosts[usize::from(host)].postgres.data.as_ref()
    }

    /// This host, if it acknowledges commits.
    fn writer(&self, host: HostId) -> Option<Writer> {
        if !self.accepts_writes(host) || self.client.unreachable == Some(host) {
            return None;
        }
        let (world, mut latency) = (&self.run.world, 0);
        let acks = &world.hosts[usize::from(host)].postgres.acks;
        if let Some(last) = acks.needed.checked_sub(1) {
            let counts = |it: &HostId| {
                self.upstream(*it) == Some(host) && acks.members.contains(world.setup.name(*it))
            };
            let mut times: Vec<_> =
                self.all_hosts().filter(counts).map(|standby| self.rtt(host, standby)).collect();
            times.sort_unstable();
            latency = *times.get(last)?;
        }
        Some(Writer { host, timeline: *self.data(host)?.timeline()?, latency })
    }

    /// Records whether commits are acknowledged now.
    pub(super) fn observe_client(&mut self) {
        self.trace_sync_standbys();
        let writer = self.all_hosts().find_map(|host| self.writer(host));
        let hosts = &self.run.world.hosts;
        let postgres = |host: HostId| &hosts[usize::from(host)].postgres;
        self.client.disconnected |=
            self.client.last_host().is_some_and(|it| postgres(it).process == Process::Down);
        let end_of = |host| postgres(host).data.as_ref().map_or(Lsn(0), |data| data.end);
        self.client.observe(self.run.world.now, writer, end_of);
    }

    /// The outage and the loss since `start`.
    fn measure(
        &mut self,
        kind: Kind,
        start: u64,
        removed: &[Machine],
    ) -> (Result<Span, Intervention>, Option<u64>) {
        let reconnect = self.durations.client_reconnect.draw(&mut self.rng);
        if let Some(data) =
            self.client.current().filter(|_| self.is_stable()).and_then(|(host, _)| self.data(host))
        {
            return (
                Ok(Span(self.client.outage(start, data, POSITION_US, reconnect))),
                Some(self.lost_commits(data)),
            );
        }
        let remaining: Vec<_> =
            self.all_hosts().filter(|host| !removed.contains(&usize::from(*host))).collect();
        let least = remaining.iter().filter_map(|host| Some(self.lost_commits(self.data(*host)?))).min();
        let is_primary = |host: &HostId| {
            let postgres = &self.run.world.hosts[usize::from(*host)].postgres;
            postgres.process == Process::Primary && !postgres.hangs()
        };
        let reason = if remaining.is_empty() {
            Intervention::NoStandby
        } else if self.etcd.is_unavailable() {
            Intervention::NoEtcdQuorum
        } else if remaining.iter().any(is_primary) {
            Intervention::NoSynchronousStandby
        } else if self.hosts.len() == 1 {
            Intervention::NoStandby
        } else {
            Intervention::NoCandidate
        };
        // Members behind a partition keep their data.
        let is_partition = matches!(kind, Kind::PrimaryPartition | Kind::SitePartition(_));
        (Err(reason), least.or(is_partition.then_some(0)))
    }

    /// The acknowledged commits that this data directory lacks.
    fn lost_commits(&self, data: &Data) -> u64 {
        let positions = self.run.world.record.acknowledged.iter().map(|((epoch, by), end)| {
            let start = self.run.world.record.promotions.get(epoch).map_or(Lsn(0), |timeline| timeline.start);
            end.0.saturating_sub(data.reaches(*epoch, *by).unwrap_or(start).0)
        });
        (positions.sum::<u64>() * POSITION_US * self.cluster.workload.commits_per_second).div_ceil(SECOND_US)
    }
}
