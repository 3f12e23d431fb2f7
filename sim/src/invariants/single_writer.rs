//! I1: two instances can never acknowledge commits at the same time.

use crate::world::World;

/// Reports two instances that are both writable.
pub fn check(world: &World) -> Option<String> {
    let mut writers = (0u8..).zip(&world.hosts).filter(|(host, machine)| {
        let epoch =
            machine.postgres.data.as_ref().and_then(|data| data.timeline()).map(|timeline| timeline.epoch);
        let me = world.setup.name(*host);
        let excused = |epoch| world.is_replaced_early(me, epoch);
        machine.awake() && machine.postgres.can_acknowledge() && !epoch.is_some_and(excused)
    });
    let (first, _) = writers.next()?;
    let (second, _) = writers.next()?;
    let (first, second) = (world.setup.name(first), world.setup.name(second));
    Some(format!("{first} and {second} can both acknowledge commits"))
}

#[cfg(test)]
mod tests {
    use super::check;
    use crate::world::fixtures::{with_primary, writable};

    #[test]
    fn detects_two_writers_unless_one_is_suspended() {
        let mut world = with_primary();
        assert_eq!(check(&world), None);
        writable(&mut world, 1, 2);
        assert!(check(&world).is_some());
        world.host(0).suspended = true;
        assert_eq!(check(&world), None);
    }

    #[test]
    fn sessions_that_outlive_their_postmaster_count() {
        let mut world = with_primary();
        world.host(1).postgres.orphans = true;
        assert!(check(&world).is_some());
    }
}
