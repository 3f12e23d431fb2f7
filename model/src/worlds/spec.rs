//! The definition of a world, and the cluster that is built from it.

use crate::canon::canonicalise;
use crate::step::Step;
use primacy_core::{Config, Span};
use primacy_sim::world::enumerate::{Bounds, EventCounts};
use primacy_sim::world::event::{Event, Fault};
use primacy_sim::world::host::Host;
use primacy_sim::world::{Setup, World};
use std::sync::Arc;

/// The definition of a world: its cluster, initial state and allowed faults.
pub struct WorldSpec {
    /// The name on the command line and in `states.txt`.
    pub name: &'static str,
    /// An older name that the command line still accepts.
    pub alias: Option<&'static str>,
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
    /// Adjusts each node's configuration.
    pub configure: fn(&mut Config),
    /// Brings an empty world into the initial state.
    pub prepare: fn(&mut World),
    /// The faults that may occur.
    pub bounds: fn() -> Bounds,
    /// Whether, in this state of the first host, its TTL may be doubled or halved in place.
    pub may_change_ttl: fn(&Host) -> bool,
    /// Situations that the search must reach, so that a world in which nothing happens does not pass.
    pub goals: &'static [Goal],
}

/// A situation that some transition of a world must reach.
pub struct Goal {
    /// A description for reports.
    pub name: &'static str,
    /// Whether a transition reaches it.
    pub is_reached: fn(&Step<'_>) -> bool,
}

pub(super) const NAMES: [&str; 4] = ["a", "b", "c", "d"];

/// A configuration in ticks, with just enough resolution to separate the moments that matter. A heartbeat is
/// sent on every tick. The kill deadline is two ticks after the last committed one, the guard may need one
/// more tick, and the lease expires after five. A clock loses at most one tick in that time. The margin is
/// one tick larger, because ticks are whole numbers and intervals that touch count as overlapping.
fn ticks(me: &str) -> Config {
    let tick = Span(1);
    Config {
        drift: tick,
        stop_budget: tick,
        beat_every: tick,
        store_patience: tick,
        retry_after: tick,
        retry_longest: tick,
        demote_lead: Span::ZERO,
        election_window: tick,
        handover_patience: tick,
        start_patience: tick.times(3),
        stop_patience: tick.times(3),
        instance_patience: tick.times(3),
        clone_patience: tick.times(3),
        restarts_max: 1,
        lag_bytes_max: 100,
        health_age: Span::ZERO,
        calm_after: Span::ZERO,
        ..Config::new(me.into(), tick.times(5))
    }
}

impl WorldSpec {
    /// The member name of a host.
    pub fn name_of(&self, host: u8) -> &'static str {
        NAMES[usize::from(host)]
    }

    fn setup(&self, bounds: Bounds) -> Arc<Setup> {
        let configs = NAMES.iter().take(self.hosts).map(|me| {
            let mut config = ticks(me);
            (self.configure)(&mut config);
            Arc::new(config)
        });
        Arc::new(Setup { configs: configs.collect(), instant: true, outside: false, bounds })
    }

    /// The events that are enabled in a state of this world.
    pub fn events(&self, state: &World) -> Vec<Event> {
        let (mut events, first) = (state.events(), &state.hosts[0]);
        if !events.is_empty() && first.listens() && (self.may_change_ttl)(first) {
            events.push(Event::Fault(Fault::TtlChanged(0)));
        }
        events
    }

    /// The initial state, in canonical form.
    pub fn initial_state(&self) -> World {
        let mut world = self.without_bounds(&World::new(self.setup(Bounds::default())));
        (self.prepare)(&mut world);
        world.setup = self.setup((self.bounds)());
        world.spent = EventCounts::default();
        canonicalise(&mut world);
        world
    }

    /// A clone of `state` in which no faults are enabled and epochs are unlimited.
    pub fn without_bounds(&self, state: &World) -> World {
        let late_checkpoints = (self.bounds)().late_checkpoints;
        let mut world = state.clone();
        world.setup = self.setup(Bounds { epoch_max: u32::MAX, late_checkpoints, ..Bounds::default() });
        world
    }
}
