//! Serves a world in stateright's Explorer, to step through it in a browser.
//!
//! It uses the same transition relation as the search, and a test checks that both find the same number of
//! states.

use crate::step::{Next, Step, next};
use crate::worlds::WorldSpec;
use anyhow::Context;
use primacy_sim::invariants::SAFETY;
use primacy_sim::report;
use primacy_sim::world::World;
use primacy_sim::world::event::Event;
use stateright::{Model, Property};
use std::fmt;
use std::net::{Ipv4Addr, TcpListener};

/// Serves a world on this loopback port until the process is terminated.
///
/// # Errors
/// The port is in use.
pub fn serve(spec: &'static WorldSpec, port: u16) -> anyhow::Result<()> {
    let address = (Ipv4Addr::LOCALHOST, port);
    // Bind once first: the Explorer would panic instead of returning an error.
    drop(TcpListener::bind(address).with_context(|| format!("listen on port {port}"))?);
    println!("serving world {} at http://{}:{port}", spec.name, address.0);
    // Silence panics: a failed assertion is shown as a state.
    std::panic::set_hook(Box::new(|_| {}));
    ExplorerModel(spec).checker().serve(address);
    Ok(())
}

/// Adapts a world to stateright's `Model` trait.
struct ExplorerModel(&'static WorldSpec);

/// A state of the stateright model.
#[derive(Clone, PartialEq, Hash)]
enum State {
    /// A world in canonical form.
    World(Box<World>),
    /// A node's assertion failed. This state has no successors.
    Assertion(String),
}

impl State {
    fn world(&self) -> Option<&World> {
        match self {
            State::World(world) => Some(world),
            State::Assertion(_) => None,
        }
    }
}

/// Omits the world's constant setup.
impl fmt::Debug for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            State::World(world) => {
                for row in report::hosts(world) {
                    writeln!(f, "{row}")?;
                }
                write!(f, "{:#?}\n{:#?}\n{:#?}", world.flights, world.store, world.hosts)
            }
            State::Assertion(description) => write!(f, "ASSERTION {description}"),
        }
    }
}

impl Model for ExplorerModel {
    type State = State;
    type Action = Event;

    fn init_states(&self) -> Vec<State> {
        vec![State::World(Box::new(self.0.initial_state()))]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Event>) {
        actions.extend(state.world().map(|world| self.0.events(world)).unwrap_or_default());
    }

    fn next_state(&self, state: &State, event: Event) -> Option<State> {
        match next(state.world()?, &event) {
            Next::World(after, _) => Some(State::World(after)),
            Next::Nothing => None,
            Next::Assertion(description) => Some(State::Assertion(description)),
        }
    }

    fn format_step(&self, state: &State, event: Event) -> Option<String> {
        let before = state.world()?;
        let arrives = match &event {
            Event::Deliver(id) => before.flights.iter().find(|envelope| envelope.id == *id),
            _ => None,
        };
        let mut lines: Vec<_> = arrives.map(|envelope| format!("{:?}", envelope.cargo)).into_iter().collect();
        match next(before, &event) {
            Next::World(after, output) => {
                let emitted = output.told.iter();
                lines.extend(emitted.map(|(host, emitted)| format!("{}: {emitted}", self.0.name_of(*host))));
                lines.extend(report::hosts(&after));
            }
            Next::Nothing => return None,
            Next::Assertion(description) => lines.push(format!("ASSERTION {description}")),
        }
        Some(lines.join("\n"))
    }

    fn properties(&self) -> Vec<Property<ExplorerModel>> {
        let always = SAFETY
            .iter()
            .zip(INVARIANT_CONDITIONS)
            .map(|(invariant, holds)| Property::always(invariant.name, holds));
        let coverage = self.0.goals;
        assert!(
            coverage.len() <= GOAL_CONDITIONS.len(),
            "world {} has more goals than GOAL_CONDITIONS has entries",
            self.0.name
        );
        let goals = coverage
            .iter()
            .zip(GOAL_CONDITIONS)
            .map(|(seen, reaches_goal)| Property::sometimes(seen.name, reaches_goal));
        let asserted = Property::always("no assertion fails", |_, state: &State| state.world().is_some());
        always.chain([asserted]).chain(goals).collect()
    }
}

/// A stateright property is a function pointer and cannot capture an index, so each index has its own
/// function.
type Condition = fn(&ExplorerModel, &State) -> bool;
const INVARIANT_CONDITIONS: [Condition; SAFETY.len()] = [
    holds::<0>,
    holds::<1>,
    holds::<2>,
    holds::<3>,
    holds::<4>,
    holds::<5>,
    holds::<6>,
    holds::<7>,
    holds::<8>,
    holds::<9>,
    holds::<10>,
    holds::<11>,
    holds::<12>,
    holds::<13>,
];
const GOAL_CONDITIONS: [Condition; 6] = [
    reaches_goal::<0>,
    reaches_goal::<1>,
    reaches_goal::<2>,
    reaches_goal::<3>,
    reaches_goal::<4>,
    reaches_goal::<5>,
];

fn holds<const INVARIANT: usize>(_: &ExplorerModel, state: &State) -> bool {
    state.world().is_none_or(|world| (SAFETY[INVARIANT].check)(world).is_none())
}

/// Whether any step from this state reaches the world's goal with this index.
fn reaches_goal<const GOAL: usize>(model: &ExplorerModel, state: &State) -> bool {
    let Some(before) = state.world() else { return false };
    model.0.events(before).iter().any(|event| match next(before, event) {
        Next::World(after, output) => {
            (model.0.goals[GOAL].is_reached)(&Step { before, event, after: &after, output: &output })
        }
        Next::Nothing | Next::Assertion(_) => false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::search;
    use stateright::Checker;

    /// The search stops after the breadth-first level in which it exceeds this many states.
    const STATE_LIMIT: usize = 10_000;

    #[test]
    fn stateright_finds_as_many_states_as_the_search() {
        for spec in crate::worlds::WORLDS {
            let result = search::explore(spec, STATE_LIMIT, None);
            assert!(
                result.counterexample.is_none() && result.depth > 3,
                "{}: depth {}",
                spec.name,
                result.depth
            );
            // stateright counts the initial state as depth 1.
            let checker = ExplorerModel(spec).checker().target_max_depth(result.depth + 1).spawn_bfs().join();
            checker.assert_no_discovery("single writer");
            assert_eq!(checker.unique_state_count(), result.states, "{}", spec.name);
        }
    }

    #[test]
    fn every_world_can_be_opened() {
        for spec in crate::worlds::WORLDS {
            let model = ExplorerModel(spec);
            let properties = model.properties();
            assert_eq!(properties.len(), SAFETY.len() + 1 + spec.goals.len());
            let begin = &model.init_states()[0];
            assert!((0..SAFETY.len()).all(|at| INVARIANT_CONDITIONS[at](&model, begin)), "{}", spec.name);
            assert!(model.next_steps(begin).iter().any(|(_, state)| state != begin), "{}", spec.name);
        }
    }
}
