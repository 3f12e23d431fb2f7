//! I4: a synchronous commit is present on every later primary that accepts clients.

use super::readable_wal;
use crate::world::{DataViolation, World};

/// Reports a leader that was activated without such a commit, or that shows clients a commit that too few members have.
pub fn check(world: &World) -> Option<String> {
    lost_commit(world).or_else(|| readable_wal::check(world))
}

fn lost_commit(world: &World) -> Option<String> {
    let (host, violation) = world.record.wrong?;
    let name = world.setup.name(host);
    (violation == DataViolation::Forgotten)
        .then(|| format!("synchronous commits are lost in the failover that involves {name}"))
}

#[cfg(test)]
mod tests {
    use super::{DataViolation, check};
    use crate::world::fixtures::with_primary;

    #[test]
    fn detects_lost_synchronous_commit() {
        let mut world = with_primary();
        for (violation, violates) in [(DataViolation::Forgotten, true), (DataViolation::Short, false)] {
            world.record.wrong = Some((1, violation));
            assert_eq!(check(&world).is_some(), violates, "{violation:?}");
        }
    }
}
