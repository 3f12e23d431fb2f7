//! Builds the initial states of the worlds.

use primacy_sim::invariants::progress;
use primacy_sim::world::event::{Event, Fault, Site};
use primacy_sim::world::postgres::Process;
use primacy_sim::world::{StepOutput, World};

/// The ticks within which a leader has listed its standbys and chosen the synchronous ones.
const SETTLE_TICKS: u64 = 10;

/// Runs an empty world without faults until the cluster is healthy and idle, with all standbys eligible.
pub(super) fn healthy(world: &mut World) {
    let mut output = StepOutput::default();
    for host in 0..world.hosts.len() as u8 {
        world.apply(&Event::Fault(Fault::AgentStarts(host)), &mut output);
        run_until(world, |world| {
            world.hosts.iter().any(|machine| machine.postgres.process == Process::Primary)
        });
    }
    run_until(world, |world| {
        let listed = world
            .store
            .view
            .quorum_record
            .as_ref()
            .map_or(0, |quorum_record| quorum_record.quorum.members.len());
        progress::healthy(world).is_ok()
            && listed + 1 + usize::from(world.setup.remote_site().is_some()) == world.hosts.len()
            && world.flights.is_empty()
    });
}

/// Lets the host whose agent is running bootstrap the cluster, starts the others, and runs until all of them stream and the
/// cluster is idle. Unlike [`healthy`], this allows for members that are not eligible.
pub(crate) fn settled(world: &mut World) {
    let is_primary =
        |world: &World, host: u8| world.hosts[usize::from(host)].postgres.process == Process::Primary;
    let hosts = 0..world.hosts.len() as u8;
    run_until(world, |world| hosts.clone().any(|host| is_primary(world, host)));
    for host in hosts.clone() {
        world.apply(&Event::Fault(Fault::AgentStarts(host)), &mut StepOutput::default());
    }
    run_until(world, |world| {
        hosts.clone().all(|host| is_primary(world, host) || world.streams(host).is_some())
    });
    let end = world.now + SETTLE_TICKS;
    run_until(world, |world| world.now >= end && world.flights.is_empty());
}

/// A healthy cluster whose primary has twice the usual TTL.
pub(super) fn with_doubled_ttl(world: &mut World) {
    world.host(0).patient = true;
    healthy(world);
}

/// A healthy cluster whose primary has just been isolated from the store.
pub(super) fn isolated_from_store(world: &mut World) {
    healthy(world);
    let mut output = StepOutput::default();
    for (from, to) in [(Site::Host(0), Site::Store), (Site::Store, Site::Host(0))] {
        world.apply(&Event::Fault(Fault::Cut(from, to)), &mut output);
    }
}

/// A failover without divergence: the first primary has lost power, and the other host has just become writable.
pub(super) fn failed_over(world: &mut World) {
    healthy(world);
    assert!(world.apply(&Event::Fault(Fault::HostDies(0)), &mut StepOutput::default()));
    run_until(world, |world| world.hosts[1].postgres.process == Process::Primary);
}

/// A failover with divergence: the first primary acknowledged a commit that was never replicated and then
/// lost power. The other host has just become writable.
pub(super) fn diverged(world: &mut World) {
    healthy(world);
    let mut output = StepOutput::default();
    let link = (Site::Host(0), Site::Host(1));
    let events = [
        Event::Fault(Fault::Cut(link.0, link.1)),
        Event::Commit(0),
        Event::Fault(Fault::HostDies(0)),
        Event::Fault(Fault::Heal(link.0, link.1)),
    ];
    for event in events {
        assert!(world.apply(&event, &mut output), "event is not enabled: {event}");
    }
    run_until(world, |world| world.hosts[1].postgres.process == Process::Primary);
}

/// A cluster of one host, and a clone of that machine with all its disks. The clone's agent has not started
/// yet.
pub(super) fn cloned(world: &mut World) {
    let mut output = StepOutput::default();
    world.apply(&Event::Fault(Fault::AgentStarts(0)), &mut output);
    run_until(world, |world| {
        let expansion = world.hosts[0].node().is_some_and(|node| node.is_primary(world.local(0)));
        expansion && world.flights.is_empty()
    });
    let original = world.hosts[0].clone();
    let clone = world.host(1);
    (clone.saved, clone.postgres.data) = (original.saved, original.postgres.data);
}

fn run_until(world: &mut World, done: impl Fn(&World) -> bool) {
    let mut output = StepOutput::default();
    for _ in 0..1_000 {
        if done(world) {
            return;
        }
        let passes = |event: &Event| matches!(event, Event::Deliver(_) | Event::Wake(_));
        let before = world.clone();
        if let Some(event) = world.events().into_iter().find(passes) {
            world.apply(&event, &mut output);
        }
        if *world == before {
            world.apply(&Event::Advance(1), &mut output);
        }
    }
    panic!("the cluster does not become healthy: {:?}", progress::healthy(world));
}
