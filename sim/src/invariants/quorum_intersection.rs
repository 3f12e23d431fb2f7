//! I5: every commit quorum intersects every election quorum. Commits wait for members that the quorum record
//! lists, a member that has sealed its WAL receives no more of that epoch, and a candidate has enough seals
//! when the store grants its lease. Each of these is a violation even if no commit is lost.

use crate::world::event::HostId;
use crate::world::postgres::Process;
use crate::world::{DataViolation, World};

/// Reports a state in which the two quorums might not intersect.
pub fn check(world: &World) -> Option<String> {
    if let Some((host, DataViolation::Unelected)) = world.record.wrong {
        return Some(format!(
            "{} acquired the lease without an election, or does not compare the records that elect it",
            world.setup.name(host)
        ));
    }
    if world.record.forgotten.is_some() {
        return None;
    }
    (0..world.hosts.len() as HostId).find_map(|host| {
        uncovered_standbys(world, host)
            .or_else(|| broken_seal(world, host))
            .or_else(|| electable_alone(world, host))
    })
}

/// Reports a standby that an asynchronous quorum record makes eligible although it lacks a synchronous
/// commit.
fn electable_alone(world: &World, host: HostId) -> Option<String> {
    let ((epoch, by), end) = world.record.promised.last_key_value().filter(|_| !world.record.consented)?;
    let quorum_record =
        world.store.view.quorum_record.as_ref().filter(|quorum_record| quorum_record.quorum.acks == 0)?;
    let (machine, me) = (&world.hosts[usize::from(host)], world.setup.name(host));
    let listed = quorum_record.quorum.members.get(me) == Some(&machine.saved.copy);
    (listed && !machine.postgres.data.as_ref()?.holds(*epoch, *by, *end))
        .then(|| format!("{me} lacks a synchronous commit and can be elected without a quorum"))
}

/// Reports a primary whose synchronous standbys are not covered by the quorum record of its epoch.
fn uncovered_standbys(world: &World, host: HostId) -> Option<String> {
    let (postgres, quorum_record) =
        (&world.hosts[usize::from(host)].postgres, world.store.view.quorum_record.as_ref()?);
    let led =
        postgres.data.as_ref()?.timeline().is_some_and(|at| (at.epoch, at.by) == (quorum_record.epoch, host));
    // An election hears from all listed members but `acks - 1`, so a commit must be on at least `acks` of them, or on all.
    let (listed, standbys) = (&quorum_record.quorum.members, &postgres.acks);
    let unlisted = standbys.members.iter().filter(|name| !listed.contains_key(*name)).count();
    let reaches_enough =
        standbys.needed.saturating_sub(unlisted) >= quorum_record.quorum.acks.min(listed.len());
    let is_blocked = !postgres.can_acknowledge() || standbys.needed > standbys.members.len();
    let safe = !led || is_blocked || reaches_enough;
    (!safe).then(|| {
        format!("{} can acknowledge commits that an election quorum would miss", world.setup.name(host))
    })
}

/// Reports a member that receives WAL of an epoch for which it has sealed its WAL.
fn broken_seal(world: &World, host: HostId) -> Option<String> {
    let (machine, view, me) = (&world.hosts[usize::from(host)], &world.store.view, world.setup.name(host));
    let (seal, lease) = (view.wal_seals.get(me)?, view.lease.as_ref()?);
    let Process::Recovery(Some((_, followed))) = machine.postgres.process else { return None };
    let counts = seal.held && seal.epoch == lease.epoch && seal.copy == machine.saved.copy;
    (counts && followed == lease.epoch)
        .then(|| format!("{me} receives WAL although its WAL seal is in the store"))
}

#[cfg(test)]
mod tests {
    use super::{DataViolation, Process, check};
    use crate::world::World;
    use crate::world::fixtures::{epoch, with_primary};
    use crate::world::postgres::Data;
    use primacy_core::quorum::SyncStandbys;
    use primacy_core::store::{Record, WalSeal};
    use primacy_core::{DataDirId, Epoch, Position, Revision};
    use std::sync::Arc;

    #[test]
    fn detects_takeover_without_seals() {
        let mut world = with_primary();
        assert_eq!(check(&world), None);
        world.record.wrong = Some((1, DataViolation::Unelected));
        assert!(check(&world).is_some());
    }

    #[test]
    fn sealed_standby_must_not_stream() {
        let streams = |followed, held, data_dir| {
            let mut world = with_primary();
            world.host(1).postgres.data = Some(Data::new(1));
            world.host(1).postgres.process = Process::Recovery(Some((0, Epoch(followed))));
            let (member, position) = ("b".into(), Position::default());
            let seal = WalSeal { member, epoch: Epoch(1), held, position, copy: DataDirId(data_dir) };
            Arc::make_mut(&mut world.store.view).put(Record::WalSeal(seal), Revision(9));
            check(&world).is_some()
        };
        assert!(streams(1, true, 0));
        assert!(!streams(0, true, 0) && !streams(1, false, 0) && !streams(1, true, 7));
    }

    #[test]
    fn sync_standbys_must_be_in_quorum_record() {
        let waits_for = |name: &str| {
            let mut world: World = with_primary();
            epoch(&mut world, 1, None);
            let view = Arc::make_mut(&mut world.store.view);
            let mut quorum_record = (*view.quorum_record.as_ref().unwrap().value).clone();
            quorum_record.quorum.acks = 1;
            quorum_record.quorum.members.insert("b".into(), DataDirId(1));
            view.put(Record::Quorum(quorum_record), Revision(9));
            world.host(0).postgres.acks = SyncStandbys { members: [name.into()].into(), needed: 1 };
            check(&world).is_some()
        };
        assert!(!waits_for("b"));
        assert!(waits_for("c"));
    }
}
