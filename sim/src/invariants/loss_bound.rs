//! I6: asynchronous replication may lose what was not received, but never without saying so; and a reign that was handed
//! over in order loses nothing. Nobody leads unasked that lacks more than may be lost.

use crate::world::{World, DataViolation};

/// Says whose commits are gone in silence.
pub fn check(world: &World) -> Option<String> {
    let (host, wrong) = world.record.wrong?;
    let name = world.setup.name(host);
    match wrong {
        DataViolation::Unreported => Some(format!("{name} discarded acknowledged commits and didn't say so")),
        DataViolation::Short => Some(format!("{name} was handed a reign, and lacks commits of the one before")),
        DataViolation::TooShort => Some(format!("{name} stands though it lacks more than may be lost")),
        DataViolation::Unasked => Some(format!("{name} acts at a loss that no operator has accepted")),
        DataViolation::Forgotten
        | DataViolation::Unelected
        | DataViolation::Destroyed
        | DataViolation::Abandoned
        | DataViolation::Needless
        | DataViolation::SameMark
        | DataViolation::Unready => None,
    }
}

#[cfg(test)]
mod tests {
    use super::super::by_hand::led;
    use super::{DataViolation, check};

    #[test]
    fn losses_in_silence_are_seen() {
        let mut world = led();
        assert_eq!(check(&world), None);
        for (wrong, seen) in [
            (DataViolation::Unreported, true),
            (DataViolation::Short, true),
            (DataViolation::TooShort, true),
            (DataViolation::SameMark, false),
        ] {
            world.record.wrong = Some((1, wrong));
            assert_eq!(check(&world).is_some(), seen, "{wrong:?}");
        }
    }
}
