//! I9: a standby receives WAL only from an upstream whose history contains its own. PostgreSQL compares only
//! timeline IDs and switch points, so only the epochs' nonces can distinguish two forks that agree in both.

use crate::world::World;

/// Reports a standby that followed a diverged upstream.
pub fn check(world: &World) -> Option<String> {
    let host = world.record.misjoined?;
    Some(format!("{} received WAL from a diverged history", world.setup.name(host)))
}

#[cfg(test)]
mod tests {
    use super::check;
    use crate::world::fixtures::with_primary;

    #[test]
    fn detects_diverged_upstream() {
        let mut world = with_primary();
        assert_eq!(check(&world), None);
        world.record.misjoined = Some(1);
        assert!(check(&world).is_some());
    }
}
