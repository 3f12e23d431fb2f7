//! I12: a node that answers a health check as primary holds the lease at that moment, so that a load balancer
//! never routes writes to a replaced leader.

use crate::world::World;
use crate::world::event::HostId;

/// Reports a node that claims to be primary without holding the lease.
pub fn check(world: &World) -> Option<String> {
    (0..world.hosts.len() as HostId).find_map(|host| check_host(world, host))
}

pub(super) fn check_host(world: &World, host: HostId) -> Option<String> {
    let (node, me) = (world.hosts[usize::from(host)].running()?, world.setup.name(host));
    let is_backed = node.lease().is_some_and(|own| {
        world.lease_record().is_some_and(|lease| lease.holder == *me && lease.epoch == own.epoch)
    });
    (!is_backed && node.is_primary(world.local(host)))
        .then(|| format!("{me} reports itself as primary but does not hold the store's lease"))
}

#[cfg(test)]
mod tests {
    use super::check;
    use crate::world::fixtures::with_primary;

    #[test]
    fn accepts_world_without_agents() {
        assert_eq!(check(&with_primary()), None);
    }
}
