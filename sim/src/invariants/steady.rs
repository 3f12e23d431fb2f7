//! Recognizes the steps after which most safety invariants need not be evaluated again.
//!
//! Nearly all steps only advance the time and the end of some WAL, or belong to a heartbeat or a probe. In a steady state, such a step
//! can cause a violation only through the audits that [`is_flagged`] reads, or through the state of one agent and its guard. An
//! invariant that depends on the time or on WAL positions must add its condition to [`is_steady`], and one that reads an agent or a
//! guard must be listed in [`agent_violation`]. A test compares this with checking every step.

use super::{Violation, epoch_owner, first_violation, health_endpoint, hung_primary, manual_promotion};
use super::{timeline_unique, unfenced};
use crate::world::event::{Event, HostId};
use crate::world::host::{Host, Message};
use crate::world::postgres::Timeline;
use crate::world::{StepOutput, World};
use primacy_core::OpId;
use primacy_core::store::{Record, Request};

/// The part of the world that a step may change.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    /// The end of the WAL on a host, which is on this timeline.
    Wal(HostId, Option<Timeline>),
    /// The heartbeat in the store.
    Heartbeat,
    /// The agent and the guard of a host, which runs this operation.
    Agent(HostId, Option<OpId>),
    /// Anything.
    World,
}

impl Scope {
    /// The expected scope of an event that is about to be applied to a steady world.
    pub(crate) fn of(world: &World, event: &Event) -> Scope {
        match *event {
            Event::Commit(host) | Event::Replicate(host) => Scope::wal(world, host),
            Event::Wake(host) | Event::Probe(host) | Event::Expire(host, _) => Scope::agent(world, host),
            Event::Deliver(id) => {
                let envelope = world.flights.iter().find(|envelope| envelope.id == id);
                envelope.map_or(Scope::World, |envelope| match &envelope.message {
                    Message::Ask(_, Request::Read) => Scope::Heartbeat,
                    Message::Ask(_, Request::Transact(txn))
                        if matches!(txn.put[..], [Record::Heartbeat(_)]) =>
                    {
                        Scope::Heartbeat
                    }
                    Message::Ask(..) | Message::Pause(_) => Scope::World,
                    _ => Scope::agent(world, envelope.host),
                })
            }
            _ => Scope::World,
        }
    }

    /// The actual scope, once the event has been applied.
    pub(crate) fn confirm(self, world: &World, output: &StepOutput) -> Scope {
        let is_kept = match self {
            Scope::Wal(host, _) => self == Scope::wal(world, host),
            Scope::Agent(host, _) => {
                output.events.is_empty() && output.exits.is_empty() && self == Scope::agent(world, host)
            }
            Scope::Heartbeat | Scope::World => true,
        };
        if is_kept && !is_flagged(world) { self } else { Scope::World }
    }

    fn wal(world: &World, host: HostId) -> Scope {
        let data = world.hosts[usize::from(host)].postgres.data.as_ref();
        Scope::Wal(host, data.and_then(|data| data.timeline().copied()))
    }

    fn agent(world: &World, host: HostId) -> Scope {
        Scope::Agent(host, world.hosts[usize::from(host)].order.as_ref().map(|(id, _)| *id))
    }
}

/// The first invariant that is violated after a step that changed only the agent and the guard of `host`.
pub(crate) fn agent_violation(world: &World, host: HostId) -> Option<Violation> {
    epoch_owner::check(world)
        .or_else(|| timeline_unique::check(world))
        .or_else(|| hung_primary::check_full_disk(world))
        .or_else(|| health_endpoint::check_host(world, host))
        .or_else(|| manual_promotion::check_host(world, host))
        .or_else(|| unfenced::check_host(world, host))
        .and_then(|_| first_violation(world))
}

/// Whether no invariant that holds now can be violated by the passing of time, or by more WAL on the same timelines.
pub(crate) fn is_steady(world: &World) -> bool {
    let record = &world.record;
    let is_asynchronous = world.store.view.quorum_record.as_ref().is_some_and(|rule| rule.quorum.acks == 0);
    let is_unsteady = |(host, machine): (u8, &Host)| {
        let postgres = &machine.postgres;
        let epoch = || Some(postgres.data.as_ref()?.timeline()?.epoch);
        // I1, I2: the exemption of a replaced leader ends. I5: its commits may become synchronous ones.
        let is_outvoted = || epoch().is_some_and(|epoch| record.is_outvoted(host, epoch));
        // I10: a hang lasts too long.
        postgres.hangs()
            || postgres.can_acknowledge() && (is_outvoted() || is_asynchronous && postgres.acks.needed > 0)
    };
    // I33, I35: these compare WAL positions.
    world.setup.remote_site().is_none()
        && !world.setup.has_cascade()
        && !(0..).zip(&world.hosts).any(is_unsteady)
}

/// Whether an audit has recorded a violation during a step.
fn is_flagged(world: &World) -> bool {
    world.record.wrong.is_some() || world.record.misjoined.is_some()
}
