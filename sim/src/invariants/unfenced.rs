//! I17: a primary without a kill deadline has a lease that never expires. Otherwise a second primary could be
//! elected.

use crate::world::World;
use crate::world::event::HostId;
use primacy_core::Guard;
use primacy_core::pause::{FOREVER, NEVER};

/// Reports a primary without a kill deadline whose lease can expire.
pub fn check(world: &World) -> Option<String> {
    (0..world.hosts.len() as HostId).find_map(|host| check_host(world, host))
}

pub(super) fn check_host(world: &World, host: HostId) -> Option<String> {
    let machine = &world.hosts[usize::from(host)];
    let Guard::Armed { epoch, until: NEVER } = machine.guard.status() else { return None };
    let (me, lease) = (world.setup.name(host), world.lease_record()?);
    let writes = machine.awake() && machine.postgres.can_acknowledge();
    let expires = lease.ttl != FOREVER || lease.epoch != epoch;
    (writes && expires).then(|| {
        format!("PostgreSQL on {me} has no kill deadline, but the lease of epoch {epoch} can expire")
    })
}

#[cfg(test)]
mod tests {
    use super::check;
    use crate::world::fixtures::with_primary;
    use crate::world::host::SimGuard;
    use primacy_core::Epoch;
    use primacy_core::pause::{FOREVER, NEVER};
    use std::sync::Arc;

    #[test]
    fn unfenced_primary_needs_non_expiring_lease() {
        let mut world = with_primary();
        world.host(0).guard = SimGuard::armed(Epoch(1), NEVER);
        assert!(check(&world).is_some());
        let view = Arc::make_mut(&mut world.store.view);
        Arc::make_mut(&mut view.lease.as_mut().unwrap().value).ttl = FOREVER;
        assert_eq!(check(&world), None);
        world.host(0).guard = SimGuard::armed(Epoch(2), NEVER);
        assert!(check(&world).is_some(), "the non-expiring lease is for another epoch");
    }
}
