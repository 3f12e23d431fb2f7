//! The situations that worlds must reach.

use super::spec::Goal;
use primacy_core::instance::Instance;
use primacy_core::output::Reply;
use primacy_core::{Epoch, Event as NodeEvent, Name};
use primacy_sim::world::World;
use primacy_sim::world::event::{Event, Fault};
use primacy_sim::world::host::Host;
use primacy_sim::world::postgres::Process;

pub(super) const ELECTED: Goal = Goal {
    name: "another host is elected",
    is_reached: |step| step.after.epoch() > step.before.epoch() && leader(step.after) != leader(step.before),
};

pub(super) const STANDBY_FAILOVER: Goal = Goal {
    name: "another host becomes the standby leader",
    is_reached: |step| step.before.is_standby_cluster() && leader(step.after) != leader(step.before),
};

pub(super) const CLUSTER_PROMOTED: Goal = Goal {
    name: "a standby cluster is promoted",
    is_reached: |step| step.before.is_standby_cluster() && !step.after.is_standby_cluster(),
};

pub(super) const TAKEOVER: Goal = Goal {
    name: "another host acquires the lease",
    is_reached: |step| {
        step.output
            .events
            .iter()
            .any(|(host, emitted)| *host > 0 && matches!(emitted, NodeEvent::Elected { .. }))
    },
};

pub(super) const WRITABLE: Goal = Goal {
    name: "another host is writable",
    is_reached: |step| {
        step.after.hosts[1..].iter().any(|machine| machine.postgres.process == Process::Primary)
    },
};

pub(super) const FENCED: Goal = Goal {
    name: "the guard kills a primary",
    is_reached: |step| {
        let Event::GuardFires(host) = step.event else { return false };
        step.before.hosts[usize::from(*host)].postgres.process == Process::Primary
    },
};

pub(super) const DEMOTED_EARLY: Goal = Goal {
    name: "a leader demotes itself before its kill deadline",
    is_reached: |step| {
        step.output.events.iter().any(|(_, emitted)| matches!(emitted, NodeEvent::LeaseEnds { .. }))
    },
};

pub(super) const UNFENCED: Goal = Goal {
    name: "a primary's kill deadline is lifted",
    is_reached: |step| {
        step.output.events.iter().any(|(_, emitted)| matches!(emitted, NodeEvent::FencingDisabled))
    },
};

pub(super) const REFENCED: Goal = Goal {
    name: "a primary gets a kill deadline again",
    is_reached: |step| {
        step.output.events.iter().any(|(_, emitted)| matches!(emitted, NodeEvent::FencingEnabled))
    },
};

pub(super) const RESTARTED: Goal = Goal {
    name: "a primary is restarted and keeps its lease",
    is_reached: |step| step.output.replies.contains(&(0, Reply::Restarted)) && writable(step.after, 0),
};

pub(super) const LEFT_RUNNING: Goal = Goal {
    name: "an agent exits and leaves its primary running",
    is_reached: |step| step.output.exits.contains(&0) && writable(step.after, 0),
};

pub(super) const KEY_GONE: Goal = Goal {
    name: "the leader key is deleted",
    is_reached: |step| matches!(step.event, Event::Fault(Fault::LeaderKeyGone)),
};

pub(super) const SWITCHED_OVER: Goal = Goal {
    name: "the target of a switchover becomes primary",
    is_reached: |step| {
        step.before.record.handed.is_some() && writable(step.after, 1) && !writable(step.before, 1)
    },
};

pub(super) const TOO_SHORT: Goal = Goal {
    name: "a standby lacks the final WAL of a released lease",
    is_reached: |step| {
        let lease = step.after.store.view.lease.as_ref();
        let end = lease.and_then(|lease| lease.released.as_ref()?.end);
        let lacks =
            step.after.hosts[1].postgres.data.as_ref().zip(end).is_some_and(|(data, end)| data.end < end);
        lacks && matches!(step.after.hosts[1].postgres.process, Process::Recovery(_))
    },
};

pub(super) const TORN: Goal = Goal {
    name: "an interrupted rewind is detected",
    is_reached: |step| {
        let incomplete = |world: &World| {
            world.hosts[0].node().is_some_and(|node| *node.instance() == Instance::Incomplete)
        };
        incomplete(step.after) && !incomplete(step.before)
    },
};

pub(super) const QUARANTINED: Goal = Goal {
    name: "a data directory is quarantined",
    is_reached: |step| step.after.hosts[0].postgres.aside > step.before.hosts[0].postgres.aside,
};

pub(super) const REWOUND: Goal = Goal {
    name: "a data directory is rewound",
    is_reached: |step| {
        step.output.events.iter().any(|(_, emitted)| matches!(emitted, NodeEvent::Rewound { .. }))
    },
};

pub(super) const REJOINED: Goal = Goal {
    name: "the old primary follows the new one",
    is_reached: |step| step.after.streams(0) == Some(1) && step.before.streams(0).is_none(),
};

pub(super) const SHUT_DOWN: Goal =
    Goal { name: "an agent shuts down cleanly", is_reached: |step| !step.output.exits.is_empty() };

pub(super) const FIRST: Goal = Goal {
    name: "the first host becomes primary",
    is_reached: |step| writable(step.after, 0) && !writable(step.before, 0),
};

pub(super) const SECOND: Goal = Goal {
    name: "the second host becomes primary",
    is_reached: |step| writable(step.after, 1) && !writable(step.before, 1),
};

pub(super) const THIRD: Goal = Goal {
    name: "a primary of the third epoch opens",
    is_reached: |step| {
        step.after.epoch().0 == 3
            && (0..3).any(|host| writable(step.after, host) && !writable(step.before, host))
    },
};

pub(super) const JOINED: Goal = Goal {
    name: "the second host follows the first",
    is_reached: |step| step.after.streams(1) == Some(0) && step.before.streams(1).is_none(),
};

pub(super) const SYNC_COMMIT: Goal = Goal {
    name: "a synchronous commit is acknowledged",
    is_reached: |step| {
        let promised = |world: &World| world.record.promised.get(&(Epoch(1), 0)).copied();
        promised(step.after) > promised(step.before)
    },
};

pub(super) const AWAITS_FORMER_LEADER: Goal = Goal {
    name: "a new primary admits clients and waits for the stopped former leader",
    is_reached: |step| {
        let waits = |machine: &Host| {
            machine.postgres.process == Process::Primary
                && machine.postgres.acks.members.contains(&Name::from("a"))
        };
        step.after.hosts[0].node().is_none() && step.after.hosts[1..].iter().any(waits)
    },
};

pub(super) const REPLACED_EARLY: Goal = Goal {
    name: "two servers are writable, and the old one's commits block",
    is_reached: |step| {
        writable(step.after, 0)
            && step.after.hosts[1..].iter().any(|machine| machine.postgres.process == Process::Primary)
    },
};

pub(super) const FAILSAFE_EXTENDED: Goal = Goal {
    name: "a failsafe grant extends the lease beyond the last heartbeat's",
    is_reached: |step| {
        let lease =
            |world: &World| world.hosts[0].node().and_then(|node| node.lease().map(|lease| lease.authority));
        let in_failsafe =
            step.output.events.iter().any(|(_, event)| matches!(event, NodeEvent::EnteredFailsafe));
        lease(step.after) > lease(step.before) && in_failsafe
    },
};

pub(super) const MISSED: Goal = Goal {
    name: "a standby rereads the store after its watch broke",
    is_reached: |step| step.output.moves.contains(&("standby", "watch interrupted", "standby")),
};

pub(super) const TTL_CHANGED: Goal = Goal {
    name: "the lease record gets the new ttl while its primary stays writable",
    is_reached: |step| {
        let ttl = |world: &World| world.store.view.lease.as_ref().map(|lease| lease.ttl);
        ttl(step.after) != ttl(step.before) && writable(step.after, 0)
    },
};

fn writable(world: &World, host: usize) -> bool {
    world.hosts[host].postgres.process == Process::Primary
}

fn leader(world: &World) -> Option<&Name> {
    world.store.view.lease.as_ref().map(|lease| &lease.holder)
}
