//! I14: an interrupted operation leaves a recoverable state. A half-rewound data directory is never started,
//! a standby that cannot be promoted yet is never a candidate, and no two data directories share an ID.

use crate::world::postgres::Process;
use crate::world::{DataViolation, World};

/// Reports a corrupt running server, an unready candidate or a duplicate data directory ID.
pub fn check(world: &World) -> Option<String> {
    let name = |host| world.setup.name(host);
    match world.record.wrong {
        Some((host, DataViolation::SameMark)) => {
            return Some(format!("the new data directory of {} has the ID of another one", name(host)));
        }
        Some((host, DataViolation::Unready)) => {
            return Some(format!("{} is a candidate while it still replays its WAL", name(host)));
        }
        Some(_) | None => {}
    }
    let (host, _) = (0u8..).zip(&world.hosts).find(|(_, machine)| {
        machine.postgres.process != Process::Down
            && machine.postgres.data.as_ref().is_some_and(|data| data.torn)
    })?;
    Some(format!("{} runs on a data directory that mixes two histories", name(host)))
}

#[cfg(test)]
mod tests {
    use super::{DataViolation, check};
    use crate::world::fixtures::with_primary;
    use primacy_core::Epoch;
    use primacy_core::event::Eligibility;

    #[test]
    fn corrupt_data_dir_must_not_run() {
        let mut world = with_primary();
        assert_eq!(check(&world), None);
        world.host(1).postgres.data = world.hosts[0].postgres.data.clone().map(|mut data| {
            data.torn = true;
            data
        });
        assert_eq!(check(&world), None);
        world.host(0).postgres.data = world.hosts[1].postgres.data.clone();
        assert!(check(&world).is_some());
    }

    #[test]
    fn detects_duplicate_data_dir_id() {
        let mut world = with_primary();
        world.record.wrong = Some((1, DataViolation::SameMark));
        assert!(check(&world).is_some());
        world.record.wrong = Some((1, DataViolation::Short));
        assert_eq!(check(&world), None);
    }
    #[test]
    fn detects_candidate_that_still_replays() {
        let mut world = with_primary();
        world.audit_candidate(0, Epoch(2), Eligibility::Leader);
        assert_eq!(check(&world), None);
        world.host(0).postgres.replays = true;
        world.audit_candidate(0, Epoch(2), Eligibility::Leader);
        assert!(check(&world).is_some());
    }
}
