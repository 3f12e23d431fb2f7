//! I17: a PostgreSQL that nothing ends has a reign that never lapses. Else another one would be elected beside it.

use crate::world::World;
use crate::world::host::SimGuard;
use primacy_core::pause::{FOREVER, NEVER};

/// Says who can write for ever in a reign that lapses.
pub fn check(world: &World) -> Option<String> {
    let reign = world.lease_record()?;
    (0u8..).zip(&world.hosts).find_map(|(host, one)| {
        let me = world.setup.name(host);
        let SimGuard::Armed { epoch, until: NEVER } = one.guard else { return None };
        let writes = one.awake() && one.postgres.can_acknowledge();
        // Somebody has restored the store beside it: it finds out when it hears of that.
        let excused = world.record.forgotten.is_some() || world.is_unknowingly_replaced(me, epoch);
        let lapses = reign.ttl != FOREVER || reign.epoch != epoch;
        (writes && lapses && !excused)
            .then(|| format!("nothing ends the PostgreSQL of {me}, and the lease of epoch {epoch} lapses"))
    })
}

#[cfg(test)]
mod tests {
    use super::super::by_hand::led;
    use super::check;
    use crate::world::host::SimGuard;
    use primacy_core::Epoch;
    use primacy_core::pause::{FOREVER, NEVER};
    use std::sync::Arc;

    #[test]
    fn who_has_no_fence_needs_a_reign_without_end() {
        let mut world = led();
        world.host(0).guard = SimGuard::Armed { epoch: Epoch(1), until: NEVER };
        assert!(check(&world).is_some());
        let view = Arc::make_mut(&mut world.store.view);
        Arc::make_mut(&mut view.reign.as_mut().unwrap().value).ttl = FOREVER;
        assert_eq!(check(&world), None);
        world.host(0).guard = SimGuard::Armed { epoch: Epoch(2), until: NEVER };
        assert!(check(&world).is_some(), "of another reign");
    }
}
