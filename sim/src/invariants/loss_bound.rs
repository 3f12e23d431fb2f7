//! I6: asynchronous replication may lose commits, but every loss is reported, and a switchover loses none. A
//! node that lags by more than the limit becomes leader only with an operator's consent.

use crate::world::{DataViolation, World};

/// Reports a loss that was unreported, excessive or not accepted by an operator.
pub fn check(world: &World) -> Option<String> {
    let (host, violation) = world.record.wrong?;
    let name = world.setup.name(host);
    match violation {
        DataViolation::Unreported => {
            Some(format!("{name} discarded acknowledged commits without reporting the loss"))
        }
        DataViolation::Short => {
            Some(format!("{name} lacks commits of the previous primary after a switchover"))
        }
        DataViolation::TooShort => Some(format!("{name} is a candidate although its lag exceeds the limit")),
        DataViolation::Unasked => Some(format!("{name} gives up data without an operator's consent")),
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
    use super::{DataViolation, check};
    use crate::world::fixtures::with_primary;

    #[test]
    fn detects_unreported_loss() {
        let mut world = with_primary();
        assert_eq!(check(&world), None);
        for (violation, violates) in [
            (DataViolation::Unreported, true),
            (DataViolation::Short, true),
            (DataViolation::TooShort, true),
            (DataViolation::SameMark, false),
        ] {
            world.record.wrong = Some((1, violation));
            assert_eq!(check(&world).is_some(), violates, "{violation:?}");
        }
    }
}
