//! I4: a synchronous primary admits clients only if as many listed members as must acknowledge a commit have the commits that
//! it started with.

use crate::world::World;
use crate::world::event::HostId;
use crate::world::postgres::Process;

/// Reports a primary whose clients can read commits that too few electable members have.
pub(super) fn check(world: &World) -> Option<String> {
    let record = world.store.view.quorum_record.as_ref().filter(|record| record.quorum.acks > 0)?;
    let host = world.setup.host(&record.leader).filter(|_| !world.record.loss_is_excused())?;
    let postgres = &world.hosts[usize::from(host)].postgres;
    let timelines = &postgres.data.as_ref()?.timelines;
    let leads = postgres.process == Process::Primary && timelines.last()?.epoch == record.epoch;
    if !leads || postgres.acks.needed == 0 || postgres.acks.blocks_commits() {
        return None;
    }
    let last = timelines.iter().rfind(|timeline| timeline.start < postgres.began)?;
    // A member whose data directory was lost or replaced cannot be elected under this record, so it does no harm.
    let is_harmless = |other: HostId, listed| {
        let machine = &world.hosts[usize::from(other)];
        let data = machine.postgres.data.as_ref().filter(|_| machine.saved.copy == listed);
        data.is_none_or(|data| data.holds(last.epoch, last.by, postgres.began))
    };
    let members = record.quorum.members.iter();
    let backing =
        members.filter(|(name, copy)| world.setup.host(name).is_some_and(|other| is_harmless(other, **copy)));
    (backing.count() < record.quorum.acks)
        .then(|| format!("clients of {} can read commits that too few standbys have", record.leader))
}

#[cfg(test)]
mod tests {
    use super::check;
    use crate::world::fixtures::{epoch, with_primary};
    use primacy_core::quorum::SyncStandbys;
    use primacy_core::store::Record;
    use primacy_core::{Lsn, Revision};
    use std::sync::Arc;

    #[test]
    fn listed_standby_must_have_the_initial_wal() {
        let violates = |standby_end, acks: &SyncStandbys| {
            let mut world = with_primary();
            epoch(&mut world, 1, None);
            let copy = world.hosts[1].saved.copy;
            let view = Arc::make_mut(&mut world.store.view);
            let mut record = (*view.quorum_record.as_ref().unwrap().value).clone();
            (record.quorum.acks, record.quorum.members) = (1, [("b".into(), copy)].into());
            view.put(Record::Quorum(record), Revision(9));
            let primary = &mut world.host(0).postgres;
            (primary.began, primary.acks) = (Lsn(5), acks.clone());
            let mut data = primary.data.clone().unwrap();
            data.end = Lsn(standby_end);
            world.host(1).postgres.data = Some(data);
            check(&world).is_some()
        };
        let open = SyncStandbys { members: ["b".into()].into(), needed: 1 };
        assert!(violates(4, &open));
        assert!(!violates(5, &open) && !violates(4, &SyncStandbys::block_commits()));
    }
}
