//! I37: `failover_priority` orders a clean handover, and `retry_timeout` limits how long an isolated primary accepts writes.

use crate::world::World;
use crate::world::event::HostId;
use crate::world::layout::HOSTS_MAX;
use primacy_core::event::Eligibility;
use primacy_core::{Event, Node, Role, Span, Time};
use std::cmp::Reverse;

/// The allowance for late timers and a slow clock.
const GRACE: Span = Span::secs(2);

/// Describes the violation if `event` is a claim that leaves a standby of higher priority no time to take over a released lease.
pub(crate) fn check_handover(world: &World, host: HostId, event: &Event) -> Option<String> {
    let Event::ClaimsLease { right: Eligibility::HandedOver, .. } = event else { return None };
    let node = world.hosts[usize::from(host)].node()?;
    let (view, config) = (node.view(), node.config());
    let lease = view
        .lease
        .as_ref()
        .filter(|_| view.lease == world.store.view.lease && view.heartbeat == world.store.view.heartbeat)?;
    let waited = Span(world.now.saturating_sub(world.record.beaten));
    if lease.released.as_ref()?.to.as_ref() == Some(&config.me) || waited.times(2) >= config.handover_timeout
    {
        return None;
    }
    let record = view.quorum_record.as_ref()?;
    let quorum = &record.quorum;
    // The leader's site ranks above the priority.
    let is_local = |name| {
        let hosts = world.setup.host(name).zip(world.setup.host(&record.leader));
        hosts.is_some_and(|(member, leader)| world.setup.shares_site(member, leader))
    };
    let mut others = view.members.values().filter(|member| member.name != config.me);
    let better = others.find(|member| {
        member.priority > 0
            && (Reverse(member.fitness), is_local(&member.name), member.priority)
                > (Reverse(node.fitness()), is_local(&config.me), config.priority)
            && quorum.members.get(&member.name) == Some(&member.copy)
    })?;
    Some(format!(
        "{} claims the lease {waited} after its release, although {} has a higher priority or is in the leader's site",
        config.me, better.name
    ))
}

/// For each host, its lease deadline and the last true time at which it had no reason to give up failsafe mode.
#[derive(Clone, Default)]
pub(crate) struct Isolation([(Option<Time>, u64); HOSTS_MAX as usize]);

impl Isolation {
    /// Describes the violation if a leader in failsafe mode has stayed primary for too long without any renewal of its lease.
    pub(crate) fn advance(&mut self, world: &World) -> Option<String> {
        world.hosts.iter().zip(&mut self.0).find_map(|(machine, (deadline, since))| {
            let limited = |node: &&Node| node.config().retry_timeout.is_some() && node.is_in_failsafe();
            let node = machine.running().filter(limited);
            let current = node.and_then(Node::lease_deadline);
            if std::mem::replace(deadline, current) != current {
                *since = world.now;
            }
            // A standby leader accepts no writes, nor does a server that an operator has stopped.
            let node = node.filter(|node| {
                matches!(node.role(), Role::Primary(_)) && machine.postgres.can_acknowledge()
            })?;
            // A leader that no member can replace needs no grants, and loses no commits by staying primary.
            node.view()
                .quorum_record
                .as_ref()
                .filter(|it| it.quorum.seals_needed() <= it.quorum.members.len())?;
            let (config, timeout) = (node.config(), node.config().retry_timeout?);
            // A leader knows that the store is unreachable only once a heartbeat has timed out.
            let limit = timeout.times(2).max(config.heartbeat_interval + config.store_timeout) + GRACE;
            let isolated = Span(world.now.saturating_sub(world.record.beaten.max(*since)));
            (isolated > limit).then(|| {
                format!(
                    "{} is primary {isolated} after its last grant, with a retry_timeout of {timeout}",
                    config.me
                )
            })
        })
    }
}
