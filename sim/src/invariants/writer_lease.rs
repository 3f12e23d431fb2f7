//! I2: an instance that can acknowledge commits holds the store's current lease. A takeover that commits
//! before the old primary is certainly stopped violates this, even if no client writes in between.

use crate::world::World;

/// Reports a writable PostgreSQL whose host does not hold the lease.
pub fn check(world: &World) -> Option<String> {
    let lease = world.lease_record();
    (0u8..).zip(&world.hosts).find_map(|(host, machine)| {
        if !machine.awake() || !machine.postgres.can_acknowledge() {
            return None;
        }
        let me = world.setup.name(host);
        let epoch = machine.postgres.data.as_ref()?.timeline()?.epoch;
        let backed = lease
            .is_some_and(|lease| lease.holder == *me && lease.epoch == epoch && lease.released.is_none());
        let excused = world.is_replaced_early(me, epoch);
        (!backed && !excused).then(|| match lease {
            Some(lease) if lease.released.is_some() => {
                format!(
                    "{me} is writable in epoch {epoch}, but the lease of epoch {} was released",
                    lease.epoch
                )
            }
            Some(lease) => {
                format!("{me} is writable in epoch {epoch}, but {} holds epoch {}", lease.holder, lease.epoch)
            }
            None => format!("{me} is writable in epoch {epoch}, but there is no lease"),
        })
    })
}

#[cfg(test)]
mod tests {
    use super::check;
    use crate::world::fixtures::{lease_record, with_primary};
    use std::sync::Arc;

    #[test]
    fn writer_needs_lease_of_its_epoch() {
        let mut world = with_primary();
        assert_eq!(check(&world), None);
        lease_record(&mut world, 2, "a");
        assert!(check(&world).is_some());
        lease_record(&mut world, 1, "b");
        assert!(check(&world).is_some());
    }

    #[test]
    fn detects_writer_after_release() {
        let mut world = with_primary();
        let view = Arc::make_mut(&mut world.store.view);
        let at = view.lease.as_mut().unwrap();
        Arc::make_mut(&mut at.value).released = Some(primacy_core::store::Released { end: None, to: None });
        assert!(check(&world).is_some());
    }
}
