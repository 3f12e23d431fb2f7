//! I10 (progress): within a bound after all faults are repaired, there is exactly one writable primary and
//! all other members stream from it. Every node knows its current data directory, and every restart or
//! switchover request has been answered.

use super::{sites, topology};
use crate::world::World;
use crate::world::event::HostId;
use crate::world::postgres::Process;
use primacy_core::{Node, Role};

/// Whether this host is a writable primary, or a standby leader that is connected to the other site.
pub(crate) fn serves(world: &World, host: HostId) -> bool {
    let (machine, now) = (&world.hosts[usize::from(host)], world.local(host));
    let Some(node) = machine.running() else { return false };
    match machine.postgres.process {
        Process::Recovery(Some((source, _))) if world.is_remote(source) => node.is_standby_leader(now),
        _ => node.is_primary(now) && machine.postgres.can_acknowledge(),
    }
}

/// Whether every member has all WAL of the leader, and the store has that leader's lease.
pub(crate) fn is_replicated(world: &World, leader: HostId) -> bool {
    let end = |host: HostId| world.hosts[usize::from(host)].postgres.data.as_ref().map(|data| data.end);
    let mut members = (0..world.hosts.len() as HostId).filter(|host| !world.is_remote(*host));
    let leads =
        world.store.view.lease.as_ref().is_some_and(|lease| lease.holder == *world.setup.name(leader));
    leads && members.all(|host| end(host) == end(leader))
}

/// Returns the primary or the standby leader if the cluster is healthy.
///
/// # Errors
/// Describes the first unmet condition.
pub fn healthy(world: &World) -> Result<HostId, String> {
    if world.wants_standby_cluster() != world.is_standby_cluster() {
        return Err("the requested promotion or demotion of the cluster has not happened".into());
    }
    if !world.paused && world.has_non_expiring_lease() {
        return Err("the lease still never expires, although maintenance mode is off".into());
    }
    let all = || (0u8..).zip(&world.hosts).filter(|(host, _)| !world.is_remote(*host));
    let mut primaries = all().filter(|(host, _)| serves(world, *host));
    let Some((primary, _)) = primaries.next() else {
        let roles: Vec<_> = world
            .hosts
            .iter()
            .map(|machine| machine.node().map_or("no agent", |n| n.role().label()))
            .collect();
        return Err(format!("there is no writable primary; roles: {}", roles.join(", ")));
    };
    if primaries.next().is_some() {
        return Err("there is more than one primary".into());
    }
    for (host, machine) in all() {
        if machine.node().is_some_and(|node| node.persistent_state().copy != machine.saved.copy) {
            let me = world.setup.name(host);
            return Err(format!("{me} has a stale data directory ID"));
        }
    }
    for (host, machine) in all().filter(|(host, _)| *host != primary) {
        let me = world.setup.name(host);
        if !machine.running().is_some_and(|node| matches!(node.role(), Role::Standby)) {
            let role = machine.node().map_or("no agent", |node| node.role().label());
            return Err(format!("{me} is {role}, not a standby"));
        }
        let upstream = topology::expected_upstream(world, host, primary);
        if world.streams(host) != Some(upstream) {
            let from = if upstream == primary { "the primary" } else { "its upstream (I35)" };
            return Err(format!("{me} does not stream from {from}"));
        }
        topology::check_cascaded(world, host, primary)?;
    }
    if let Some((host, _)) = all().find(|(_, machine)| machine.node().is_some_and(Node::is_restarting)) {
        return Err(format!("{} has not answered a restart request", world.setup.name(host)));
    }
    let view = &world.store.view;
    if view.switchover.as_ref().is_some_and(|it| it.epoch == view.epoch() && it.refused.is_none()) {
        return Err(format!("{} has not answered a switchover request", world.setup.name(primary)));
    }
    let machine = &world.hosts[usize::from(primary)];
    let is_recorded =
        world.store.view.quorum_record.as_ref().is_some_and(|it| it.leader_copy == machine.saved.copy);
    if world.is_standby_cluster() && !is_recorded {
        return Err("the standby leader has not begun an epoch for its new data directory".into());
    }
    let usable = topology::usable_standbys(world, primary);
    let expected = |node: &Node| {
        node.config().acks.min(usable.len())
            + usize::from(sites::has_local_successor(world, primary, &usable))
    };
    if !world.is_standby_cluster()
        && machine.node().is_some_and(|node| machine.postgres.acks.needed != expected(node))
    {
        return Err(format!(
            "the synchronous standbys of {} are {}, which differs from its configuration",
            world.setup.name(primary),
            machine.postgres.acks
        ));
    }
    sites::check_healthy(world, primary, &usable)?;
    Ok(primary)
}

#[cfg(test)]
mod tests {
    use super::healthy;
    use crate::world::fixtures::with_primary;

    #[test]
    fn primary_without_agent_is_unhealthy() {
        assert!(healthy(&with_primary()).unwrap_err().contains("no writable primary"));
    }
}
