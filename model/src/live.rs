//! I10 and I16: if nothing more goes wrong, the cluster becomes healthy from wherever it is, or a node says why a person
//! is needed.

use crate::step::guarded;
use crate::worlds::Named;
use primacy_core::Node;
use primacy_sim::invariants::{first_violation, progress};
use primacy_sim::world::event::{Event, Fault};
use primacy_sim::world::{StepOutput, World};

/// Steps after which it is taken for granted that a cluster won't become healthy any more. Those that do take far fewer.
const STEPS_MAX: usize = 3_000;

/// For so many ticks, three times T, it must then stay healthy: a lease that isn't renewed any more shows by then.
const STAYS: u64 = 15;

/// Who has read so many lines has seen where it leads.
const TOLD_MAX: usize = 200;

/// How it goes on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum End {
    /// The cluster is healthy for good after so many steps.
    Healthy(usize),
    /// A node says that it needs a person, and why, and nothing happens any more.
    NeedsOperator(String),
}

/// Mends everything in a state of this world, and lets it go on.
///
/// # Errors
/// Says what is missing in the end, or which invariant was broken on the way.
pub fn goes_on(named: &Named, state: &World) -> Result<End, String> {
    guarded(|| from(named.unbound(state), &mut |_, _| ()))?
}

/// The same, as it is told: what happens once all is mended, and what the nodes say of it.
pub fn told(named: &Named, state: &World) -> Vec<String> {
    let mut lines = vec!["all is mended, and nothing more goes wrong".to_owned()];
    let mut see = |event: &Event, trail: &StepOutput| {
        lines.push(event.to_string());
        lines.extend(trail.told.iter().map(|(host, told)| format!("  {}: {told}", named.name_of(*host))));
    };
    // What it comes to has been said.
    let _ = guarded(|| from(named.unbound(state), &mut see));
    lines.truncate(TOLD_MAX);
    lines
}

fn from(mut world: World, see: &mut dyn FnMut(&Event, &StepOutput)) -> Result<End, String> {
    mend(&mut world);
    let mut healthy = None;
    for steps in 0..STEPS_MAX {
        let missing = progress::healthy(&world).err();
        healthy = if missing.is_none() { healthy.or(Some((steps, world.now))) } else { None };
        if let Some((steps, since)) = healthy
            && world.now >= since + STAYS
        {
            return Ok(End::Healthy(steps));
        }
        step(&mut world, see);
        if let Some(violation) = first_violation(&world) {
            return Err(format!("{} {} on the way to health", violation.id, violation.what));
        }
    }
    let needs = world.hosts.iter().find_map(|one| one.node().and_then(Node::needs_operator));
    match (needs, progress::healthy(&world)) {
        (Some(why), _) => Ok(End::NeedsOperator(why.to_string())),
        (None, Err(what)) => Err(format!("{what}, long after all was mended")),
        (None, Ok(_)) => Err("it becomes healthy again and again, and never stays so".to_owned()),
    }
}

fn mend(world: &mut World) {
    let mut faults = vec![Fault::StoreUp, Fault::Resumed];
    for host in 0..world.hosts.len() as u8 {
        faults.extend([Fault::HostStarts(host), Fault::AgentThaws(host), Fault::AgentStarts(host)]);
    }
    faults.extend(world.cuts.clone().into_iter().map(|(from, to)| Fault::Heal(from, to)));
    // Whoever was frozen finds that its timers have run out meanwhile.
    let wakes = (0..world.hosts.len() as u8).map(Event::Wake);
    for event in faults.into_iter().map(Event::Fault).chain(wakes) {
        // What isn't broken needs no mending.
        world.apply(&event, &mut StepOutput::default());
    }
}

/// Lets the first thing happen that can and changes anything; time passes only if there is none.
fn step(world: &mut World, see: &mut dyn FnMut(&Event, &StepOutput)) {
    let before = world.clone();
    let goes_on = |event: &Event| {
        matches!(
            event,
            Event::Deliver(_)
                | Event::Perform(..)
                | Event::GuardFires(_)
                | Event::OrphansEnd(_)
                | Event::Expire(..)
                | Event::Wake(_)
                | Event::Fault(Fault::AgentStarts(_))
        )
    };
    for event in before.events().iter().filter(|event| goes_on(event)) {
        let mut trail = StepOutput::default();
        if world.apply(event, &mut trail) && *world != before {
            return see(event, &trail);
        }
    }
    let (passes, mut trail) = (Event::Advance(1), StepOutput::default());
    world.apply(&passes, &mut trail);
    see(&passes, &trail);
}
