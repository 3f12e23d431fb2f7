//! A world as a stateright model: its states, its transitions and its properties.
//!
//! | Property | Kind | Condition |
//! |---|---|---|
//! | Each invariant | `always` | The state does not violate it |
//! | No assertion fails | `always` | The step into the state did not panic |
//! | Liveness | `always` | From a sampled state, the cluster recovers once all faults are repaired |
//! | The limits | `always` | The search has not run out of time or memory |
//! | Each goal and query | `sometimes` | A step from the state reaches it |
//!
//! Liveness is not an `eventually` property, because stateright evaluates those only on paths that end, and a cluster
//! keeps sending heartbeats. The time limit is not stateright's timeout, after which a checker reports that it is done.

use crate::canon::fingerprint;
use crate::coverage::Coverage;
use crate::limits::Limit;
use crate::liveness::{self, End};
use crate::outcome::{ASSERTION, Search};
use crate::step::{Next, Step};
use crate::trace;
use primacy_sim::invariants::{Invariant, state_invariants};
use primacy_sim::report;
use primacy_sim::world::World;
use primacy_sim::world::event::Event;
use stateright::{Model, Property};
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering::Relaxed};
use std::sync::{Mutex, OnceLock};

/// The name of the property that fails when the search reaches a limit.
const WITHIN_LIMITS: &str = "the search stays within its limits";

/// The limits are checked once in this many states.
const LIMIT_INTERVAL: usize = 256;

/// Implements stateright's [`Model`] for a world.
pub(crate) struct Adapter {
    search: Search,
    first: World,
    invariants: Vec<&'static Invariant>,
    /// Whether only the first failure and the first example of each goal are reported. stateright replaces a discovery with
    /// each later one, whose trace is longer.
    first_only: bool,
    visited: AtomicUsize,
    reached: AtomicU32,
    /// Whether the search is over, so that stateright runs the model only to rebuild traces.
    pub has_ended: AtomicBool,
    /// The reason why the search stops.
    pub stop: OnceLock<Stop>,
    /// The number of transitions so far.
    pub transitions: AtomicUsize,
    /// The liveness results so far.
    pub ends: Mutex<Vec<End>>,
    /// The roles and effects so far.
    pub coverage: Coverage,
}

/// The failure of an `always` property.
#[derive(Clone)]
pub(crate) enum Stop {
    /// The invariant with this ID is violated.
    Violation(&'static str, String),
    /// The search has reached this limit.
    Limit(Limit),
}

/// A state of the stateright model.
#[derive(Clone, PartialEq, Hash)]
pub(crate) enum State {
    /// A world in canonical form.
    World(Box<World>, Lookahead),
    /// A node's assertion failed. This state has no successors.
    Assertion(String),
}

/// The steps from a state, once a `sometimes` property has needed them. A goal is a predicate on a step, whereas a property
/// sees only a state. Keeping the successors saves computing them again when stateright expands the state.
///
/// This is a cache, and no part of the state's identity.
#[derive(Default)]
pub(crate) struct Lookahead(OnceLock<Box<Steps>>);

struct Steps {
    /// The result of [`reached_by`](crate::worlds::WorldSpec::reached_by) for all steps together.
    reached: u32,
    successors: Mutex<Vec<(Event, Option<State>)>>,
}

impl Lookahead {
    fn take(&self, event: &Event) -> Option<Option<State>> {
        let mut successors = self.0.get()?.successors.lock().ok()?;
        let at = successors.iter().position(|(other, _)| other == event)?;
        Some(successors.swap_remove(at).1)
    }
}

impl Clone for Lookahead {
    fn clone(&self) -> Lookahead {
        Lookahead::default()
    }
}

impl PartialEq for Lookahead {
    fn eq(&self, _: &Lookahead) -> bool {
        true
    }
}

impl Hash for Lookahead {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

impl State {
    fn world(&self) -> Option<&World> {
        match self {
            State::World(world, _) => Some(world),
            State::Assertion(_) => None,
        }
    }
}

/// Omits the world's constant setup.
impl fmt::Debug for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            State::World(world, _) => {
                for row in report::hosts(world) {
                    writeln!(f, "{row}")?;
                }
                write!(f, "{:#?}\n{:#?}\n{:#?}", world.flights, world.store, world.hosts)
            }
            State::Assertion(description) => write!(f, "ASSERTION {description}"),
        }
    }
}

impl Adapter {
    /// The model for a search from `first` that ends with the first failure.
    pub(crate) fn new(search: Search, first: World) -> Adapter {
        Adapter {
            search,
            first,
            invariants: state_invariants().collect(),
            first_only: true,
            visited: AtomicUsize::new(0),
            reached: AtomicU32::new(0),
            has_ended: AtomicBool::new(false),
            stop: OnceLock::new(),
            transitions: AtomicUsize::new(0),
            ends: Mutex::default(),
            coverage: Coverage::default(),
        }
    }

    /// The model for the Explorer, in which a property's value depends only on the state.
    pub(crate) fn for_explorer(search: Search) -> Adapter {
        Adapter { first_only: false, ..Adapter::new(search, search.spec.initial_state()) }
    }

    /// Evaluates an `always` property whose failure `check` returns.
    fn passes(&self, check: impl FnOnce() -> Option<Stop>) -> bool {
        if self.first_only {
            self.stop.get().is_some() || check().is_none_or(|stop| self.stop.set(stop).is_err())
        } else {
            check().is_none()
        }
    }

    /// The successor of a state. `observe` sees the step.
    fn step(&self, before: &World, event: &Event, observe: impl FnOnce(&Step<'_>)) -> Option<State> {
        match self.search.spec.next(before, event) {
            Next::World(after, output) => {
                self.coverage.record(&output);
                observe(&Step { before, event, after: &after, output: &output });
                Some(State::World(after, Lookahead::default()))
            }
            Next::Nothing => None,
            Next::Assertion(description) => Some(State::Assertion(description)),
        }
    }

    fn steps(&self, before: &World) -> Box<Steps> {
        let (spec, mut reached) = (self.search.spec, 0);
        let successors = spec.events(before).into_iter().map(|event| {
            let after = self.step(before, &event, |step| reached |= spec.reached_by(step));
            (event, after)
        });
        let successors = Mutex::new(successors.collect());
        Box::new(Steps { reached, successors })
    }
}

impl Model for Adapter {
    type State = State;
    type Action = Event;

    fn init_states(&self) -> Vec<State> {
        vec![State::World(Box::new(self.first.clone()), Lookahead::default())]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Event>) {
        // stateright looks for failures only between batches of states. The rest of the batch needs no successors.
        if self.stop.get().is_some() && !self.has_ended.load(Relaxed) {
            return;
        }
        let events = state.world().map(|world| self.search.spec.events(world)).unwrap_or_default();
        self.transitions.fetch_add(events.len(), Relaxed);
        actions.extend(events);
    }

    fn next_state(&self, state: &State, event: Event) -> Option<State> {
        let State::World(before, lookahead) = state else { return None };
        lookahead.take(&event).unwrap_or_else(|| self.step(before, &event, |_| ()))
    }

    fn format_step(&self, state: &State, event: Event) -> Option<String> {
        let (mut lines, after) = trace::step(self.search.spec, state.world()?, &event)?;
        lines.extend(after.iter().flat_map(|after| report::hosts(after)));
        Some(lines.join("\n"))
    }

    fn properties(&self) -> Vec<Property<Adapter>> {
        assert!(self.invariants.len() <= HOLDS.len(), "HOLDS needs an entry for each invariant");
        assert!(
            self.search.spec.situations().count() <= REACHES.len(),
            "REACHES needs an entry for each goal"
        );
        let invariants =
            self.invariants.iter().zip(HOLDS).map(|(it, holds)| Property::always(it.name, *holds));
        let goals = self.search.spec.situations().zip(REACHES);
        let mut properties: Vec<_> = invariants.collect();
        properties.push(Property::always("no assertion fails", no_assertion_fails));
        if self.first_only {
            properties.push(Property::always("the cluster recovers", recovers));
            properties.push(Property::always(WITHIN_LIMITS, is_within_limits));
        }
        properties.extend(goals.map(|(goal, reaches)| Property::sometimes(goal.name, *reaches)));
        properties
    }
}

/// A stateright property is a function pointer and cannot capture an index, so each index has its own function.
macro_rules! conditions {
    ($function:ident: $($index:literal)*) => { &[$($function::<$index>),*] };
}

type Condition = fn(&Adapter, &State) -> bool;
const HOLDS: &[Condition] = conditions!(holds: 0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19);
const REACHES: &[Condition] = conditions!(reaches: 0 1 2 3 4 5 6 7);

fn holds<const INVARIANT: usize>(model: &Adapter, state: &State) -> bool {
    let Invariant { id, name, check } = model.invariants[INVARIANT];
    model.passes(|| Some(Stop::Violation(id, format!("{name}: {}", check(state.world()?)?))))
}

fn no_assertion_fails(model: &Adapter, state: &State) -> bool {
    model.passes(|| match state {
        State::World(..) => None,
        State::Assertion(description) => Some(Stop::Violation(ASSERTION, description.clone())),
    })
}

fn recovers(model: &Adapter, state: &State) -> bool {
    model.passes(|| {
        let world = state.world().filter(|world| model.search.samples(fingerprint(world)))?;
        let result = liveness::recovers(model.search.spec, world);
        let recorded = result.map(|end| model.ends.lock().expect("no thread panics with the lock").push(end));
        recorded.err().map(|what| Stop::Violation(liveness::ID, what))
    })
}

fn is_within_limits(model: &Adapter, _: &State) -> bool {
    let visited = model.visited.fetch_add(1, Relaxed);
    !visited.is_multiple_of(LIMIT_INTERVAL)
        || model.passes(|| model.search.limits.reached(visited).map(Stop::Limit))
}

fn reaches<const GOAL: usize>(model: &Adapter, state: &State) -> bool {
    let (State::World(world, lookahead), bit) = (state, 1 << GOAL) else { return false };
    if model.first_only && (model.reached.load(Relaxed) & bit != 0 || model.stop.get().is_some()) {
        return false;
    }
    let is_reached = lookahead.0.get_or_init(|| model.steps(world)).reached & bit != 0;
    if is_reached {
        model.reached.fetch_or(bit, Relaxed);
    }
    is_reached
}
