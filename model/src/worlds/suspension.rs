//! The worlds in which a primary is suspended at its kill deadline, and may resume.

use super::defaults::PARTITION;
use super::restrict::{heal_together, until_new_primary};
use super::spec::{DEFAULT, Goal, WorldSpec};
use primacy_core::Config;
use primacy_core::Span;
use primacy_sim::world::World;
use primacy_sim::world::enumerate::{ANY, Bounds};
use primacy_sim::world::event::{Event, Fault, Site};

const A: Site = Site::Host(0);
const B: Site = Site::Host(1);
const C: Site = Site::Host(2);

/// Nobody reaches the store, and the primary reaches nobody.
const DISTURBANCE: &[Fault] = &[
    Fault::Cut(A, Site::Store),
    Fault::Cut(Site::Store, A),
    Fault::Cut(B, Site::Store),
    Fault::Cut(C, Site::Store),
    Fault::Cut(A, B),
    Fault::Cut(A, C),
];

const CUT_FROM_STORE: &[Fault] = &[Fault::Cut(A, Site::Store), Fault::Cut(Site::Store, A)];

/// The suspension can outlast the lease and an election.
fn configure(config: &mut Config) {
    config.suspend_timeout = Some(Span(6));
}

/// Only grants can resume the primary, because its link to the store stays cut.
fn repair_during_suspension(world: &World, events: &mut Vec<Event>) {
    let is_cut = |host| world.cuts.contains(&(host, Site::Store));
    if is_cut(C) && !is_cut(B) {
        *events = vec![Event::Fault(Fault::Heal(C, Site::Store))];
        return;
    }
    events.retain(|event| match event {
        Event::Fault(Fault::Heal(from, to)) => {
            world.hosts[0].postgres.is_suspended() && [(B, Site::Store), (A, B)].contains(&(*from, *to))
        }
        _ => true,
    });
}

pub(super) const ASYNCHRONOUS: WorldSpec = WorldSpec {
    name: "suspension",
    question: "can a suspended primary resume after another member has claimed the lease?",
    limits: "two hosts, no commit; the primary is cut off from the store and restored at any moment; then one late request, or one \
         freeze or crash of an agent or a guard",
    configure,
    bounds: || Bounds {
        epoch_max: 2,
        prompt: true,
        loss: true,
        zombies: 1,
        faults: Some(2),
        agent_dies: ANY,
        agent_freezes: ANY,
        guard_dies: ANY,
        ..Bounds::default()
    },
    outage: CUT_FROM_STORE,
    restrict: |world, events| heal_together(world, events, CUT_FROM_STORE.len()),
    goals: &[RESUMED, REPLACED],
    ..DEFAULT
};

pub(super) const WITH_GRANTS: WorldSpec = WorldSpec {
    name: "default-suspension",
    question: "with the default settings, can failsafe grants resume a suspended primary that has been replaced?",
    limits: "no commit; all hosts lose the store, and the primary its standbys; once it is suspended, the standbys regain the store \
         and the primary its first standby, at any moments; stops when a new primary accepts writes",
    configure: |config| {
        (PARTITION.configure)(config);
        configure(config);
    },
    bounds: || Bounds {
        epoch_max: 2,
        prompt: true,
        late_answers: true,
        faults: Some(1),
        ..Bounds::default()
    },
    outage: DISTURBANCE,
    restrict: |world, events| {
        until_new_primary(world, events);
        repair_during_suspension(world, events);
    },
    goals: &[RESUMED, REPLACED],
    ..PARTITION
};

const RESUMED: Goal = Goal {
    name: "a suspended primary resumes",
    is_reached: |step| {
        step.before.hosts[0].postgres.is_suspended() && step.after.hosts[0].postgres.can_acknowledge()
    },
};

const REPLACED: Goal = Goal {
    name: "another member is writable while the primary is suspended",
    is_reached: |step| {
        let hosts = &step.after.hosts;
        hosts[0].postgres.is_suspended() && hosts.iter().any(|host| host.postgres.can_acknowledge())
    },
};
