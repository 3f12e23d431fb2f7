//! The definition of a world, and the cluster that is built from it.

use super::initial::healthy;
use crate::canon::canonicalise;
use crate::step::{Next, Step, next};
use primacy_core::{Config, Span};
use primacy_sim::world::enumerate::{Bounds, EventCounts};
use primacy_sim::world::event::{Event, Fault, HostId};
use primacy_sim::world::host::Host;
use primacy_sim::world::layout::Layout;
use primacy_sim::world::{Setup, StepOutput, World};
use std::sync::Arc;

/// The definition of a world: its cluster, initial state and allowed faults.
#[derive(Clone, Copy)]
pub(crate) struct WorldSpec {
    /// The name on the command line and in `states.txt`.
    pub name: &'static str,
    /// The question that the world checks.
    pub question: &'static str,
    /// The limits of the world: the faults that it rules out or bounds.
    pub limits: &'static str,
    /// Whether the world is explored only with `--full` or by name.
    pub long: bool,
    /// Whether liveness is checked. Two machines with the same member name never form a healthy cluster.
    pub checks_liveness: bool,
    /// The number of hosts.
    pub hosts: usize,
    /// Each host's configuration in ticks, for a world of a user's cluster. If empty, all hosts have the same one.
    pub members: &'static [Config],
    /// The members' sites and `replicatefrom` tags.
    pub layout: Layout,
    /// The host whose agent is already running when `prepare` is called.
    pub bootstraps: Option<HostId>,
    /// Adjusts each node's configuration.
    pub configure: fn(&mut Config),
    /// Brings an empty world into the initial state.
    pub prepare: fn(&mut World),
    /// The faults that may occur.
    pub bounds: fn() -> Bounds,
    /// Whether, in this state of the first host, its TTL may be doubled or halved in place.
    pub may_change_ttl: fn(&Host) -> bool,
    /// Whether, in this state of a host, it may turn synchronous mode off or on in place.
    pub may_change_mode: fn(&Host) -> bool,
    /// Faults that happen together, at any moment and before any other fault. They count as one fault.
    pub outage: &'static [Fault],
    /// Removes enabled events that [`Bounds`] cannot rule out.
    pub restrict: fn(&World, &mut Vec<Event>),
    /// Situations that the search must reach, so that a world in which nothing happens does not pass.
    pub goals: &'static [Goal],
    /// Situations that are reported as reachable or unreachable. Neither answer fails the world.
    pub queries: &'static [Goal],
}

/// The values that a world has unless it sets its own: a healthy cluster of two hosts with default settings.
pub(crate) const DEFAULT: WorldSpec = WorldSpec {
    name: "",
    question: "",
    limits: "",
    long: false,
    checks_liveness: true,
    hosts: 2,
    members: &[],
    layout: Layout::FLAT,
    bootstraps: None,
    configure: |_| {},
    prepare: healthy,
    bounds: Bounds::default,
    may_change_ttl: |_| false,
    may_change_mode: |_| false,
    outage: &[],
    restrict: |_, _| {},
    goals: &[],
    queries: &[],
};

/// A situation that some transition of a world must reach.
pub(crate) struct Goal {
    /// A description for reports.
    pub name: &'static str,
    /// Whether a transition reaches it.
    pub is_reached: fn(&Step<'_>) -> bool,
}

/// With more hosts, late answers make a world too large.
const LATE_ANSWERS_HOSTS_MAX: usize = 3;

pub(super) const NAMES: [&str; 7] = ["a", "b", "c", "d", "e", "f", "g"];

/// A configuration in ticks, with just enough resolution to separate the moments that matter. A heartbeat is
/// sent on every tick. The kill deadline is two ticks after the last committed one, the guard may need one
/// more tick, and the lease expires after five. A clock loses at most one tick in that time. The margin is
/// one tick larger, because ticks are whole numbers and intervals that touch count as overlapping.
pub(crate) fn ticks(me: &str) -> Config {
    let tick = Span(1);
    Config {
        drift: tick,
        stop_budget: tick,
        heartbeat_interval: tick,
        store_timeout: tick,
        retry_after: tick,
        retry_longest: tick,
        demote_lead: Span::ZERO,
        election_window: tick,
        handover_timeout: tick,
        start_timeout: tick.times(3),
        stop_timeout: tick.times(3),
        instance_timeout: tick.times(3),
        clone_timeout: tick.times(3),
        restarts_max: 1,
        lag_bytes_max: 100,
        health_age: Span::ZERO,
        calm_after: Span::ZERO,
        ..Config::new(me.into(), tick.times(5))
    }
}

impl WorldSpec {
    /// The member name of a host.
    pub(crate) fn name_of(&self, host: u8) -> &'static str {
        NAMES[usize::from(host)]
    }

    fn setup(&self, mut bounds: Bounds) -> Arc<Setup> {
        bounds.late_answers &= self.hosts <= LATE_ANSWERS_HOSTS_MAX;
        let configs = (0..self.hosts).map(|host| {
            let mut config = self.members.get(host).cloned().unwrap_or_else(|| ticks(NAMES[host]));
            (self.configure)(&mut config);
            config.crash_failover |= config.suspect_after > Span::ZERO;
            Arc::new(config)
        });
        Arc::new(Setup {
            configs: configs.collect(),
            layout: self.layout,
            instant: true,
            outside: false,
            bounds,
        })
    }

    /// The events that are enabled in a state of this world.
    pub(crate) fn events(&self, state: &World) -> Vec<Event> {
        let (mut events, first) = (state.events(), &state.hosts[0]);
        if events.is_empty() {
            return events;
        }
        if first.listens() && (self.may_change_ttl)(first) {
            events.push(Event::Fault(Fault::TtlChanged(0)));
        }
        // A frozen agent reads its configuration only after it has resumed.
        let changes = |machine: &Host| {
            (self.may_change_mode)(machine) && (machine.listens() || machine.node().is_none())
        };
        let changing = (0..).zip(&state.hosts).filter(|(_, machine)| changes(machine));
        events.extend(changing.map(|(host, _)| Event::Fault(Fault::ModeChanged(host))));
        if let Some(outage) = self.outage.first().filter(|_| state.spent.faults == 0) {
            events.retain(|event| !matches!(event, Event::Stall(_) | Event::Fault(_)));
            events.push(Event::Fault(*outage));
        }
        (self.restrict)(state, &mut events);
        events
    }

    /// The faults that happen in the same step as this event.
    pub(crate) fn simultaneous(&self, state: &World, event: &Event) -> &'static [Fault] {
        match self.outage {
            [first, rest @ ..] if state.spent.faults == 0 && *event == Event::Fault(*first) => rest,
            _ => &[],
        }
    }

    /// Applies an event to a clone of a state of this world.
    pub(crate) fn next(&self, state: &World, event: &Event) -> Next {
        next(state, event, self.simultaneous(state, event))
    }

    /// The goals, followed by the queries.
    pub(crate) fn situations(&self) -> impl Iterator<Item = &'static Goal> + use<> {
        self.goals.iter().chain(self.queries)
    }

    /// The situations that a step reaches: one bit for each, in the order of [`situations`](Self::situations).
    pub(crate) fn reached_by(&self, step: &Step<'_>) -> u32 {
        (0..)
            .zip(self.situations())
            .fold(0, |bits, (at, goal)| bits | u32::from((goal.is_reached)(step)) << at)
    }

    /// The initial state, in canonical form.
    pub(crate) fn initial_state(&self) -> World {
        let mut world = self.without_bounds(&World::new(self.setup(Bounds::default())));
        if let Some(host) = self.bootstraps {
            world.apply(&Event::Fault(Fault::AgentStarts(host)), &mut StepOutput::default());
        }
        (self.prepare)(&mut world);
        world.setup = self.setup((self.bounds)());
        world.spent = EventCounts::default();
        canonicalise(&mut world);
        world
    }

    /// A clone of `state` in which no faults are enabled and epochs are unlimited.
    pub(crate) fn without_bounds(&self, state: &World) -> World {
        let Bounds { late_checkpoints, late_answers, .. } = (self.bounds)();
        let mut world = state.clone();
        world.setup =
            self.setup(Bounds { epoch_max: u32::MAX, late_checkpoints, late_answers, ..Bounds::default() });
        world
    }
}
