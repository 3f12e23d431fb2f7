//! The state of a trial, and its loop.

use super::client::Client;
use super::etcd::Etcd;
use super::network::rtt;
use super::queue::{Queue, Step};
use crate::cluster::{Cluster, Durations, Member};
use crate::rng::Rng;
use crate::run::Run;
use crate::world::enumerate::Bounds;
use crate::world::event::{Event, HostId};
use crate::world::postgres::Process;
use crate::world::{Setup, StepOutput, World};
use primacy_core::quorum::SyncStandbys;
use primacy_core::{Config, Incarnation, Input, Lsn, OpId};
use std::fmt::Write as _;
use std::sync::Arc;

/// A trial in progress. A clone continues exactly like the original. All times are in microseconds.
#[derive(Clone)]
pub(crate) struct Trial {
    pub(super) cluster: Arc<Cluster>,
    /// The cluster's durations while a fault is observed, and the defaults before and after, which are short.
    pub(super) durations: Durations,
    pub(super) run: Run,
    pub(super) rng: Rng,
    pub(super) queue: Queue,
    pub(super) etcd: Etcd,
    pub(super) hosts: Vec<HostState>,
    pub(super) client: Client,
    /// The time up to which the workload has written WAL.
    pub(super) written_until: u64,
    /// Whether a primary has prepared a planned shutdown, for which it leaves a well-filled WAL segment.
    pub(super) has_switched_segment: bool,
    /// The trace, if it was requested, and the time from which it counts.
    pub(super) trace: Option<(String, u64)>,
    output: StepOutput,
}

/// The state of a host's agent and replication connection that the world does not model.
#[derive(Clone, Default)]
pub(super) struct HostState {
    /// The time for which the agent's timer is queued.
    pub wake_at: Option<u64>,
    /// The etcd member in use, as a position in the agent's order of endpoints.
    pub endpoint: usize,
    /// How often the agent has left an endpoint after a timeout.
    pub rotations: usize,
    /// The time from which the connection to that member is usable.
    pub etcd_connected_at: u64,
    /// The arrival time of the last watch event.
    pub watched_at: u64,
    /// Whether the watch has to be opened again.
    pub watch_is_broken: bool,
    /// The arrival time of the last message to or from the guard.
    pub guard_at: u64,
    /// The time at which the last operation began.
    pub operated_at: u64,
    /// The earliest time of the next probe of PostgreSQL.
    pub look_at: u64,
    /// The last inquiry that has been started.
    pub last_inquiry: Option<(Incarnation, OpId)>,
    /// The standby's upstream, and the time from which WAL arrives.
    pub stream: Option<(HostId, u64)>,
    /// An upstream that has not noticed the loss of this standby, the position that it shows, and its timeout.
    pub dead_walsender: Option<(HostId, Lsn, u64)>,
    /// The standby's replication lag, without the network.
    pub lag: u64,
    /// The last time at which the host's WAL grew.
    pub wal_grew_at: u64,
    /// The synchronous standbys that the trace has last shown for this host.
    pub traced_standbys: SyncStandbys,
}

/// The core's settings in the world's units.
fn config(cluster: &Cluster, member: &Member) -> Arc<Config> {
    let mut config = member.config.clone();
    let bytes_per_second = cluster.workload.commits_per_second * cluster.workload.wal_bytes_per_commit;
    for limit in [&mut config.lag_bytes_max, &mut config.sync_lag_max] {
        *limit = limit.saturating_mul(1_000).div_ceil(bytes_per_second).min(1 << 60);
    }
    Arc::new(config)
}

impl Trial {
    /// Empty hosts on which no agent runs yet.
    pub(super) fn new(cluster: &Arc<Cluster>, seed: u64) -> Trial {
        let configs = cluster.members.iter().map(|member| config(cluster, member)).collect();
        let setup = Setup {
            configs,
            layout: cluster.layout(),
            instant: false,
            outside: false,
            bounds: Bounds::default(),
        };
        let (mut rng, mut queue) = (Rng::new(seed), Queue::default());
        queue.push(0, Step::Poll);
        Trial {
            cluster: Arc::clone(cluster),
            durations: Durations::default(),
            run: Run::checking(World::new(Arc::new(setup)), seed),
            etcd: Etcd::new(Arc::clone(cluster), &mut rng),
            rng,
            queue,
            hosts: vec![HostState::default(); cluster.members.len()],
            client: Client::default(),
            written_until: 0,
            has_switched_segment: false,
            trace: None,
            output: StepOutput::default(),
        }
    }

    pub(super) fn now(&self) -> u64 {
        self.run.world.now
    }

    pub(super) fn all_hosts(&self) -> std::ops::Range<HostId> {
        0..self.hosts.len() as HostId
    }

    pub(super) fn host(&mut self, host: HostId) -> &mut HostState {
        &mut self.hosts[usize::from(host)]
    }

    pub(super) fn rtt(&self, from: HostId, to: HostId) -> u64 {
        rtt(&self.cluster, from.into(), to.into())
    }

    /// The round trip to the most distant member that this host can reach.
    pub(super) fn longest_rtt(&self, from: HostId) -> u64 {
        self.all_hosts()
            .filter(|to| self.is_linked(from, *to))
            .map(|to| self.rtt(from, to))
            .max()
            .unwrap_or(0)
    }

    pub(super) fn after(&mut self, delay: u64, step: Step) {
        self.queue.push(self.now() + delay, step);
    }

    /// Whether an invariant has been violated.
    pub(super) fn has_failed(&self) -> bool {
        self.run.due().is_none()
    }

    /// Takes the steps of the next `duration` microseconds.
    pub(super) fn advance(&mut self, duration: u64) {
        let until = self.now() + duration;
        while let Some((at, step)) = self.queue.pop(until) {
            self.run.world.now = self.now().max(at);
            self.take(step);
            if self.has_failed() {
                return;
            }
        }
        self.run.world.now = until;
    }

    fn take(&mut self, step: Step) {
        match step {
            Step::World(Event::Probe(host)) => self.look(host),
            Step::World(Event::GuardFires(host)) if !self.is_guard_due(host) => {}
            Step::World(event) => self.apply(&event),
            Step::Poll => self.poll(),
            Step::Wake(host) => self.wake(host),
            Step::Etcd(host, id) => self.deliver_etcd_message(host, id),
            Step::Timeout(host, op) => self.time_out(host, op),
            Step::Answer(host, boot, id, answer) => self.change(|world, output| {
                world.host(host).boot == boot && world.step_node(host, Input::Answer(id, answer), output)
            }),
            Step::Connected(host) => self.connected(host),
        }
    }

    pub(super) fn apply(&mut self, event: &Event) {
        self.change(|world, output| world.apply(event, output));
    }

    pub(super) fn feed(&mut self, host: HostId, input: Input) {
        self.change(|world, output| world.feed_input(host, input, output));
    }

    /// Changes the world, schedules the consequences and checks the invariants. `action` returns whether it had an effect.
    pub(super) fn change(&mut self, action: impl FnOnce(&mut World, &mut StepOutput) -> bool) {
        let mut output = std::mem::take(&mut self.output);
        self.write_wal(&mut output);
        if action(&mut self.run.world, &mut output) {
            for (host, event) in &output.events {
                let member = self.run.world.setup.name(*host).clone();
                self.add_trace_line(format_args!("{member} {event}"));
            }
            self.start_inquiries(&mut output);
            output.possible.drain(..).for_each(|event| self.schedule(event));
            self.track_streams();
            self.observe_client();
            self.run.apply_external(self.now(), |_, checked| std::mem::swap(checked, &mut output));
        }
        output.clear();
        self.output = output;
    }

    /// Adds each change of a primary's synchronous standbys to the trace. The nodes emit no event for it.
    pub(super) fn trace_sync_standbys(&mut self) {
        if self.trace.is_none() {
            return;
        }
        for host in self.all_hosts() {
            let postgres = &self.run.world.hosts[usize::from(host)].postgres;
            let acks = postgres.acks.clone();
            if postgres.process != Process::Primary || acks.blocks_commits() {
                continue;
            }
            if std::mem::replace(&mut self.host(host).traced_standbys, acks.clone()) != acks {
                let member = self.cluster.members[usize::from(host)].name().to_owned();
                self.add_trace_line(format_args!("{member} synchronous standbys: {acks}"));
            }
        }
    }

    pub(super) fn add_trace_line(&mut self, line: std::fmt::Arguments<'_>) {
        let Some((trace, start)) = &mut self.trace else { return };
        let seconds = (self.run.world.now - *start) as f64 / 1e6;
        writeln!(trace, "{seconds:8.3}s {line}").expect("writing to a string");
    }
}
