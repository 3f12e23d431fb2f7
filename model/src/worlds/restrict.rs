//! Restrictions that keep worlds of many hosts small enough to exhaust. Each removes some of the enabled events of a state,
//! and must be named in the limits of a world that uses it.

use crate::step::{Next, next};
use primacy_core::inquiry::{Inquiry, Question};
use primacy_core::{Input, Output};
use primacy_sim::world::World;
use primacy_sim::world::event::{Event, Fault, HostId};
use primacy_sim::world::host::{Agent, Message};

/// No fault is repaired. The liveness check still repairs them in the states that it samples.
pub(crate) fn no_repairs(_: &World, events: &mut Vec<Event>) {
    use Fault::{AgentStarts, AgentThaws, Heal, HostStarts, StoreUp};
    events.retain(|event| {
        !matches!(event, Event::Fault(AgentStarts(_) | AgentThaws(_) | HostStarts(_) | Heal(..) | StoreUp))
    });
}

/// The `links` that an outage has cut are restored together.
pub(crate) fn heal_together(world: &World, events: &mut Vec<Event>, links: usize) {
    let Some(&(from, to)) = world.cuts.first() else { return };
    let next = Event::Fault(Fault::Heal(from, to));
    if world.cuts.len() < links {
        *events = vec![next];
    } else {
        events.retain(|event| *event == next || !matches!(event, Event::Fault(Fault::Heal(..))));
    }
}

/// Clients commit only in the first epoch.
pub(crate) fn commits_before_failover(world: &World, events: &mut Vec<Event>) {
    events.retain(|event| world.epoch().0 == 1 || !matches!(event, Event::Commit(_)));
}

/// A failsafe request arrives at once if it can.
pub(crate) fn prompt_failsafe_requests(world: &World, events: &mut Vec<Event>) {
    if let Some(arrival) = failsafe_arrival(world, events) {
        *events = vec![arrival];
    }
}

/// No store request is delayed, unless the store or the sender has failed.
pub(crate) fn no_stalls(_: &World, events: &mut Vec<Event>) {
    events.retain(|event| !matches!(event, Event::Stall(_)));
}

/// A probe of the leader fails only after a fault, but then also if the leader is alive.
pub(crate) fn probes_after_fault(world: &World, events: &mut Vec<Event>) {
    if world.spent.faults == 0 {
        accurate_probes(world, events);
    }
}

/// A probe of the leader fails only if the leader is unreachable.
pub(crate) fn accurate_probes(_: &World, events: &mut Vec<Event>) {
    if events.iter().any(|event| matches!(event, Event::Contact(_, true))) {
        events.retain(|event| !matches!(event, Event::Contact(_, false)));
    }
}

/// A probe of a reachable leader fails only once its heartbeats have been missing for the early failover timeout.
pub(crate) fn late_false_alarms(world: &World, events: &mut Vec<Event>) {
    let Some(Event::Contact(host, true)) = events.first() else { return };
    let Some(node) = world.hosts[usize::from(*host)].running() else { return };
    if world.local(*host) < node.unchanged_since() + node.config().suspect_after {
        accurate_probes(world, events);
    }
}

/// A timer that starts a probe of the leader fires before anything else, for the standbys in the order of their names.
pub(crate) fn probes_first(world: &World, events: &mut Vec<Event>) {
    if let Some(timer) = events.iter().find(|event| starts_probe(world, event)) {
        *events = vec![timer.clone()];
    }
}

fn starts_probe(world: &World, event: &Event) -> bool {
    let Event::Wake(host) = event else { return false };
    let Some(node) = world.hosts[usize::from(*host)].running() else { return false };
    let outputs = node.clone().step(world.local(*host), Input::Wake);
    outputs
        .iter()
        .any(|output| matches!(output, Output::Ask(Inquiry { question: Question::Liveness(..), .. })))
}

/// Timers and timeouts that are due together fire in one order, and store requests that are sent together arrive in one order.
pub(crate) fn fixed_order(world: &World, events: &mut Vec<Event>) {
    let is_prompt = |event: &Event| {
        world.flights.iter().any(|envelope| *event == Event::Deliver(envelope.id) && !envelope.stalled)
    };
    let is_timer = |event: &Event| matches!(event, Event::Wake(_) | Event::Expire(..));
    let request = events.iter().find(|event| is_prompt(event)).cloned();
    let timer = events.iter().find(|event| is_timer(event) && has_effect(world, event)).cloned();
    events.retain(|event| {
        !(is_prompt(event) || is_timer(event)) || request.iter().chain(&timer).any(|it| it == event)
    });
}

/// Applies [`fixed_order`] where the other orders would multiply the states. A frozen leader's lease expires for all standbys at once,
/// and each moment of the freeze repeats that election. Without the store, the members retry their requests independently.
pub(crate) fn fixed_order_if_frozen_or_without_store(world: &World, events: &mut Vec<Event>) {
    if !world.store.up || world.hosts.iter().any(|host| matches!(host.agent, Agent::Frozen(_))) {
        fixed_order(world, events);
    }
}

/// Standbys receive WAL in the reverse order of their names, so the one that would win a tie is the last to have a commit.
pub(crate) fn replication_in_reverse_order(world: &World, events: &mut Vec<Event>) {
    let is_replication = |event: &Event| matches!(event, Event::Replicate(_));
    let last = events.iter().rfind(|event| is_replication(event) && has_effect(world, event)).cloned();
    events.retain(|event| !is_replication(event) || Some(event) == last.as_ref());
}

/// The search ends when a new primary accepts writes.
pub(crate) fn until_new_primary(world: &World, events: &mut Vec<Event>) {
    if new_primary(world).is_some() {
        events.clear();
    }
}

/// The host that reports itself as the primary of a later epoch than the first.
pub(crate) fn new_primary(world: &World) -> Option<HostId> {
    (0..world.hosts.len() as HostId).find(|host| {
        world.hosts[usize::from(*host)].running().is_some_and(|node| {
            node.is_primary(world.local(*host)) && node.lease().is_some_and(|lease| lease.epoch.0 > 1)
        })
    })
}

/// The first of these events that delivers a failsafe request.
fn failsafe_arrival(world: &World, events: &[Event]) -> Option<Event> {
    let requests =
        world.flights.iter().filter(|envelope| matches!(envelope.message, Message::FailsafeRequest { .. }));
    requests.map(|request| Event::Deliver(request.id)).find(|arrival| events.contains(arrival))
}

fn has_effect(world: &World, event: &Event) -> bool {
    match next(world, event, &[]) {
        Next::World(after, _) => *after != *world,
        Next::Nothing => false,
        Next::Assertion(_) => true,
    }
}
