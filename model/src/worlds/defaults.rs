//! Worlds with the configuration that `primacy init` creates: three hosts with quorum commit, early failover and failsafe mode.
//!
//! In these worlds the store's response may also arrive after the node has repeated its request.

use super::goals::{ELECTED, FAILSAFE_EXTENDED, REPLACED_EARLY, SYNC_COMMIT, THIRD, WRITABLE};
use super::restrict::{commits_before_failover, heal_together, no_repairs, no_stalls, until_new_primary};
use super::spec::{DEFAULT, Goal, WorldSpec};
use primacy_core::{Config, OpId, Span, Strict};
use primacy_sim::world::World;
use primacy_sim::world::enumerate::{ANY, Bounds};
use primacy_sim::world::event::{Event, Fault, Site};
use primacy_sim::world::host::{Envelope, Message};

const A: Site = Site::Host(0);
const B: Site = Site::Host(1);
const C: Site = Site::Host(2);

/// The lease is just long enough for a short failsafe grant and the full one that follows it.
fn configure(config: &mut Config) {
    config.acks = 1;
    config.strict = Strict::Automatic;
    config.failsafe = true;
    config.ttl = Span(8);
    config.suspect_after = Span(3);
}

pub(super) fn bounds(faults: u8) -> Bounds {
    Bounds {
        epoch_max: 2,
        commits: 1,
        prompt: true,
        late_answers: true,
        faults: Some(faults),
        replicate: true,
        ..Bounds::default()
    }
}

fn one_failover(world: &World, events: &mut Vec<Event>) {
    commits_before_failover(world, events);
    until_new_primary(world, events);
}

const ISOLATION: &[Fault] = &[
    Fault::Cut(A, Site::Store),
    Fault::Cut(Site::Store, A),
    Fault::Cut(A, B),
    Fault::Cut(B, A),
    Fault::Cut(A, C),
    Fault::Cut(C, A),
];

pub(super) const BASE: WorldSpec = WorldSpec { hosts: 3, configure, restrict: one_failover, ..DEFAULT };

pub(super) const PARTITION: WorldSpec = WorldSpec {
    name: "default-partition",
    question: "with the default settings, can an isolated primary acknowledge a commit that its successor lacks?",
    limits: "one commit; all links of the primary are cut and restored at any moment; stops when a new primary accepts writes",
    bounds: || bounds(1),
    outage: ISOLATION,
    restrict: |world, events| {
        one_failover(world, events);
        heal_together(world, events, ISOLATION.len());
    },
    goals: &[SYNC_COMMIT, REPLACED_EARLY],
    ..BASE
};

pub(super) const FALSE_ALARM: WorldSpec = WorldSpec {
    name: "default-false-alarm",
    question: "with the default settings, is a late request harmless when the primary returns during an election?",
    limits: "no commit; all links of the primary are cut and restored at any moment; then one late request; stops at the first \
         takeover",
    bounds: || Bounds { epoch_max: 1, commits: 0, loss: true, zombies: 1, ..bounds(2) },
    goals: &[ELECTED, SEAL_WITHDRAWN, APPLIED_LATE],
    ..PARTITION
};

pub(super) const FAILSAFE: WorldSpec = WorldSpec {
    name: "default-failsafe",
    question: "with the default settings, does a failsafe grant hold when an agent restarts?",
    limits: "one commit; the primary reaches only one standby for good; then one restart of any agent; stops when a new primary \
         accepts writes",
    bounds: || Bounds { agent_dies: ANY, ..bounds(2) },
    outage: &[Fault::Cut(A, Site::Store), Fault::Cut(Site::Store, A), Fault::Cut(A, C), Fault::Cut(C, A)],
    restrict: |world, events| {
        one_failover(world, events);
        no_stalls(world, events);
        events.retain(|event| !matches!(event, Event::Fault(Fault::Heal(..))));
    },
    goals: &[FAILSAFE_EXTENDED, WRITABLE],
    ..BASE
};

pub(super) const LATE_REQUEST: WorldSpec = WorldSpec {
    name: "default-late-request",
    question: "with the default settings, is a request harmless that arrives during or after a failover?",
    limits: "one commit; the primary's power loss, then one late request; no repair; stops when a new primary accepts writes",
    bounds: || Bounds { loss: true, zombies: 1, ..bounds(2) },
    outage: &[Fault::HostDies(0)],
    restrict: |world, events| {
        one_failover(world, events);
        no_repairs(world, events);
    },
    goals: &[SYNC_COMMIT, WRITABLE, APPLIED_LATE],
    ..BASE
};

pub(super) const GUARD_CRASH: WorldSpec = WorldSpec {
    name: "default-guard-crash",
    question: "with the default settings, is a commit kept whose session has outlived its guard?",
    limits: "one commit; two crashes of any guards; stops when a new primary accepts writes",
    bounds: || Bounds { guard_dies: ANY, slow_stops: true, ..bounds(2) },
    restrict: |world, events| {
        one_failover(world, events);
        no_stalls(world, events);
    },
    goals: &[SYNC_COMMIT, ORPHAN_COMMITS],
    queries: &[WRITABLE],
    ..BASE
};

pub(super) const DOUBLE_FAILOVER: WorldSpec = WorldSpec {
    name: "default-double-failover",
    question: "with the default settings, do commits survive two failovers in a row?",
    limits: "two commits on any primary; the primary's power loss, then that of any host; no repair",
    bounds: || Bounds { epoch_max: 3, commits: 2, host_dies: ANY, slow_stops: true, ..bounds(2) },
    outage: &[Fault::HostDies(0)],
    restrict: |world, events| {
        no_stalls(world, events);
        no_repairs(world, events);
    },
    goals: &[SYNC_COMMIT, THIRD],
    ..BASE
};

const SEAL_WITHDRAWN: Goal = Goal {
    name: "a standby withdraws its WAL seal",
    is_reached: |step| step.output.written.contains(&"WAL seal withdrawn"),
};

const APPLIED_LATE: Goal = Goal {
    name: "the store applies a request after its timeout",
    is_reached: |step| {
        let is_delivered = |envelope: &Envelope| {
            *step.event == Event::Deliver(envelope.id) && matches!(envelope.message, Message::Ask(OpId(0), _))
        };
        step.before.flights.iter().any(is_delivered)
    },
};

const ORPHAN_COMMITS: Goal = Goal {
    name: "a session commits after its guard has crashed",
    is_reached: |step| matches!(step.event, Event::Commit(host) if step.before.hosts[usize::from(*host)].postgres.orphans),
};
