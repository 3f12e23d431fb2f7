//! The list of all worlds.

use super::goals::{
    AWAITS_FORMER_LEADER, DEMOTED_EARLY, ELECTED, FAILSAFE_EXTENDED, FENCED, FIRST, JOINED, KEY_GONE,
    LEFT_RUNNING, MISSED, QUARANTINED, REFENCED, REJOINED, REPLACED_EARLY, RESTARTED, REWOUND, SECOND,
    SHUT_DOWN, SWITCHED_OVER, SYNC_COMMIT, TAKEOVER, THIRD, TOO_SHORT, TORN, TTL_CHANGED, UNFENCED, WRITABLE,
};
use super::goals::{CLUSTER_PROMOTED, STANDBY_FAILOVER};
use super::initial::{cloned, diverged, failed_over, isolated_from_store, with_doubled_ttl};
use super::restore::{COPY_LISTED, recovered_twice, standby_restored};
use super::restrict::{commits_before_failover, fixed_order, late_false_alarms, until_new_primary};
use super::spec::{DEFAULT, NAMES, WorldSpec};
use primacy_core::policy::standby_cluster::REMOTE;
use primacy_core::{MachineId, Span, Strict};
use primacy_sim::world::enumerate::{ANY, Bounds};

/// Allows two faults of any of these kinds: a store request or response that is late, lost or applied after
/// its timeout; a frozen or killed agent; a power loss.
fn two_faults() -> Bounds {
    Bounds {
        prompt: true,
        faults: Some(2),
        loss: true,
        zombies: 1,
        agent_dies: ANY,
        agent_freezes: ANY,
        host_dies: ANY,
        slow_stops: true,
        ..Bounds::default()
    }
}

/// Allows one killed agent, power loss or stalled store request.
fn one_crash() -> Bounds {
    Bounds { prompt: true, faults: Some(1), agent_dies: ANY, host_dies: ANY, ..Bounds::default() }
}

/// Allows one commit, and [`one_crash`] with the election that follows it.
fn one_fault_after_failover() -> Bounds {
    Bounds { epoch_max: 3, commits: 1, replicate: true, ..one_crash() }
}

/// All worlds, in the order in which they are checked.
pub(crate) const WORLDS: &[WorldSpec] = &[
    WorldSpec {
        name: "leader-key-loss",
        question: "does any decision depend on the Patroni-compatible leader key?",
        limits: "no message loss, exact clocks, punctual timers, no crashes; stops at the first failover",
        bounds: || Bounds {
            epoch_max: 1,
            leader_key_goes: true,
            late_answers: true,
            slow_stops: true,
            ..Bounds::default()
        },
        goals: &[KEY_GONE],
        ..DEFAULT
    },
    WorldSpec {
        name: "switchover-lease-release",
        question: "is the lease released only after PostgreSQL has stopped?",
        limits: "one switchover, no message loss, exact clocks, no crashes; stops at the first failover",
        bounds: || Bounds { epoch_max: 1, switchovers: 1, slow_orders: true, ..Bounds::default() },
        goals: &[ELECTED],
        ..DEFAULT
    },
    WorldSpec {
        name: "switchover-durability",
        question: "does the new primary have every commit after a switchover?",
        limits: "one switchover, one commit, one power loss or stalled request, exact clocks; only stops take time; one failover",
        bounds: || Bounds {
            epoch_max: 2,
            switchovers: 1,
            commits: 1,
            prompt: true,
            faults: Some(1),
            host_dies: ANY,
            replicate: true,
            slow_stops: true,
            ..Bounds::default()
        },
        goals: &[SWITCHED_OVER, TOO_SHORT],
        ..DEFAULT
    },
    WorldSpec {
        name: "standby-cluster",
        question: "is a cluster demoted and promoted only on request, without a second writer and without loss?",
        limits: "one demotion, then one promotion or failover; one commit, one crash or stalled request, exact clocks",
        hosts: 3,
        configure: |config| {
            if config.me.as_str() == NAMES[2] {
                config.me = REMOTE.into();
            }
        },
        bounds: || Bounds {
            epoch_max: 3,
            switchovers: 2,
            commits: 1,
            prompt: true,
            faults: Some(1),
            agent_dies: ANY,
            host_dies: ANY,
            ..Bounds::default()
        },
        goals: &[STANDBY_FAILOVER, CLUSTER_PROMOTED],
        ..DEFAULT
    },
    WorldSpec {
        name: "agent-shutdown",
        question: "does an agent shut down cleanly on request, and rejoin afterwards?",
        limits: "one shutdown, one fault, exact clocks, no commits; only stops take time; one failover",
        bounds: || Bounds {
            epoch_max: 2,
            shutdowns: 1,
            prompt: true,
            faults: Some(1),
            agent_dies: ANY,
            host_dies: ANY,
            slow_stops: true,
            ..Bounds::default()
        },
        goals: &[SHUT_DOWN, SWITCHED_OVER, REJOINED],
        ..DEFAULT
    },
    WorldSpec {
        name: "maintenance-mode",
        question: "can a second primary be elected while one runs unfenced in maintenance mode?",
        limits: "two hosts, one maintenance period, one shutdown, one fault, exact clocks; only stops take time; stops at \
             the first failover",
        bounds: || Bounds {
            epoch_max: 1,
            pauses: 1,
            shutdowns: 1,
            prompt: true,
            faults: Some(1),
            agent_dies: ANY,
            agent_freezes: ANY,
            host_dies: ANY,
            slow_stops: true,
            ..Bounds::default()
        },
        goals: &[ELECTED, FENCED, UNFENCED, REFENCED, LEFT_RUNNING],
        ..DEFAULT
    },
    WorldSpec {
        name: "postgres-restart",
        question: "can a requested restart cost the primary its lease or create two leaders, also in maintenance mode?",
        limits: "two hosts, one maintenance period, one restart, one fault, exact clocks; only stops take time; stops at \
             the first failover",
        bounds: || Bounds {
            epoch_max: 1,
            pauses: 1,
            restarts: 1,
            prompt: true,
            faults: Some(1),
            agent_dies: ANY,
            agent_freezes: ANY,
            host_dies: ANY,
            slow_stops: true,
            ..Bounds::default()
        },
        goals: &[ELECTED, UNFENCED, REFENCED, RESTARTED],
        ..DEFAULT
    },
    WorldSpec {
        name: "bootstrap",
        question: "is exactly one cluster bootstrapped, whichever host starts first and whichever step is interrupted?",
        limits: "two hosts, one fault, exact clocks; only stops take time; stops at the second epoch",
        prepare: |_| {},
        bounds: || Bounds {
            epoch_max: 1,
            prompt: true,
            faults: Some(1),
            agent_dies: ANY,
            host_dies: ANY,
            slow_stops: true,
            ..Bounds::default()
        },
        goals: &[FIRST, SECOND, JOINED],
        ..DEFAULT
    },
    WorldSpec {
        name: "restored-bootstrap",
        question: "does exactly one of two recovered backups begin the cluster, and is the other one re-cloned?",
        limits: "two hosts, one crash or stalled request, exact clocks; stops at the second epoch",
        prepare: recovered_twice,
        bounds: || Bounds { epoch_max: 2, ..one_crash() },
        goals: &[FIRST, SECOND, JOINED, QUARANTINED],
        ..DEFAULT
    },
    WorldSpec {
        name: "restored-standby",
        question: "can an old backup of a synchronous standby be elected in its place?",
        limits: "two hosts, one crash or stalled request, exact clocks; one failover",
        configure: |config| config.acks = 1,
        prepare: standby_restored,
        bounds: || Bounds { epoch_max: 2, ..one_crash() },
        goals: &[COPY_LISTED, ELECTED],
        ..DEFAULT
    },
    WorldSpec {
        name: "sync-failover",
        question: "is a synchronous commit on every later primary?",
        limits: "three hosts, one commit, one fault, exact clocks; only stops take time; one failover",
        hosts: 3,
        configure: |config| config.acks = 1,
        bounds: || Bounds {
            epoch_max: 2,
            commits: 1,
            prompt: true,
            faults: Some(1),
            agent_dies: ANY,
            agent_freezes: ANY,
            host_dies: ANY,
            replicate: true,
            slow_stops: true,
            ..Bounds::default()
        },
        goals: &[WRITABLE, SYNC_COMMIT],
        ..DEFAULT
    },
    WorldSpec {
        name: "cascade",
        question: "does a cascaded standby fall back to the leader, return to its upstream, and take over?",
        limits: "three hosts, one commit, one crash or stalled request, exact clocks; only stops take time; one failover",
        hosts: 3,
        layout: super::cascade::LAYOUT,
        configure: super::cascade::configure,
        bounds: super::cascade::bounds,
        goals: super::cascade::GOALS,
        ..DEFAULT
    },
    WorldSpec {
        name: "early-failover",
        question: "does a synchronous commit survive when a leader that seems unresponsive is replaced before its lease expires?",
        limits: "three hosts, one commit, one fault, exact clocks; only stops take time; simultaneous timers and store requests \
             take one order; false alarms begin with the early failover timeout; stops when a new primary accepts writes",
        hosts: 3,
        configure: |config| (config.acks, config.ttl, config.suspect_after) = (1, Span(6), Span(3)),
        bounds: || Bounds {
            epoch_max: 2,
            commits: 1,
            doubts: true,
            agent_dies: ANY,
            agent_freezes: ANY,
            host_dies: ANY,
            prompt: true,
            faults: Some(1),
            replicate: true,
            slow_stops: true,
            ..Bounds::default()
        },
        restrict: |world, events| {
            commits_before_failover(world, events);
            fixed_order(world, events);
            late_false_alarms(world, events);
            until_new_primary(world, events);
        },
        goals: &[WRITABLE, SYNC_COMMIT, REPLACED_EARLY],
        ..DEFAULT
    },
    WorldSpec {
        name: "flapping-leader-probe",
        question: "is early failover safe when the leader answers only some probes and the store is slow?",
        limits: "two hosts, three stalled requests (or two and one agent freeze), exact clocks; operations take no time; \
             stops at the first failover",
        configure: |config| (config.acks, config.ttl, config.suspect_after) = (1, Span(6), Span(3)),
        bounds: || Bounds {
            epoch_max: 1,
            doubts: true,
            wavers: true,
            prompt: true,
            faults: Some(3),
            agent_freezes: 1,
            ..Bounds::default()
        },
        goals: &[WRITABLE, REPLACED_EARLY],
        ..DEFAULT
    },
    WorldSpec {
        name: "sync-double-failover",
        question: "does a synchronous commit survive two failovers in a row?",
        limits: "three hosts, one commit, two power losses or stalled requests, exact clocks; only stops take time; two \
             failovers",
        hosts: 3,
        configure: |config| config.acks = 1,
        bounds: || Bounds {
            epoch_max: 3,
            commits: 1,
            prompt: true,
            faults: Some(2),
            host_dies: ANY,
            replicate: true,
            slow_stops: true,
            ..Bounds::default()
        },
        goals: &[WRITABLE, SYNC_COMMIT, THIRD],
        ..DEFAULT
    },
    super::defaults::PARTITION,
    super::defaults::FAILSAFE,
    super::defaults::LATE_REQUEST,
    super::defaults::FALSE_ALARM,
    super::defaults::GUARD_CRASH,
    super::defaults::DOUBLE_FAILOVER,
    super::lost_wal::CRASH,
    super::lost_wal::DAMAGE,
    super::lost_wal::PRIMARY,
    super::lost_wal::STANDBY,
    super::crash::WORLD,
    super::suspension::ASYNCHRONOUS,
    super::suspension::WITH_GRANTS,
    super::quorum::FIVE_HOSTS,
    super::sites::TWO_SITES,
    super::quorum::MODE_OFF,
    super::quorum::MODE_ON,
    super::quorum::QUORUM_OFF,
    super::quorum::QUORUM_ON,
    WorldSpec {
        name: "strict-failover",
        question: "does a strict primary that waits for the former leader show only commits that every later primary has?",
        limits: "two hosts, starting with a promotion after a power loss; one commit, one more fault, exact clocks",
        configure: |config| (config.acks, config.strict) = (1, Strict::On),
        prepare: failed_over,
        bounds: one_fault_after_failover,
        goals: &[AWAITS_FORMER_LEADER, ELECTED],
        ..DEFAULT
    },
    WorldSpec {
        name: "strict-failover-diverged",
        question: "does that also hold if the former leader has a commit that its successor lacks?",
        limits: "two hosts, starting with a promotion after a power loss; one commit, one more fault, exact clocks",
        configure: |config| (config.acks, config.strict) = (1, Strict::On),
        prepare: diverged,
        bounds: one_fault_after_failover,
        goals: &[AWAITS_FORMER_LEADER, REWOUND],
        ..DEFAULT
    },
    WorldSpec {
        name: "heartbeat-loss",
        question: "does a leader stop in time when heartbeats and their responses are late or lost?",
        limits: "exact clocks, punctual timers, no crashes; stops at the first failover",
        bounds: || Bounds { epoch_max: 1, loss: true, slow_stops: true, ..Bounds::default() },
        goals: &[ELECTED, FENCED],
        ..DEFAULT
    },
    WorldSpec {
        name: "failsafe",
        question: "can a leader without the store safely stay primary on a failsafe grant from the only candidate?",
        limits: "two hosts, the first isolated from the store for any length of time, one fault, exact clocks; operations \
             take no time; stops at the first failover",
        configure: |config| config.failsafe = true,
        prepare: isolated_from_store,
        bounds: || Bounds {
            epoch_max: 1,
            prompt: true,
            faults: Some(1),
            agent_dies: ANY,
            ..Bounds::default()
        },
        goals: &[ELECTED, FAILSAFE_EXTENDED],
        ..DEFAULT
    },
    WorldSpec {
        name: "failsafe-retry-timeout",
        question: "can a leader in failsafe mode safely drop its lease before the lease ends?",
        limits: "two hosts, the first isolated from the store for any length of time, one stalled request, exact clocks, no crashes; \
             only stops take time; stops at the first failover",
        configure: |config| {
            config.failsafe = true;
            config.retry_timeout = Some(Span(1));
        },
        prepare: isolated_from_store,
        bounds: || Bounds {
            epoch_max: 1,
            prompt: true,
            faults: Some(1),
            slow_stops: true,
            ..Bounds::default()
        },
        goals: &[ELECTED, FAILSAFE_EXTENDED, DEMOTED_EARLY],
        ..DEFAULT
    },
    WorldSpec {
        name: "handover-priority",
        question: "does a standby that waits for a higher priority still take over if that member has failed?",
        limits: "three hosts, one shutdown, one power loss or stalled request, exact clocks; operations take no time; stops at the \
             first failover",
        hosts: 3,
        configure: |config| config.priority += u32::from(config.me.as_str() == NAMES[2]),
        bounds: || Bounds {
            epoch_max: 1,
            shutdowns: 1,
            prompt: true,
            faults: Some(1),
            host_dies: ANY,
            ..Bounds::default()
        },
        goals: &[SHUT_DOWN, ELECTED],
        ..DEFAULT
    },
    WorldSpec {
        name: "agent-freeze",
        question: "does PostgreSQL stop in time if its agent freezes at any moment?",
        limits: "one freeze, no message loss, exact clocks, no crashes; stops at the first failover",
        bounds: || Bounds { epoch_max: 1, agent_freezes: 1, slow_stops: true, ..Bounds::default() },
        goals: &[ELECTED, FENCED],
        ..DEFAULT
    },
    WorldSpec {
        name: "heartbeat-loss-long-ttl",
        question: "with up to three unanswered heartbeats per lease, is the lease extended from the right one?",
        limits: "exact clocks, punctual timers, no crashes; stops at the first failover",
        configure: |config| config.ttl = Span(8),
        bounds: || Bounds { epoch_max: 1, loss: true, slow_stops: true, ..Bounds::default() },
        goals: &[ELECTED, FENCED],
        ..DEFAULT
    },
    WorldSpec {
        name: "slow-clock",
        question: "does PostgreSQL stop in time on a host with a slow clock?",
        limits: "one freeze, no message loss, no crashes; stops at the first failover",
        configure: |config| config.drift = Span(2),
        bounds: || Bounds {
            epoch_max: 1,
            drift_every: 5,
            agent_freezes: 1,
            slow_stops: true,
            ..Bounds::default()
        },
        goals: &[ELECTED, FENCED],
        ..DEFAULT
    },
    WorldSpec {
        name: "cloned-machine",
        question: "does an agent on a cloned machine mistake the original's lease for its own?",
        limits: "one host and its clone, two faults, exact clocks, punctual timers; stops at the first failover",
        checks_liveness: false,
        configure: |config| {
            if config.me.as_str() == NAMES[1] {
                (config.me, config.machine) = (NAMES[0].into(), MachineId(1));
            }
        },
        prepare: cloned,
        bounds: || Bounds { epoch_max: 1, ..two_faults() },
        goals: &[TAKEOVER],
        ..DEFAULT
    },
    WorldSpec {
        name: "old-primary-rejoin",
        question: "is a diverged old primary ever started half-rewound, or discarded while its data is needed?",
        limits: "two hosts, one fault after the old primary's power loss, one commit, exact clocks, no freezes; stops at \
             the next failover",
        prepare: diverged,
        bounds: || Bounds {
            epoch_max: 2,
            prompt: true,
            faults: Some(1),
            agent_dies: ANY,
            host_dies: ANY,
            fails: ANY,
            commits: 1,
            slow_orders: true,
            late_checkpoints: true,
            ..Bounds::default()
        },
        goals: &[TORN, QUARANTINED, REWOUND, REJOINED],
        ..DEFAULT
    },
    WorldSpec {
        name: "watch-interruption",
        question: "is an election safe when a candidate's watch has missed events?",
        limits: "no other message loss, exact clocks, punctual timers, no crashes; stops at the first failover",
        bounds: || Bounds { epoch_max: 1, watch_breaks: true, slow_stops: true, ..Bounds::default() },
        goals: &[MISSED],
        ..DEFAULT
    },
    WorldSpec {
        name: "agent-restart",
        question: "does an agent act safely after it was killed and restarted?",
        limits: "one crash, exact clocks, punctual timers; stops at the first failover",
        bounds: || Bounds { epoch_max: 1, loss: true, agent_dies: 1, slow_stops: true, ..Bounds::default() },
        goals: &[ELECTED, FENCED],
        ..DEFAULT
    },
    WorldSpec {
        name: "frozen-successor",
        question: "is a failover safe when the winner freezes during it?",
        limits: "one switchover, one freeze, no message loss, exact clocks, no crashes, one failover",
        bounds: || Bounds {
            epoch_max: 2,
            switchovers: 1,
            agent_freezes: 1,
            slow_stops: true,
            ..Bounds::default()
        },
        goals: &[TAKEOVER],
        ..DEFAULT
    },
    WorldSpec {
        name: "message-loss-failover",
        question: "can two hosts be writable at once when any requests and responses are late or lost?",
        limits: "two hosts, one failover, exact clocks, punctual timers, no crashes, no commits; only stops take time",
        bounds: || Bounds { epoch_max: 2, loss: true, slow_stops: true, ..Bounds::default() },
        goals: &[TAKEOVER, FENCED],
        ..DEFAULT
    },
    WorldSpec {
        name: "any-single-fault",
        question: "can two of three hosts be writable at once after any single fault?",
        limits: "one fault of any kind, exact clocks; only stops take time; one failover",
        hosts: 3,
        bounds: || Bounds {
            epoch_max: 2,
            faults: Some(1),
            store_down: ANY,
            watch_breaks: true,
            ..two_faults()
        },
        goals: &[TAKEOVER, WRITABLE, FENCED],
        ..DEFAULT
    },
    WorldSpec {
        name: "slow-clock-two-faults",
        question: "is a tick lost by a slow clock harmless in combination with any two faults?",
        limits: "three hosts, no store outage or broken watch; only stops take time; stops at the first failover",
        hosts: 3,
        configure: |config| config.drift = Span(2),
        bounds: || Bounds { epoch_max: 1, drift_every: 5, slips: Some(1), ..two_faults() },
        goals: &[ELECTED, FENCED],
        ..DEFAULT
    },
    WorldSpec {
        name: "ttl-increase",
        question: "can two hosts be writable at once when the leader's ttl is raised in place during a fault?",
        limits: "two hosts, one change, one fault, exact clocks; only stops take time; stops at the first failover",
        bounds: || Bounds { epoch_max: 1, faults: Some(1), ..two_faults() },
        may_change_ttl: |leader| !leader.patient,
        goals: &[TTL_CHANGED, ELECTED, FENCED],
        ..DEFAULT
    },
    WorldSpec {
        name: "ttl-decrease",
        question: "can two hosts be writable at once when the leader's ttl is lowered in place during a fault?",
        limits: "two hosts, one change, one fault, exact clocks; only stops take time; stops at the first failover",
        prepare: with_doubled_ttl,
        bounds: || Bounds { epoch_max: 1, faults: Some(1), ..two_faults() },
        may_change_ttl: |leader| leader.patient,
        goals: &[TTL_CHANGED, ELECTED, FENCED],
        ..DEFAULT
    },
    WorldSpec {
        name: "any-two-faults",
        question: "can two of three hosts be writable at once after any two faults?",
        limits: "two faults of any kind, exact clocks; only stops take time; one failover",
        long: true,
        hosts: 3,
        bounds: || Bounds { epoch_max: 2, store_down: ANY, watch_breaks: true, ..two_faults() },
        goals: &[TAKEOVER, WRITABLE, FENCED],
        ..DEFAULT
    },
];

#[cfg(test)]
impl WorldSpec {
    /// The world with this name.
    pub(crate) fn find(name: &str) -> Option<&'static WorldSpec> {
        WORLDS.iter().find(|spec| spec.name == name)
    }

    /// A world with a violation: without a margin, the guard may kill PostgreSQL in the tick in which the lease expires.
    pub(crate) fn without_margin() -> &'static WorldSpec {
        Box::leak(Box::new(WorldSpec {
            name: "without-margin",
            configure: |config| config.drift = Span::ZERO,
            checks_liveness: false,
            ..*WorldSpec::find("agent-freeze").expect("the world")
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::WorldSpec;
    use crate::step::{Next, next};
    use primacy_sim::world::World;
    use primacy_sim::world::event::{Event, Fault};

    fn after(world: &World, event: &Event) -> World {
        match next(world, event, &[]) {
            Next::World(after, _) => *after,
            Next::Nothing | Next::Assertion(_) => panic!("event is not enabled: {event}"),
        }
    }

    /// A world in which the leader has just sent a heartbeat.
    fn after_heartbeat() -> World {
        let begin = WorldSpec::find("any-single-fault").expect("the world").initial_state();
        after(&after(&begin, &Event::Advance(1)), &Event::Wake(0))
    }

    fn allows_fault(world: &World) -> bool {
        world.events().iter().any(|event| matches!(event, Event::Stall(_) | Event::Fault(_)))
    }

    #[test]
    fn prompt_request_is_answered_first() {
        let world = after_heartbeat();
        let sent = world.flights[0].id;
        let may = [
            Event::Deliver(sent),
            Event::Stall(sent),
            Event::Fault(Fault::AgentDies(0)),
            Event::Fault(Fault::AgentFreezes(0)),
            Event::Fault(Fault::HostDies(0)),
        ];
        assert_eq!(world.events(), may);
        assert!(after(&world, &may[0]).flights.is_empty(), "the response arrives in the same step");
    }

    #[test]
    fn stalled_request_times_out_and_may_still_arrive() {
        let world = after_heartbeat();
        let stalled = after(&world, &Event::Stall(world.flights[0].id));
        assert!(stalled.events().contains(&Event::Deliver(stalled.flights[0].id)));
        let later = after(&stalled, &Event::Advance(1));
        let gives_up = |event: &&Event| matches!(event, Event::Expire(0, _));
        let events = later.events();
        assert!(!events.contains(&Event::Advance(1)), "the request is due to time out");
        let zombie = after(&later, events.iter().find(gives_up).expect("a timeout is enabled"));
        let revision =
            |world: &World| world.store.view.heartbeat.as_ref().map(|heartbeat| heartbeat.revision);
        let old =
            zombie.flights.iter().find(|envelope| envelope.stalled).expect("the request may still arrive");
        assert!(zombie.events().contains(&Event::Deliver(old.id)));
        assert!(revision(&after(&zombie, &Event::Deliver(old.id))) > revision(&zombie));
    }

    #[test]
    fn fault_limit_is_enforced() {
        let world = after_heartbeat();
        assert!(allows_fault(&world));
        assert!(
            !allows_fault(&after(&world, &Event::Stall(world.flights[0].id))),
            "only one fault is allowed"
        );
    }
}
