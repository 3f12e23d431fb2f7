//! I7: no promotion reuses a timeline ID, because PostgreSQL and `pg_rewind` identify timelines by ID. So a
//! node that knows of an epoch lost in a store rollback must write it to the store for the others.

use crate::world::World;

/// The number of probes, one per second, within which a node must report a lost epoch. It allows for lost
/// requests.
const MAX_PROBES: u8 = 20;

/// Reports a reused timeline ID, or a node that fails to report a lost epoch.
pub fn check(world: &World) -> Option<String> {
    if let Some(epoch) = world.record.reused {
        return Some(format!("timeline {epoch} was created by two promotions"));
    }
    let (host, _) = (0u8..).zip(&world.hosts).find(|(_, machine)| machine.quiet > MAX_PROBES)?;
    let me = world.setup.name(host);
    Some(format!("{me} knows of an epoch that the store has lost and does not report it"))
}

#[cfg(test)]
mod tests {
    use super::{MAX_PROBES, check};
    use crate::world::fixtures::with_primary;

    #[test]
    fn detects_reused_timeline() {
        let mut world = with_primary();
        assert_eq!(check(&world), None);
        world.host(0).quiet = MAX_PROBES;
        assert_eq!(check(&world), None);
        world.host(0).quiet += 1;
        assert!(check(&world).is_some_and(|description| description.contains("does not report it")));
        world.record.reused = Some(primacy_core::Epoch(3));
        assert!(check(&world).is_some_and(|description| description.contains("two promotions")));
    }
}
