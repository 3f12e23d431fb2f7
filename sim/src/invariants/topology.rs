//! I35: replication connections form no cycle, whatever the `replicatefrom` tags say. Once all faults are repaired, each
//! standby streams from the member that its tag names. It is then electable in asynchronous mode, and no commit waits for it.

use crate::world::World;
use crate::world::event::HostId;
use primacy_core::Name;

/// Reports standbys that stream from each other.
pub(super) fn check(world: &World) -> Option<String> {
    // A new standby leader keeps its previous source until it is told to follow the other site.
    if !world.setup.has_cascade() || world.is_standby_cluster() {
        return None;
    }
    let is_in_cycle = |host: &HostId| returns_to(world, *host, |host| world.streams(host));
    let host = (0..world.hosts.len() as HostId).find(is_in_cycle)?;
    Some(format!("{} streams in a cycle of standbys, which receives no WAL", world.setup.name(host)))
}

/// Whether a chain of upstreams leads from `host` back to it.
fn returns_to(world: &World, host: HostId, upstream: impl Fn(HostId) -> Option<HostId>) -> bool {
    std::iter::successors(upstream(host), |host| upstream(*host)).take(world.hosts.len()).any(|it| it == host)
}

/// The upstream that the tags ask for.
fn tagged_upstream(world: &World, host: HostId, primary: HostId) -> HostId {
    let named = |host| world.setup.replicates_from(host).filter(|_| host != primary);
    named(host).filter(|_| !returns_to(world, host, named)).unwrap_or(primary)
}

fn standbys(world: &World, primary: HostId) -> impl Iterator<Item = HostId> {
    (0..world.hosts.len() as HostId).filter(move |host| *host != primary && !world.is_remote(*host))
}

fn is_up(world: &World, host: HostId) -> bool {
    world.hosts[usize::from(host)].up
}

fn may_acknowledge(world: &World, host: HostId, primary: HostId) -> bool {
    let config = &world.setup.configs[usize::from(host)];
    config.priority.min(config.sync_priority) > 0 && world.setup.site_permits(primary, host)
}

/// The host from which a standby streams once the running hosts have settled. It is the primary if the tags would leave too few
/// standbys for strict mode, as that standby's own configuration has it.
pub(super) fn expected_upstream(world: &World, host: HostId, primary: HostId) -> HostId {
    let named = tagged_upstream(world, host, primary);
    if named == primary || !is_up(world, named) {
        return primary;
    }
    let is_direct = |other: &HostId| {
        is_up(world, *other)
            && tagged_upstream(world, *other, primary) == primary
            && may_acknowledge(world, *other, primary)
    };
    let config = world.config_file(host);
    let is_needed = world.store.view.is_strict(&config)
        && may_acknowledge(world, host, primary)
        && standbys(world, primary).filter(is_direct).count() < config.acks;
    if is_needed { primary } else { named }
}

/// The standbys of a healthy cluster that can acknowledge commits.
pub(super) fn usable_standbys(world: &World, primary: HostId) -> Vec<HostId> {
    let counts = |host: &HostId| {
        may_acknowledge(world, *host, primary) && expected_upstream(world, *host, primary) == primary
    };
    standbys(world, primary).filter(counts).collect()
}

/// Checks the role of a cascaded standby in an otherwise healthy cluster.
pub(super) fn check_cascaded(world: &World, host: HostId, primary: HostId) -> Result<(), String> {
    let (me, acks): (&Name, _) = (world.setup.name(host), &world.hosts[usize::from(primary)].postgres.acks);
    let copy = world.hosts[usize::from(host)].saved.copy;
    let listed = world
        .store
        .view
        .quorum_record
        .as_ref()
        .is_some_and(|record| record.quorum.members.get(me) == Some(&copy));
    let is_promotable = world.setup.configs[usize::from(host)].priority > 0;
    // With `local_only` or `remote_only`, a synchronous cluster can lack standbys too.
    let is_asynchronous = world.hosts[usize::from(primary)].node().is_none_or(|node| node.config().acks == 0);
    match acks.needed {
        _ if expected_upstream(world, host, primary) == primary => Ok(()),
        0 if !listed && is_promotable && is_asynchronous => {
            Err(format!("the cascaded standby {me} is not electable (I35)"))
        }
        1.. if acks.members.contains(me) => Err(format!("commits wait for the cascaded standby {me} (I35)")),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::fixtures::with_primary;
    use crate::world::layout::Layout;
    use crate::world::postgres::Process;
    use primacy_core::Epoch;
    use std::sync::Arc;

    #[test]
    fn detects_a_cycle() {
        let mut world = with_primary();
        let data = world.hosts[0].postgres.data.clone();
        Arc::make_mut(&mut world.setup).layout = Layout::FLAT.with_upstream(1, 2).with_upstream(2, 1);
        for (host, upstream) in [(1, 0), (2, 1)] {
            world.host(host).postgres.data.clone_from(&data);
            world.host(host).postgres.process = Process::Recovery(Some((upstream, Epoch(1))));
        }
        assert_eq!((check(&world), expected_upstream(&world, 2, 0)), (None, 0));
        assert_eq!(expected_upstream(&world, 2, 1), 1);
        world.host(1).postgres.process = Process::Recovery(Some((2, Epoch(1))));
        assert!(check(&world).is_some());
    }
}
