//! Carries a member's standing in the store over to its new name.
//!
//! The records pair a name with a data directory, and what they promise about WAL concerns only the data directory. Replacing
//! the name in them therefore changes no outcome: the lease keeps its TTL, machine and incarnation, and an election needs the
//! same data directories as before. The member would otherwise count as a copy of itself, which cannot be elected until a
//! leader lists it, and which must kill a primary that it finds running.

use crate::protocol::records::{EpochRecord, LeaseRecord, Member, QuorumRecord, Record};
use crate::protocol::view::View;
use crate::types::{DataDirId, Name};
use alloc::vec::Vec;

/// The new name is that of another member which leads or can be elected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NameInUse;

/// The records to write in one transaction when the member `old`, with the data directory `id`, becomes `new`. There are none
/// if that has been done, or if the store knows `old` with another data directory.
///
/// The caller must know that no agent runs as `old` on this data directory or on the original of which it is a copy.
///
/// # Errors
/// If another member would lose its standing.
pub fn records(view: &View, old: &Name, new: &Name, id: DataDirId) -> Result<Vec<Record>, NameInUse> {
    let Some(member) = view.members.get(old).filter(|member| member.copy == id && id != DataDirId(0)) else {
        return Ok(Vec::new());
    };
    let is_known = view.members.get(new).is_some_and(|member| member.copy == id);
    let is_listed = view.quorum_record.as_ref().is_some_and(|record| {
        let mut listed = record.quorum.members.iter().chain([(&record.leader, &record.leader_copy)]);
        listed.any(|(name, copy)| name == new && *copy != id)
    });
    if is_listed || !is_known && view.lease.as_ref().is_some_and(|lease| lease.holder == *new) {
        return Err(NameInUse);
    }
    let mut records = Vec::new();
    if !is_known {
        records.push(Record::Member(Member { name: new.clone(), ..Member::clone(member) }));
    }
    if let Some(lease) = view.lease.as_ref().filter(|lease| lease.holder == *old) {
        records.push(Record::Lease(LeaseRecord { holder: new.clone(), ..LeaseRecord::clone(lease) }));
        let epoch = view.epochs.get(&lease.epoch).filter(|record| record.holder == *old);
        records.extend(
            epoch.map(|it| Record::Epoch(EpochRecord { holder: new.clone(), ..EpochRecord::clone(it) })),
        );
    }
    if let Some(stored) = &view.quorum_record {
        let mut record = QuorumRecord::clone(stored);
        if record.leader == *old && record.leader_copy == id {
            record.leader = new.clone();
        }
        // If both names are listed, the leader removes the old one in an order that keeps the quorum safe.
        if record.quorum.lists(old, id) && !record.quorum.members.contains_key(new) {
            record.quorum.members.remove(old);
            record.quorum.members.insert(new.clone(), id);
        }
        records.extend((record != *stored.value).then_some(Record::Quorum(record)));
    }
    Ok(records)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::quorum::Quorum;
    use crate::types::{Epoch, FOREVER, Incarnation, MachineId, Nonce, Revision, Span};

    /// `a` leads in maintenance mode, `b` is its synchronous standby, and `c` is not listed.
    fn cluster() -> View {
        let mut view = View::default();
        for (name, id) in [("a", 1), ("b", 2), ("c", 3)] {
            let member = Member {
                name: name.into(),
                copy: DataDirId(id),
                priority: 7,
                sync_priority: 1,
                fitness: Default::default(),
            };
            view.put(Record::Member(member), Revision(1));
        }
        let epoch = Epoch(1);
        let nonce = Nonce(5);
        let boot = Incarnation(6);
        let machine = MachineId(7);
        let holder = Name::from("a");
        let ttl = FOREVER;
        let suspect_after = Span::ZERO;
        let lease = LeaseRecord { epoch, holder, boot, machine, nonce, ttl, suspect_after, released: None };
        view.put(Record::Lease(lease), Revision(1));
        let quorum = Quorum { members: [("b".into(), DataDirId(2))].into(), acks: 1 };
        view.put(
            Record::Quorum(QuorumRecord { epoch, leader: "a".into(), leader_copy: DataDirId(1), quorum }),
            Revision(1),
        );
        view
    }

    fn renamed(mut view: View, old: &str, new: &str, id: u64) -> Result<View, NameInUse> {
        for record in records(&view, &old.into(), &new.into(), DataDirId(id))? {
            view.put(record, Revision(1));
        }
        assert_eq!(records(&view, &old.into(), &new.into(), DataDirId(id)), Ok(Vec::new()), "a repetition");
        Ok(view)
    }

    #[test]
    fn only_the_name_changes() {
        let before = cluster();
        let leader = renamed(before.clone(), "a", "x", 1).unwrap();
        assert_eq!(leader.lease.as_ref().unwrap().holder.as_str(), "x");
        assert_eq!(leader.quorum_record.as_ref().unwrap().leader.as_str(), "x");
        let standby = renamed(before.clone(), "b", "x", 2).unwrap();
        assert!(standby.sync_role(&"x".into()).is_some() && standby.sync_role(&"b".into()).is_none());
        assert_eq!(standby.lease, before.lease);
        for (view, old, id) in [(leader, "a", 1), (standby, "b", 2)] {
            let back = renamed(view, "x", old, id).unwrap();
            assert_eq!((&back.lease, &back.quorum_record), (&before.lease, &before.quorum_record));
        }
    }

    #[test]
    fn no_member_gains_the_standing_of_another() {
        assert_eq!(
            renamed(cluster(), "a", "x", 9),
            Ok(cluster()),
            "another host has taken over the old name"
        );
        assert_eq!(renamed(cluster(), "c", "a", 3), Err(NameInUse));
        assert_eq!(renamed(cluster(), "a", "b", 1), Err(NameInUse));
        assert_eq!(renamed(cluster(), "c", "x", 3).unwrap().quorum_record, cluster().quorum_record);
    }
}
