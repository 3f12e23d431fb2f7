//! Describes the steps of a counterexample in words.

use crate::liveness;
use crate::outcome::Counterexample;
use crate::step::Next;
use crate::worlds::WorldSpec;
use primacy_core::store::{Record, Request, Response, TxnResult, WatchEvent};
use primacy_sim::report;
use primacy_sim::world::World;
use primacy_sim::world::event::{Event, Site, name};
use primacy_sim::world::host::{Envelope, Message};

/// The numbered events of a counterexample with the nodes' reactions, followed by the final state of the hosts.
pub(crate) fn lines(spec: &WorldSpec, counterexample: &Counterexample) -> Vec<String> {
    let (mut world, mut lines) = (spec.initial_state(), Vec::new());
    for (number, event) in (1..).zip(&counterexample.events) {
        let Some((described, after)) = step(spec, &world, event) else { break };
        let label = |at| if at == 0 { format!("{number}.") } else { String::new() };
        lines.extend(described.iter().enumerate().map(|(at, line)| format!("{:>3} {line}", label(at))));
        let Some(after) = after else { break };
        world = *after;
    }
    lines.push("the hosts are then:".to_owned());
    lines.extend(report::hosts(&world).iter().map(|row| format!("    {row}")));
    if counterexample.id == liveness::ID {
        lines.extend(liveness::trace(spec, &world));
    }
    lines
}

/// Describes one event and the nodes' reactions, and returns the next state unless an assertion fails. `None` if the event
/// is not enabled.
pub(crate) fn step(
    spec: &WorldSpec,
    before: &World,
    event: &Event,
) -> Option<(Vec<String>, Option<Box<World>>)> {
    let mut lines = vec![describe(before, event)];
    lines.extend(spec.simultaneous(before, event).iter().map(|fault| format!("and {fault}")));
    let after = match spec.next(before, event) {
        Next::World(after, output) => {
            lines.extend(
                output.events.iter().map(|(host, told)| format!("  {}: {told}", spec.name_of(*host))),
            );
            Some(after)
        }
        Next::Assertion(description) => {
            lines.push(format!("  assertion failed: {description}"));
            None
        }
        Next::Nothing => return None,
    };
    Some((lines, after))
}

/// Like the event's own text, but names a message by its contents instead of its number.
fn describe(world: &World, event: &Event) -> String {
    let find = |id| world.flights.iter().find(|envelope| envelope.id == id).map(message);
    let text = match event {
        Event::Deliver(id) => {
            let arrives = |envelope: &Envelope| link(envelope).is_none_or(|it| !world.cuts.contains(&it));
            let is_lost = world.flights.iter().any(|it| it.id == *id && !arrives(it));
            find(*id).map(|message| format!("{message} {}", if is_lost { "is lost" } else { "arrives" }))
        }
        Event::Stall(id) => find(*id).map(|message| format!("{message} is delayed")),
        Event::Advance(1) => Some("one tick passes".to_owned()),
        _ => None,
    };
    text.unwrap_or_else(|| event.to_string())
}

/// The network link over which a message travels, if a cut can still stop it.
fn link(envelope: &Envelope) -> Option<(Site, Site)> {
    let host = Site::Host(envelope.host);
    match envelope.message {
        Message::Ask(..) => Some((host, Site::Store)),
        Message::Answer(..) | Message::News(_) | Message::Pause(_) => Some((Site::Store, host)),
        Message::FailsafeRequest { by, .. } => Some((Site::Host(by), host)),
        Message::Grant(_) | Message::Done(..) | Message::Arm(..) | Message::Guard(_) => None,
    }
}

fn message(envelope: &Envelope) -> String {
    let host = name(envelope.host);
    match &envelope.message {
        Message::Ask(_, Request::Read) => format!("a store read by {host}"),
        Message::Ask(_, Request::Transact(txn)) => {
            let records: Vec<_> = txn.put.iter().map(record).collect();
            format!("a store write by {host} ({})", records.join(", "))
        }
        Message::Answer(_, Response::Transact(TxnResult::Committed(_))) => {
            format!("the confirmation of a write by {host}")
        }
        Message::Answer(_, Response::Transact(TxnResult::Refused(_))) => {
            format!("the refusal of a write by {host}")
        }
        Message::Answer(..) => format!("a store response to {host}"),
        Message::News(WatchEvent::Changed(..)) => format!("a watch event for {host}"),
        Message::News(WatchEvent::Interrupted) => format!("the notice of the broken watch of {host}"),
        Message::Done(..) => format!("the result of an operation on {host}"),
        Message::Arm(..) => format!("a kill deadline for the guard of {host}"),
        Message::Guard(_) => format!("the status of the guard of {host}"),
        Message::Pause(_) => format!("the maintenance setting for {host}"),
        Message::FailsafeRequest { by, .. } => format!("a failsafe request from {} to {host}", name(*by)),
        Message::Grant(grant) => format!("a failsafe grant from {} to {host}", grant.member),
    }
}

fn record(record: &Record) -> &'static str {
    match record {
        Record::Initialize(_) => "cluster identity",
        Record::Lease(lease) if lease.released.is_some() => "lease release",
        Record::Lease(_) => "lease",
        Record::Heartbeat(_) => "heartbeat",
        Record::Quorum(_) => "quorum record",
        Record::Switchover(_) => "switchover request",
        Record::Leader(_) => "leader key",
        Record::Epoch(_) => "epoch record",
        Record::WalSeal(seal) if seal.held => "WAL seal",
        Record::WalSeal(_) => "WAL seal withdrawal",
        Record::Member(_) => "member record",
    }
}
