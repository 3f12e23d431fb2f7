//! I8: a data directory is not replaced if it holds the last copy of commits in the elected history, if it
//! has not diverged from that history, or if there is no primary to clone from.

use crate::world::{DataViolation, World};

/// Reports a data directory that was wrongly discarded.
pub fn check(world: &World) -> Option<String> {
    let (host, violation) = world.record.wrong?;
    let name = world.setup.name(host);
    match violation {
        DataViolation::Destroyed => {
            Some(format!("{name} discarded the last copy of commits in the elected history"))
        }
        DataViolation::Abandoned => {
            Some(format!("{name} discarded an intact data directory with no primary to clone from"))
        }
        DataViolation::Needless => Some(format!("{name} discarded a data directory that had not diverged")),
        DataViolation::Unreported
        | DataViolation::Forgotten
        | DataViolation::Unelected
        | DataViolation::Short
        | DataViolation::SameMark
        | DataViolation::Unready
        | DataViolation::Unasked
        | DataViolation::TooShort => None,
    }
}

#[cfg(test)]
mod tests {
    use super::{DataViolation, check};
    use crate::world::fixtures::{epoch, with_primary};
    use primacy_core::instance::{Op, Operation, PersistentState};
    use primacy_core::{Epoch, Lsn, Position, Time};

    fn quarantine(left: Option<Position>) -> Operation {
        let (epoch, time) = (Epoch(1), Time(9));
        Operation {
            op: Op::Quarantine,
            epoch,
            start_by: time,
            until: time,
            saved: PersistentState::default(),
            left,
        }
    }

    #[test]
    fn detects_discard_of_last_copy() {
        let mut world = with_primary();
        epoch(&mut world, 1, None);
        epoch(&mut world, 2, Some(Position { epoch: Epoch(1), lsn: Lsn(6) }));
        world.record.acknowledged.insert((Epoch(1), 0), Lsn(5));
        world.host(0).postgres.data.as_mut().unwrap().end = Lsn(7);
        let mut shared = world.clone();
        shared.host(1).postgres.data = world.hosts[0].postgres.data.clone();
        shared.audit_discard(0, &quarantine(None));
        assert_eq!(shared.record.wrong, None);
        world.audit_discard(0, &quarantine(None));
        assert_eq!(world.record.wrong, Some((0, DataViolation::Destroyed)));
        assert!(check(&world).is_some());
    }

    #[test]
    fn detects_discard_without_divergence() {
        let mut world = with_primary();
        epoch(&mut world, 1, None);
        epoch(&mut world, 2, Some(Position { epoch: Epoch(1), lsn: Lsn(7) }));
        world.host(1).postgres.data = world.hosts[0].postgres.data.clone();
        let discarded_at = |end| {
            let mut world = world.clone();
            world.host(1).postgres.data.as_mut().unwrap().end = Lsn(end);
            world.audit_discard(1, &quarantine(None));
            (world.record.wrong, check(&world).is_some())
        };
        assert_eq!(discarded_at(7), (Some((1, DataViolation::Needless)), true));
        assert_eq!(discarded_at(8), (None, false), "the directory has diverged");
        assert_eq!(discarded_at(0), (None, false), "the directory has no WAL");
    }

    #[test]
    fn diverged_commits_must_be_reported() {
        let mut world = with_primary();
        epoch(&mut world, 1, None);
        epoch(&mut world, 2, Some(Position { epoch: Epoch(1), lsn: Lsn(3) }));
        world.record.acknowledged.insert((Epoch(1), 0), Lsn(5));
        world.host(0).postgres.data.as_mut().unwrap().end = Lsn(7);
        world.host(1).postgres.data = world.hosts[0].postgres.data.clone();
        let reported = |lsn| {
            let mut world = world.clone();
            world.audit_discard(0, &quarantine(Some(Position { epoch: Epoch(1), lsn: Lsn(lsn) })));
            world.record.wrong.is_none()
        };
        assert!(reported(3));
        assert!(!reported(4), "the report understates the loss");
        world.audit_discard(0, &quarantine(None));
        assert_eq!(world.record.wrong, Some((0, DataViolation::Unreported)));
    }
}
