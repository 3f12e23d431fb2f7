//! What broke an invariant here, as a story of troubles for the simulator, where it has a picture, and neighbours that
//! `cargo sim exhaust` can look at.

use crate::step::{Next, next};
use crate::worlds::Named;
use primacy_core::Command;
use primacy_sim::plan::{PlannedFault, FaultKind};
use primacy_sim::world::World;
use primacy_sim::world::event::{Event, Fault, MessageId, HostId, Site};
use primacy_sim::world::host::Message;
use std::fmt::Write as _;

/// T in the simulator, in milliseconds, unless a story says otherwise.
const TTL_MS: u64 = 5_000;

/// By then its cluster is healthy.
const BEGIN_MS: u64 = 8_000;

/// A trouble that has begun, and the event that ends it.
struct Open {
    trouble: PlannedFault,
    until: Option<End>,
}

#[derive(PartialEq, Eq)]
enum End {
    Fault(Fault),
    /// A message arrives on this way.
    Arrives(Site, Site),
}

/// The text of a file for `tests/scenarios`. Moments are as near as they can be: there, a message that is held up is lost,
/// and clocks don't lose single ticks.
pub fn of(named: &Named, title: &str, events: &[Event]) -> String {
    let mut world = named.begin();
    let (mut now, tick_ms) = (BEGIN_MS, TTL_MS / world.setup.configs[0].ttl.0.max(1));
    let mut open: Vec<Open> = Vec::new();
    for event in events {
        let ended = match event {
            Event::Fault(fault) => Some(End::Fault(*fault)),
            Event::Deliver(id) => way(&world, *id).map(|(from, to)| End::Arrives(from, to)),
            _ => None,
        };
        now += match event {
            Event::Advance(ticks) => ticks * tick_ms,
            Event::AdvanceBut(_) => tick_ms,
            _ => 0,
        };
        for one in open.iter_mut().filter(|one| one.until.is_some() && one.until == ended) {
            one.trouble.for_ms = (now - one.trouble.at_ms).max(1);
            one.until = None;
        }
        if let Some((what, until)) = trouble(&world, event) {
            open.push(Open { trouble: PlannedFault { at_ms: now, for_ms: 0, what }, until });
        }
        let Next::World(after, _) = next(&world, event) else { break };
        world = *after;
    }
    let end = now + TTL_MS;
    let mut text = format!("# {title}\n");
    if let acks @ 1.. = named.begin().setup.configs[0].acks {
        writeln!(text, "commits wait for {acks}").expect("writing to a string");
    }
    writeln!(text, "lasts {}s", end.div_ceil(1_000)).expect("writing to a string");
    for Open { trouble: PlannedFault { at_ms, for_ms, what }, until } in open {
        let lasts = if until.is_some() { end - at_ms } else { for_ms };
        let seconds = |ms: u64| format!("{}.{:03}s", ms / 1_000, ms % 1_000);
        let lasts = if lasts == 0 { String::new() } else { format!(" for {}", seconds(lasts)) };
        writeln!(text, "{} {what}{lasts}", seconds(at_ms)).expect("writing to a string");
    }
    text
}

/// What goes wrong with this event, and what ends it.
fn trouble(world: &World, event: &Event) -> Option<(FaultKind, Option<End>)> {
    let lasts = |what, end| Some((what, Some(End::Fault(end))));
    let strikes = |what| Some((what, None));
    match event {
        Event::Fault(Fault::AgentDies(host)) => lasts(FaultKind::AgentDies(*host), Fault::AgentStarts(*host)),
        Event::Fault(Fault::AgentFreezes(host)) => lasts(FaultKind::AgentFreezes(*host), Fault::AgentThaws(*host)),
        Event::Fault(Fault::HostDies(host)) => lasts(FaultKind::HostDies(*host), Fault::HostStarts(*host)),
        Event::Fault(Fault::Paused) => lasts(FaultKind::Paused, Fault::Resumed),
        Event::Fault(Fault::StoreDown) => lasts(FaultKind::StoreDown, Fault::StoreUp),
        Event::Fault(Fault::GuardDies(host)) => strikes(FaultKind::GuardDies(*host)),
        Event::Fault(Fault::PostgresDies(host)) => strikes(FaultKind::PostgresDies(*host)),
        Event::Fault(Fault::PromotedByHand(host)) => strikes(FaultKind::PromotedByHand(*host)),
        Event::Fault(Fault::WatchBreaks(host)) => strikes(FaultKind::WatchBreaks(*host)),
        Event::Fault(Fault::LeaderKeyGone) => strikes(FaultKind::LeaderKeyGone),
        Event::Operate(host, Command::Switchover { .. }) => strikes(FaultKind::Switchover(*host, None)),
        Event::Operate(host, Command::Restart) => strikes(FaultKind::Restart(*host)),
        Event::Operate(host, Command::Shutdown) => lasts(FaultKind::AgentStops(*host), Fault::AgentStarts(*host)),
        Event::Stall(id) | Event::Lose(id) => {
            let (from, to) = way(world, *id)?;
            Some((FaultKind::LinkCut(from, to), Some(End::Arrives(from, to))))
        }
        _ => None,
    }
}

/// Between whom a message is on its way.
fn way(world: &World, id: MessageId) -> Option<(Site, Site)> {
    let flight = world.flights.iter().find(|flight| flight.id == id)?;
    let host: HostId = flight.host;
    match flight.cargo {
        Message::Ask(..) => Some((Site::Host(host), Site::Store)),
        Message::Answer(..) | Message::News(_) | Message::Pause(_) => Some((Site::Store, Site::Host(host))),
        Message::Plea { by, .. } => Some((Site::Host(by), Site::Host(host))),
        Message::Promise(ref promise) => {
            world.setup.host(&promise.member).map(|by| (Site::Host(by), Site::Host(host)))
        }
        Message::Done(..) | Message::Arm(..) | Message::Guard(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::worlds::Named;

    #[test]
    fn a_counterexample_is_a_story_that_the_simulator_can_read() {
        let named = Named::find("freeze").unwrap();
        let mut events = vec![Event::Fault(Fault::AgentFreezes(0)), Event::Advance(1), Event::Advance(1)];
        events.extend([Event::Fault(Fault::AgentThaws(0)), Event::Fault(Fault::AgentDies(1))]);
        let text = of(named, "Two are writable.", &events);
        let story = primacy_scenarios::parse("x", &text).unwrap();
        let troubles: Vec<_> = story.steps.iter().map(|step| (step.what.as_str(), step.for_ms)).collect();
        let tick = 5_000 / named.begin().setup.configs[0].ttl.0;
        assert_eq!(troubles, [("agent freezes a", 2 * tick), ("agent dies b", 5_000)], "{text}");
        assert!(story.steps.iter().all(|step| step.what.parse::<FaultKind>().is_ok()));
    }

    #[test]
    fn a_story_says_what_commits_wait_for_and_who_is_stopped() {
        let named = Named::find("waits").unwrap();
        let text = of(named, "Lost.", &[Event::Operate(0, Command::Shutdown)]);
        let story = primacy_scenarios::parse("x", &text).unwrap();
        assert_eq!((story.acks, story.steps[0].what.as_str()), (1, "agent stops in order a"), "{text}");
    }
}
