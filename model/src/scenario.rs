//! Converts a counterexample into a simulator scenario, which can be drawn as a picture and varied with
//! `cargo sim exhaust`.

use crate::step::Next;
use crate::worlds::WorldSpec;
use primacy_core::Command;
use primacy_sim::plan::{FaultKind, PlannedFault};
use primacy_sim::world::World;
use primacy_sim::world::event::{Event, Fault, HostId, MessageId, Site};
use primacy_sim::world::host::Message;
use std::fmt::Write as _;

/// The default TTL of a scenario, in milliseconds.
const TTL_MS: u64 = 5_000;

/// The time by which a scenario's cluster is healthy, in milliseconds.
const BEGIN_MS: u64 = 8_000;

/// A fault that has started, and the event that will end it.
struct Open {
    fault: PlannedFault,
    until: Option<End>,
}

#[derive(PartialEq, Eq)]
enum End {
    Fault(Fault),
    /// A message arrives over this link.
    Arrives(Site, Site),
}

/// Whether a scenario can have the hosts and settings of this world.
pub(crate) fn can_express(spec: &WorldSpec) -> bool {
    spec.hosts <= 3 && spec.members.is_empty()
}

/// The text of a file for `tests/scenarios`. The timing is approximate: a delayed message becomes a cut link,
/// and clocks lose no ticks.
pub(crate) fn of(spec: &WorldSpec, title: &str, events: &[Event]) -> String {
    let mut world = spec.initial_state();
    let (mut now, tick_ms) = (BEGIN_MS, TTL_MS / world.setup.configs[0].ttl.0.max(1));
    let mut open: Vec<Open> = Vec::new();
    for event in events {
        let ended = match event {
            Event::Fault(fault) => Some(End::Fault(*fault)),
            Event::Deliver(id) => link(&world, *id).map(|(from, to)| End::Arrives(from, to)),
            _ => None,
        };
        now += match event {
            Event::Advance(ticks) => ticks * tick_ms,
            Event::AdvanceBut(_) => tick_ms,
            _ => 0,
        };
        for one in open.iter_mut().filter(|one| one.until.is_some() && one.until == ended) {
            one.fault.for_ms = (now - one.fault.at_ms).max(1);
            one.until = None;
        }
        let simultaneous = spec.simultaneous(&world, event).iter().map(|fault| Event::Fault(*fault));
        for (kind, until) in
            [event.clone()].into_iter().chain(simultaneous).filter_map(|it| planned_fault(&world, &it))
        {
            open.push(Open { fault: PlannedFault { at_ms: now, for_ms: 0, what: kind }, until });
        }
        let Next::World(after, _) = spec.next(&world, event) else { break };
        world = *after;
    }
    let end = now + TTL_MS;
    let mut text = format!("# {title}\n");
    let first = spec.initial_state();
    if let acks @ 1.. = first.setup.configs[0].acks {
        writeln!(text, "synchronous standbys {acks}").expect("writing to a string");
    }
    // A scenario's hosts all begin in synchronous mode.
    for (host, _) in
        (0..).zip(&first.hosts).filter(|(_, machine)| machine.trusting && first.setup.remote_site().is_none())
    {
        writeln!(text, "1s {}", FaultKind::ModeChanged(host)).expect("writing to a string");
    }
    writeln!(text, "lasts {}s", end.div_ceil(1_000)).expect("writing to a string");
    for Open { fault: PlannedFault { at_ms, for_ms, what: kind }, until } in open {
        let duration = if until.is_some() { end - at_ms } else { for_ms };
        let seconds = |ms: u64| format!("{}.{:03}s", ms / 1_000, ms % 1_000);
        let duration = if duration == 0 { String::new() } else { format!(" for {}", seconds(duration)) };
        writeln!(text, "{} {kind}{duration}", seconds(at_ms)).expect("writing to a string");
    }
    text
}

/// The scenario fault that this event starts, if any, and the event that ends it.
fn planned_fault(world: &World, event: &Event) -> Option<(FaultKind, Option<End>)> {
    let until_fault = |kind, end| Some((kind, Some(End::Fault(end))));
    let instant = |kind| Some((kind, None));
    match event {
        Event::Fault(Fault::AgentDies(host)) => {
            until_fault(FaultKind::AgentDies(*host), Fault::AgentStarts(*host))
        }
        Event::Fault(Fault::AgentFreezes(host)) => {
            until_fault(FaultKind::AgentFreezes(*host), Fault::AgentThaws(*host))
        }
        Event::Fault(Fault::HostDies(host)) => {
            until_fault(FaultKind::HostDies(*host), Fault::HostStarts(*host))
        }
        Event::Fault(Fault::Cut(from, to)) => {
            until_fault(FaultKind::LinkCut(*from, *to), Fault::Heal(*from, *to))
        }
        Event::Fault(Fault::Paused) => until_fault(FaultKind::Paused, Fault::Resumed),
        Event::Fault(Fault::StoreDown) => until_fault(FaultKind::StoreDown, Fault::StoreUp),
        Event::Fault(Fault::GuardDies(host)) => instant(FaultKind::GuardDies(*host)),
        Event::Fault(Fault::PostgresDies(host)) => instant(FaultKind::PostgresDies(*host)),
        Event::Fault(Fault::PromotedByHand(host)) => instant(FaultKind::PromotedByHand(*host)),
        Event::Fault(Fault::WatchBreaks(host)) => instant(FaultKind::WatchBreaks(*host)),
        // A scenario can change a setting only by restarting the agent.
        Event::Fault(Fault::TtlChanged(host)) => instant(FaultKind::TtlChanged(*host)),
        Event::Fault(Fault::ModeChanged(host)) if world.setup.remote_site().is_none() => {
            instant(FaultKind::ModeChanged(*host))
        }
        Event::Fault(Fault::LeaderKeyGone) => instant(FaultKind::LeaderKeyGone),
        Event::Operate(host, Command::Switchover { .. }) => instant(FaultKind::Switchover(*host, None)),
        Event::Operate(host, Command::Restart) => instant(FaultKind::Restart(*host)),
        Event::Operate(host, Command::Shutdown) => {
            until_fault(FaultKind::AgentStops(*host), Fault::AgentStarts(*host))
        }
        Event::Stall(id) | Event::Lose(id) => {
            let (from, to) = link(world, *id)?;
            Some((FaultKind::LinkCut(from, to), Some(End::Arrives(from, to))))
        }
        _ => None,
    }
}

/// The sender and recipient of a network message.
fn link(world: &World, id: MessageId) -> Option<(Site, Site)> {
    let envelope = world.flights.iter().find(|envelope| envelope.id == id)?;
    let host: HostId = envelope.host;
    match envelope.message {
        Message::Ask(..) => Some((Site::Host(host), Site::Store)),
        Message::Answer(..) | Message::News(_) | Message::Pause(_) => Some((Site::Store, Site::Host(host))),
        Message::FailsafeRequest { by, .. } => Some((Site::Host(by), Site::Host(host))),
        Message::Grant(ref grant) => {
            world.setup.host(&grant.member).map(|by| (Site::Host(by), Site::Host(host)))
        }
        Message::Done(..) | Message::Arm(..) | Message::Guard(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::worlds::WorldSpec;

    #[test]
    fn counterexample_parses_as_scenario() {
        let spec = WorldSpec::find("agent-freeze").unwrap();
        let mut events = vec![Event::Fault(Fault::AgentFreezes(0)), Event::Advance(1), Event::Advance(1)];
        events.extend([Event::Fault(Fault::AgentThaws(0)), Event::Fault(Fault::AgentDies(1))]);
        let text = of(spec, "Two are writable.", &events);
        let trace = primacy_scenarios::parse("x", &text).unwrap();
        let faults: Vec<_> = trace.steps.iter().map(|step| (step.what.as_str(), step.for_ms)).collect();
        let tick = 5_000 / spec.initial_state().setup.configs[0].ttl.0;
        assert_eq!(faults, [("agent freezes a", 2 * tick), ("agent dies b", 5_000)], "{text}");
        assert!(trace.steps.iter().all(|step| step.what.parse::<FaultKind>().is_ok()));
    }

    #[test]
    fn scenario_keeps_sync_mode_and_shutdowns() {
        let spec = WorldSpec::find("sync-failover").unwrap();
        let text = of(spec, "Lost.", &[Event::Operate(0, Command::Shutdown)]);
        let trace = primacy_scenarios::parse("x", &text).unwrap();
        assert_eq!((trace.acks, trace.steps[0].what.as_str()), (1, "agent shuts down a"), "{text}");
    }
}
