//! I18: a leader gives up its primary as hung only if the server is not working and a live successor exists.
//!
//! The leader acts on observations that are slightly old, so this invariant is checked against the recent history of a run.

use crate::world::World;
use crate::world::event::HostId;
use crate::world::layout::HOSTS_MAX;
use crate::world::postgres::Process;
use primacy_core::instance::Op;
use primacy_core::{Event, Span};

/// How long a leader may take to notice a change, in microseconds.
const NOTICE_US: u64 = 3_000_000;

/// The true times at which each host last had a reason to fail over.
#[derive(Clone, Default)]
pub(crate) struct History {
    /// The last time at which the server was not working or its agent could not observe it.
    unhealthy: [u64; HOSTS_MAX as usize],
    /// The last time at which the host had a possible successor.
    replaceable: [u64; HOSTS_MAX as usize],
}

impl History {
    /// Records the health of all servers after a step. Crash recovery counts as work.
    pub(crate) fn record_health(&mut self, world: &World) {
        for (machine, unhealthy) in world.hosts.iter().zip(&mut self.unhealthy) {
            let recovers =
                machine.order.as_ref().is_some_and(|(_, operation)| operation.op == Op::StartInPlace);
            let follows = world.is_standby_cluster() && machine.postgres.process != Process::Down;
            let works = (machine.postgres.process == Process::Primary || recovers || follows)
                && !machine.postgres.hangs();
            if !works || !machine.listens() {
                *unhealthy = world.now;
            }
        }
    }

    /// Records whether this host has a successor at a moment when its agent can ask for one.
    pub(crate) fn record_successor(&mut self, world: &World, host: HostId) {
        let leads = world.hosts[usize::from(host)].node().is_some_and(|node| node.lease().is_some());
        if leads && world.has_possible_successor(host) {
            self.replaceable[usize::from(host)] = world.now;
        }
    }

    /// Describes the violation if `event` begins a needless failover. Where probes fail at random, a leader cannot know that its
    /// server works.
    pub(crate) fn check(
        &self,
        world: &World,
        host: HostId,
        event: &Event,
        probes_fail: bool,
    ) -> Option<String> {
        let Event::PrimaryHangs { unproved } = event else { return None };
        let node = world.hosts[usize::from(host)].node().filter(|node| !node.is_exiting())?;
        let me = &node.config().me;
        node.view().quorum_record.as_ref().filter(|quorum_record| quorum_record.leader == *me)?;
        let worked = world.now - self.unhealthy[usize::from(host)];
        if worked > NOTICE_US && !probes_fail && *unproved < node.config().start_timeout {
            return Some(format!("{me} gives up a server that has been working for {}", Span(worked)));
        }
        let alone = world.now - self.replaceable[usize::from(host)];
        (alone > NOTICE_US).then(|| format!("{me} gives up its primary without a live successor"))
    }
}
