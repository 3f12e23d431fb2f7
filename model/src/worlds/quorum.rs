//! Worlds about the size of the synchronous quorum: a large one, and one that changes.

use super::goals::{SYNC_COMMIT, WRITABLE};
use super::initial::healthy;
use super::restrict::{commits_before_failover, no_repairs, no_stalls, until_new_primary};
use super::spec::{DEFAULT, Goal, WorldSpec};
use primacy_sim::world::World;
use primacy_sim::world::enumerate::{ANY, Bounds};
use primacy_sim::world::event::{Event, Fault};
use primacy_sim::world::postgres::Process;

pub(super) const FIVE_HOSTS: WorldSpec = WorldSpec {
    name: "two-sync-standbys",
    question: "with five hosts and two synchronous standbys, does a commit survive the loss of the primary and any standby?",
    limits: "five hosts, one commit, power loss of the primary and then of any other host, no repair, no stalled request, exact \
         clocks; operations take no time; stops when a new primary accepts writes",
    hosts: 5,
    configure: |config| config.acks = 2,
    bounds: || Bounds { host_dies: ANY, ..with_commit(2) },
    outage: &[Fault::HostDies(0)],
    restrict: |world, events| {
        for restrict in [no_repairs, no_stalls, commits_before_failover, until_new_primary] {
            restrict(world, events);
        }
    },
    goals: &[SYNC_COMMIT, WRITABLE, SURVIVES_TWO_LOSSES],
    ..DEFAULT
};

pub(super) const MODE_OFF: WorldSpec = WorldSpec {
    name: "sync-mode-off",
    question: "is a failover safe while the hosts turn synchronous mode off, each at its own moment?",
    limits: "two hosts, one change on each, one commit, one crash or stalled request, exact clocks; operations take no time; \
         one failover",
    configure: |config| config.acks = 1,
    bounds: || Bounds { agent_dies: ANY, host_dies: ANY, ..with_commit(1) },
    may_change_mode: |machine| !machine.trusting,
    goals: &[CLIENT_COMMIT, MODE_CHANGED, FAILOVER_DURING_CHANGE],
    ..DEFAULT
};

pub(super) const MODE_ON: WorldSpec = WorldSpec {
    name: "sync-mode-on",
    question: "is a failover safe while the hosts turn synchronous mode on, each at its own moment?",
    prepare: asynchronous,
    may_change_mode: |machine| machine.trusting,
    ..MODE_OFF
};

pub(super) const QUORUM_OFF: WorldSpec = WorldSpec {
    name: "quorum-mode-off",
    question: "is a failover safe while the old and the new leader turn off a quorum of one in two standbys?",
    limits: "three hosts, each of which changes once while it holds or claims the lease; one commit before the failover, one \
         crash or stalled request, exact clocks; operations take no time; one failover",
    hosts: 3,
    may_change_mode: |machine| !machine.trusting && machine.clock_affects_lease(),
    restrict: commits_before_failover,
    ..MODE_OFF
};

pub(super) const QUORUM_ON: WorldSpec = WorldSpec {
    name: "quorum-mode-on",
    question: "is a failover safe while the old and the new leader turn on a quorum of one in two standbys?",
    prepare: asynchronous,
    may_change_mode: |machine| machine.trusting && machine.clock_affects_lease(),
    ..QUORUM_OFF
};

fn with_commit(faults: u8) -> Bounds {
    Bounds {
        epoch_max: 2,
        commits: 1,
        prompt: true,
        faults: Some(faults),
        replicate: true,
        ..Bounds::default()
    }
}

/// A healthy cluster in which every host has turned synchronous mode off.
fn asynchronous(world: &mut World) {
    world.hosts.iter_mut().for_each(|machine| machine.trusting = true);
    healthy(world);
}

fn has_new_primary(world: &World) -> bool {
    world.hosts[1..].iter().any(|machine| machine.postgres.process == Process::Primary)
}

const SURVIVES_TWO_LOSSES: Goal = Goal {
    name: "a standby is promoted after a synchronous commit and two power losses",
    is_reached: |step| {
        let lost = step.before.hosts.iter().filter(|machine| !machine.up).count();
        let is_promoted = has_new_primary(step.after) && !has_new_primary(step.before);
        lost == 2 && is_promoted && step.before.record.promised.values().any(|end| end.0 > 1)
    },
};

/// Turning synchronous mode on also makes the existing WAL synchronous, which does not count here.
const CLIENT_COMMIT: Goal = Goal {
    name: "a standby acknowledges a client's commit",
    is_reached: |step| matches!(step.event, Event::Replicate(_)) && (SYNC_COMMIT.is_reached)(step),
};

const MODE_CHANGED: Goal = Goal {
    name: "the first leader records the new mode in the store",
    is_reached: |step| {
        let acks = |world: &World| world.store.view.quorum_record.as_ref().map(|record| record.quorum.acks);
        step.after.epoch().0 == 1 && acks(step.after) != acks(step.before)
    },
};

const FAILOVER_DURING_CHANGE: Goal = Goal {
    name: "a standby is promoted while the hosts disagree about the mode",
    is_reached: |step| {
        let hosts = &step.before.hosts;
        let disagree = hosts.iter().any(|machine| machine.trusting != hosts[0].trusting);
        disagree && has_new_primary(step.after) && !has_new_primary(step.before)
    },
};
