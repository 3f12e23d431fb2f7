//! I10, too: whoever led last may be gone for good. If another member may lead, one must, without anybody's help.

use crate::world::World;
use crate::world::event::HostId;
use crate::world::host::Host;
use crate::world::postgres::Data;
use primacy_core::{Lsn, Name, lineage};
deprecated_aliases!(succession);
/// Whoever led last, by the rule in force.
pub fn last_leader(world: &World) -> Option<HostId> {
    world.setup.host(&world.store.view.rule.as_ref()?.leader)
}

/// A writable primary, whoever else is there.
pub fn has_primary(world: &World) -> bool {
    (0u8..).zip(&world.hosts).any(|(host, one)| {
        let node = one.running();
        node.is_some_and(|node| node.is_primary(world.local(host))) && one.postgres.can_acknowledge()
    })
}

/// Another member than the last leader that may lead: the rule lists the copy it has, that copy belongs to the elected
/// history, and lacks no more of what was published than may be lost. None where somebody exchanged the store or promoted
/// by hand: that may take a person.
pub fn eligible_successor(world: &World) -> Option<HostId> {
    let last = last_leader(world)?;
    let exchanged = world.record.forgotten.is_some() || !world.record.unwarned.is_empty();
    let others = (0u8..).zip(&world.hosts).filter(|(host, _)| *host != last);
    let mut heirs = others.filter(|(host, one)| !exchanged && may_lead(world, world.setup.name(*host), one));
    // Where commits wait for others, so many must take part that one of them has each.
    let rule = world.store.view.rule.as_ref()?;
    heirs.nth(if rule.quorum.acks > 0 { rule.quorum.seals_needed() - 1 } else { 0 }).map(|(host, _)| host)
}

/// Whether whoever led last has not the copy any more that it led with, or has lost more of what was published than may be lost
/// without asking.
pub fn is_deposed(world: &World) -> bool {
    let (Some(last), Some(rule)) = (last_leader(world), &world.store.view.rule) else { return false };
    let (one, published) =
        (&world.hosts[usize::from(last)], world.store.view.beat.as_ref().map(|beat| beat.end));
    let end = one.postgres.data.as_ref().map_or(Lsn(0), |data| data.end);
    let bound = world.setup.configs[usize::from(last)].lag_bytes_max;
    one.saved.copy != rule.leader_copy
        || published.is_some_and(|published| published.0 > end.0.saturating_add(bound))
}

fn may_lead(world: &World, me: &Name, one: &Host) -> bool {
    let view = &world.store.view;
    let Some(rule) = &view.rule else { return false };
    let Some(data) = one.postgres.data.as_ref().filter(|data| !data.torn && !data.damaged) else {
        return false;
    };
    if rule.quorum.members.get(me) != Some(&one.saved.copy) {
        return false;
    }
    // A holder that went on without the store has told those who promised how far it was by then.
    let told = one.node().map_or(Lsn(0), |node| node.published_wal_end());
    let published = view.beat.as_ref().map_or(told, |beat| beat.end.max(told));
    let bound = if rule.quorum.acks > 0 {
        u64::MAX
    } else {
        one.node().map_or(0, |node| node.config().lag_bytes_max)
    };
    elected_end(world, data).is_some_and(|end| published.0.saturating_sub(end.0) <= bound)
}

/// How far a copy goes in what was written up to the last admission; none if it isn't part of that, or goes on with what
/// was never a reign.
fn elected_end(world: &World, data: &Data) -> Option<Lsn> {
    let view = &world.store.view;
    let admitted = view.rule.as_ref()?.epoch;
    let path = lineage::path(view, admitted)?;
    let is_reign = |timeline: &&crate::world::postgres::Timeline| {
        world.record.promotions.get(&timeline.epoch) == Some(timeline)
            && view.epochs.contains_key(&timeline.epoch)
    };
    if !data.timelines.iter().all(|timeline| is_reign(&timeline)) {
        return None;
    }
    let own: Vec<_> = data.timelines.iter().take_while(|timeline| timeline.epoch <= admitted).collect();
    let way = own.iter().zip(&path).all(|(timeline, (epoch, _))| timeline.epoch == *epoch);
    let end = data.timelines.get(own.len()).map_or(data.end, |next| next.start);
    let left = path.get(own.len()).and_then(|(next, _)| view.epochs.get(next)?.fork);
    (way && own.len() <= path.len() && left.is_none_or(|left| end <= left.lsn)).then_some(end)
}

#[cfg(test)]
mod tests {
    use super::super::by_hand::led;
    use super::{eligible_successor, is_deposed, last_leader};
    use primacy_core::quorum::Quorum;
    use primacy_core::store::{Heartbeat, QuorumRecord, Record};
    use primacy_core::{Epoch, Lsn, Nonce, Revision};
    use std::sync::Arc;

    #[test]
    fn a_leader_without_its_copy_or_its_end_is_none_any_more() {
        let mut world = led();
        assert!(!is_deposed(&world), "there is no rule");
        let (epoch, leader) = (Epoch(1), world.setup.name(0).clone());
        let rule =
            QuorumRecord { epoch, leader, leader_copy: world.hosts[0].saved.copy, quorum: Quorum::default() };
        Arc::make_mut(&mut world.store.view).put(Record::Rule(rule), Revision(90));
        assert!(!is_deposed(&world));
        let mut other = world.clone();
        other.host(0).saved.copy.0 += 1;
        assert!(is_deposed(&other));
        let end = world.hosts[0].postgres.data.as_ref().unwrap().end.0 + world.setup.configs[0].lag_bytes_max;
        for (revision, end, deposed) in [(91, end, false), (92, end + 1, true)] {
            let beat = Record::Beat(Heartbeat { epoch, end: Lsn(end), mark: Nonce(0) });
            Arc::make_mut(&mut world.store.view).put(beat, Revision(revision));
            assert_eq!(is_deposed(&world), deposed);
        }
    }

    #[test]
    fn nobody_is_an_heir_whom_no_rule_lists() {
        assert_eq!((last_leader(&led()), eligible_successor(&led())), (None, None));
    }
}
