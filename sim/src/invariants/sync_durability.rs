//! I4: a commit that was acknowledged by other members is on every later primary that clients are admitted to.

use crate::world::{World, DataViolation};

/// Says who was admitted without such a commit.
pub fn check(world: &World) -> Option<String> {
    let (host, wrong) = world.record.wrong?;
    let name = world.setup.name(host);
    (wrong == DataViolation::Forgotten)
        .then(|| format!("{name} was admitted, and lacks commits that others had acknowledged"))
}

#[cfg(test)]
mod tests {
    use super::super::by_hand::led;
    use super::{DataViolation, check};

    #[test]
    fn a_forgotten_commit_is_seen() {
        let mut world = led();
        for (wrong, seen) in [(DataViolation::Forgotten, true), (DataViolation::Short, false)] {
            world.record.wrong = Some((1, wrong));
            assert_eq!(check(&world).is_some(), seen, "{wrong:?}");
        }
    }
}
