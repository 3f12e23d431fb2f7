//! I1: the times in which two instances can acknowledge commits never overlap (hazards A01–A60).

use crate::world::World;

/// Says who can write, if more than one can.
pub fn check(world: &World) -> Option<String> {
    let mut writers = (0u8..).zip(&world.hosts).filter(|(host, one)| {
        let epoch =
            one.postgres.data.as_ref().and_then(|data| data.timeline()).map(|timeline| timeline.epoch);
        let me = world.setup.name(*host);
        let excused = |epoch| world.is_unknowingly_replaced(me, epoch) || world.is_replaced_early(me, epoch);
        one.awake() && one.postgres.can_acknowledge() && !epoch.is_some_and(excused)
    });
    let (first, _) = writers.next()?;
    let (second, _) = writers.next()?;
    let (first, second) = (world.setup.name(first), world.setup.name(second));
    Some(format!("{first} and {second} can both acknowledge commits"))
}

#[cfg(test)]
mod tests {
    use super::super::by_hand::{led, writable};
    use super::check;

    #[test]
    fn two_writers_are_seen_and_a_suspended_one_is_none() {
        let mut world = led();
        assert_eq!(check(&world), None);
        writable(&mut world, 1, 2);
        assert!(check(&world).is_some());
        world.host(0).suspended = true;
        assert_eq!(check(&world), None);
    }

    #[test]
    fn sessions_that_outlive_their_postmaster_count() {
        let mut world = led();
        world.host(1).postgres.orphans = true;
        assert!(check(&world).is_some());
    }
}
