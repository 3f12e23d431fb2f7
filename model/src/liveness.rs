//! The liveness check (I10 and I16): from any state, if no further fault occurs, the cluster becomes healthy
//! or a node reports why it needs an operator.

use crate::step::catch_panic;
use crate::worlds::WorldSpec;
use primacy_core::Node;
use primacy_core::store::{Record, Request};
use primacy_sim::invariants::{first_violation, progress};
use primacy_sim::world::event::{Event, Fault};
use primacy_sim::world::host::Message;
use primacy_sim::world::{StepOutput, World};

/// The invariant under which a failure of this check is reported.
pub(crate) const ID: &str = "I16";

/// The number of steps after which a cluster is assumed never to recover. Clusters that do recover need far
/// fewer.
const STEPS_MAX: usize = 3_000;

/// The cluster must then stay healthy for this many ticks (three TTLs), so that a lease that is no longer
/// renewed shows.
const STABLE_TICKS: u64 = 15;

/// The maximum number of trace lines printed for a liveness failure.
const TRACE_LINES_MAX: usize = 200;

/// How a cluster ends up without further faults.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// The cluster is permanently healthy after this many steps.
    Healthy(usize),
    /// The cluster makes no progress, and a node reports this reason for needing an operator.
    NeedsOperator(String),
}

/// Repairs all faults in a state and runs the cluster without new ones.
///
/// # Errors
/// The cluster does not recover, or an invariant is violated on the way.
pub(crate) fn recovers(spec: &WorldSpec, state: &World) -> Result<End, String> {
    catch_panic(|| from(spec.without_bounds(state), &mut |_, _| ()))?
}

/// The trace of [`recovers`]: each event after the repair, with the nodes' reactions.
pub(crate) fn trace(spec: &WorldSpec, state: &World) -> Vec<String> {
    let mut lines = vec!["all faults are repaired, and no further fault occurs".to_owned()];
    let mut observe = |event: &Event, output: &StepOutput| {
        lines.push(event.to_string());
        lines.extend(
            output.events.iter().map(|(host, emitted)| format!("  {}: {emitted}", spec.name_of(*host))),
        );
    };
    // The caller has already reported the result.
    let _ = catch_panic(|| from(spec.without_bounds(state), &mut observe));
    lines.truncate(TRACE_LINES_MAX);
    lines
}

fn from(mut world: World, observe: &mut dyn FnMut(&Event, &StepOutput)) -> Result<End, String> {
    repair(&mut world);
    let mut healthy = None;
    for steps in 0..STEPS_MAX {
        let missing = progress::healthy(&world).err();
        healthy = if missing.is_none() { healthy.or(Some((steps, world.now))) } else { None };
        if let Some((steps, since)) = healthy
            && world.now >= since + STABLE_TICKS
        {
            return Ok(End::Healthy(steps));
        }
        step(&mut world, observe);
        if let Some(violation) = first_violation(&world) {
            return Err(format!("{} {} during recovery", violation.id, violation.what));
        }
    }
    let needs = world.hosts.iter().find_map(|machine| machine.node().and_then(Node::needs_operator));
    match (needs, progress::healthy(&world)) {
        (Some(why), _) => Ok(End::NeedsOperator(why.to_string())),
        (None, Err(description)) => Err(format!("{description}, long after all faults were repaired")),
        (None, Ok(_)) => Err("the cluster becomes healthy repeatedly but never stays healthy".to_owned()),
    }
}

fn repair(world: &mut World) {
    let mut faults = vec![Fault::StoreUp, Fault::Resumed];
    for host in 0..world.hosts.len() as u8 {
        faults.extend([Fault::HostStarts(host), Fault::AgentThaws(host), Fault::AgentStarts(host)]);
    }
    faults.extend(world.cuts.clone().into_iter().map(|(from, to)| Fault::Heal(from, to)));
    // The timers of a frozen agent may have expired meanwhile.
    let wakes = (0..world.hosts.len() as u8).map(Event::Wake);
    for event in faults.into_iter().map(Event::Fault).chain(wakes) {
        // A repair of something that is not broken changes nothing.
        world.apply(&event, &mut StepOutput::default());
    }
}

fn delivers_quorum_record(world: &World, event: &Event) -> bool {
    let Event::Deliver(id) = event else { return false };
    let Some(envelope) = world.flights.iter().find(|envelope| envelope.id == *id) else { return false };
    let Message::Ask(_, Request::Transact(txn)) = &envelope.message else { return false };
    !envelope.stalled && txn.put.iter().any(|record| matches!(record, Record::Quorum(_)))
}

/// Applies the first enabled event that changes the state. Time advances only if there is none.
fn step(world: &mut World, observe: &mut dyn FnMut(&Event, &StepOutput)) {
    let before = world.clone();
    let progresses = |event: &Event| {
        matches!(
            event,
            Event::Probe(_)
                | Event::Contact(..)
                | Event::Deliver(_)
                | Event::Perform(..)
                | Event::GuardFires(_)
                | Event::OrphansEnd(_)
                | Event::Expire(..)
                | Event::Wake(_)
                | Event::Fault(Fault::AgentStarts(_))
        )
    };
    let mut events = before.events();
    // I58 judges a quorum record in flight by the present state of its sender, so nothing else may precede its arrival.
    events.sort_by_key(|event| !delivers_quorum_record(&before, event));
    for event in events.iter().filter(|event| progresses(event)) {
        let mut output = StepOutput::default();
        if world.apply(event, &mut output) && *world != before {
            return observe(event, &output);
        }
    }
    let (passes, mut output) = (Event::Advance(1), StepOutput::default());
    world.apply(&passes, &mut output);
    observe(&passes, &output);
}
