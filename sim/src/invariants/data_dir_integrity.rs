//! I14: whatever is interrupted leads back to a legal state. Nothing half-made is ever started, nothing stands for
//! election that can't be promoted yet, and no copy of the data bears the mark of another one.

use crate::world::postgres::Process;
use crate::world::{World, DataViolation};

/// Says who runs what isn't whole, or isn't itself.
pub fn check(world: &World) -> Option<String> {
    let name = |host| world.setup.name(host);
    match world.record.wrong {
        Some((host, DataViolation::SameMark)) => {
            return Some(format!("{}'s new copy bears the mark of another", name(host)));
        }
        Some((host, DataViolation::Unready)) => {
            return Some(format!("{} stands and still replays its WAL", name(host)));
        }
        Some(_) | None => {}
    }
    let (host, _) = (0u8..).zip(&world.hosts).find(|(_, one)| {
        one.postgres.process != Process::Down && one.postgres.data.as_ref().is_some_and(|data| data.torn)
    })?;
    Some(format!("{} runs on pages of two histories", name(host)))
}

#[cfg(test)]
mod tests {
    use super::super::by_hand::led;
    use super::{DataViolation, check};
    use primacy_core::Epoch;
    use primacy_core::event::Eligibility;

    #[test]
    fn a_torn_copy_may_lie_there_but_not_run() {
        let mut world = led();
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
    fn a_mark_that_is_used_twice_is_seen() {
        let mut world = led();
        world.record.wrong = Some((1, DataViolation::SameMark));
        assert!(check(&world).is_some());
        world.record.wrong = Some((1, DataViolation::Short));
        assert_eq!(check(&world), None);
    }
    #[test]
    fn a_candidate_that_still_replays_is_seen() {
        let mut world = led();
        world.watch_candidate(0, Epoch(2), Eligibility::Leader);
        assert_eq!(check(&world), None);
        world.host(0).postgres.replays = true;
        world.watch_candidate(0, Epoch(2), Eligibility::Leader);
        assert!(check(&world).is_some());
    }
}
