//! I12: a node that answers a health check as primary holds the lease at that moment, so that a load balancer
//! never routes writes to a replaced leader.

use crate::world::World;

/// Reports a node that claims to be primary without holding the lease.
pub fn check(world: &World) -> Option<String> {
    let claims = (0u8..)
        .zip(&world.hosts)
        .filter(|(host, machine)| machine.running().is_some_and(|node| node.is_primary(world.local(*host))));
    let lease = world.lease_record();
    for (host, machine) in claims {
        let me = world.setup.name(host);
        let epoch = machine.node().and_then(|node| node.lease()).map(|lease| lease.epoch);
        let lost = epoch.is_some_and(|epoch| world.is_unknowingly_replaced(me, epoch));
        if !lost && !lease.is_some_and(|lease| lease.holder == *me && Some(lease.epoch) == epoch) {
            return Some(format!("{me} reports itself as primary but does not hold the store's lease"));
        }
    }
    None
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
