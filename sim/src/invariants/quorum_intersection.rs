//! I5: who acknowledges commits meets who elects. Commits wait for members that the rule in the store knows of; who has
//! pledged takes no more WAL of that reign; and who takes over by pledges has enough of them in the moment in which the
//! store gives it the reign. No commit has to be lost for any of that to be wrong.

use crate::world::event::HostId;
use crate::world::postgres::Process;
use crate::world::{World, DataViolation};
use primacy_core::quorum::is_safe;

/// Says where they may miss each other.
pub fn check(world: &World) -> Option<String> {
    if let Some((host, DataViolation::Unelected)) = world.record.wrong {
        return Some(format!("{} took over with too few pledges", world.setup.name(host)));
    }
    if world.record.loss_is_excused() {
        return None;
    }
    (0..world.hosts.len() as HostId).find_map(|host| {
        unruled(world, host).or_else(|| unpledged(world, host)).or_else(|| electable_alone(world, host))
    })
}

/// A standby that an asynchronous rule lets lead although it lacks a synchronous commit.
fn electable_alone(world: &World, host: HostId) -> Option<String> {
    let ((epoch, by), end) = world.record.promised.last_key_value()?;
    let rule = world.store.view.rule.as_ref().filter(|rule| rule.quorum.acks == 0)?;
    let (one, me) = (&world.hosts[usize::from(host)], world.setup.name(host));
    let listed = rule.quorum.members.get(me) == Some(&one.saved.copy);
    (listed && !one.postgres.data.as_ref()?.holds(*epoch, *by, *end))
        .then(|| format!("{me} lacks a synchronous commit and can be elected without a quorum"))
}

/// A primary whose commits others acknowledge than the rule of its reign knows of.
fn unruled(world: &World, host: HostId) -> Option<String> {
    let (postgres, rule) = (&world.hosts[usize::from(host)].postgres, world.store.view.rule.as_ref()?);
    let led = postgres.data.as_ref()?.timeline().is_some_and(|at| (at.epoch, at.by) == (rule.epoch, host));
    let safe = !led || !postgres.can_acknowledge() || is_safe(&postgres.acks, &rule.quorum);
    (!safe).then(|| format!("{} may acknowledge without who elects", world.setup.name(host)))
}

/// A member that takes WAL of the reign in which it has pledged not to.
fn unpledged(world: &World, host: HostId) -> Option<String> {
    let (one, view, me) = (&world.hosts[usize::from(host)], &world.store.view, world.setup.name(host));
    let (pledge, reign) = (view.pledges.get(me)?, view.reign.as_ref()?);
    let Process::Recovery(Some((_, followed))) = one.postgres.process else { return None };
    let counts = pledge.held && pledge.epoch == reign.epoch && pledge.copy == one.saved.copy;
    (counts && followed == reign.epoch)
        .then(|| format!("{me} takes WAL, and the store says that it has pledged not to"))
}

#[cfg(test)]
mod tests {
    use super::super::by_hand::{epoch, led};
    use super::{Process, DataViolation, check};
    use crate::world::World;
    use crate::world::postgres::Data;
    use primacy_core::quorum::SyncStandbys;
    use primacy_core::store::{Record, WalSeal};
    use primacy_core::{DataDirId, Epoch, Position, Revision};
    use std::sync::Arc;

    #[test]
    fn a_takeover_without_pledges_is_seen() {
        let mut world = led();
        assert_eq!(check(&world), None);
        world.record.wrong = Some((1, DataViolation::Unelected));
        assert!(check(&world).is_some());
    }

    #[test]
    fn who_has_pledged_takes_no_wal_of_that_reign() {
        let streams = |followed, held, copy| {
            let mut world = led();
            world.host(1).postgres.data = Some(Data::new(1));
            world.host(1).postgres.process = Process::Recovery(Some((0, Epoch(followed))));
            let (member, position) = ("b".into(), Position::default());
            let pledge = WalSeal { member, epoch: Epoch(1), held, position, copy: DataDirId(copy) };
            Arc::make_mut(&mut world.store.view).put(Record::Pledge(pledge), Revision(9));
            check(&world).is_some()
        };
        assert!(streams(1, true, 0));
        assert!(!streams(0, true, 0) && !streams(1, false, 0) && !streams(1, true, 7));
    }

    #[test]
    fn commits_wait_for_whom_the_rule_knows() {
        let waits_for = |name: &str| {
            let mut world: World = led();
            epoch(&mut world, 1, None);
            let view = Arc::make_mut(&mut world.store.view);
            let mut rule = (*view.rule.as_ref().unwrap().value).clone();
            rule.quorum.acks = 1;
            rule.quorum.members.insert("b".into(), DataDirId(1));
            view.put(Record::Rule(rule), Revision(9));
            world.host(0).postgres.acks = SyncStandbys { members: [name.into()].into(), needed: 1 };
            check(&world).is_some()
        };
        assert!(!waits_for("b"));
        assert!(waits_for("c"));
    }
}
