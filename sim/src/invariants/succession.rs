//! I10 (succession): if the last leader is lost permanently and another member is eligible, a member becomes
//! primary without an operator's help.

use super::topology::expected_upstream;
use crate::world::World;
use crate::world::event::HostId;
use crate::world::host::Host;
use crate::world::postgres::{Data, Process};
use primacy_core::{Lsn, Name, Node, Role, lineage};
/// The last activated leader, according to the quorum record.
pub fn last_leader(world: &World) -> Option<HostId> {
    world.setup.host(&world.store.view.quorum_record.as_ref()?.leader)
}

/// Whether any host is a writable primary or a standby leader.
pub fn has_primary(world: &World) -> bool {
    (0..world.hosts.len() as HostId).any(|host| super::progress::serves(world, host))
}

/// Whether a promoted successor cannot be activated, because the running hosts have fewer standbys than strict mode requires.
pub(crate) fn lacks_strict_standbys(world: &World) -> bool {
    let view = &world.store.view;
    let Some(holder) = view.lease.as_ref().and_then(|lease| world.setup.host(&lease.holder)) else {
        return false;
    };
    let Some(config) = world.hosts[usize::from(holder)].running().map(Node::config) else { return false };
    let is_up = |name| world.setup.host(name).is_some_and(|host| world.hosts[usize::from(host)].up);
    let others = view.members.values().filter(|member| member.name != config.me && is_up(&member.name));
    let is_available =
        |host| world.setup.site_permits(holder, host) && expected_upstream(world, host, holder) == holder;
    let usable = others.filter(|member| {
        member.may_acknowledge() && world.setup.host(&member.name).is_some_and(is_available)
    });
    awaits_standby(world) && usable.count() < config.acks
}

/// Whether a successor has been promoted in strict mode, in which it rejects clients until it has synchronous standbys.
pub(crate) fn awaits_standby(world: &World) -> bool {
    let promoted = world.hosts.iter().filter(|machine| machine.postgres.process == Process::Primary);
    promoted.filter_map(Host::running).any(|node| {
        *node.role() == Role::Promoting && node.view().is_strict(node.config()) && node.config().acks > 0
    })
}

/// A member other than the last leader that could be elected: the quorum record lists its data directory,
/// which belongs to the elected history and is within the lag limit. There is none after a store rollback or
/// manual promotion, which may need an operator.
pub(crate) fn eligible_successor(world: &World) -> Option<HostId> {
    let last = last_leader(world)?;
    let rolled_back = world.record.forgotten.is_some() || world.record.is_assumption_broken();
    let others = (0u8..).zip(&world.hosts).filter(|(host, _)| *host != last);
    let mut candidates =
        others.filter(|(host, machine)| !rolled_back && may_lead(world, world.setup.name(*host), machine));
    // In synchronous mode, enough members must take part that one of them has every commit.
    let quorum_record = world.store.view.quorum_record.as_ref()?;
    // If storage has lost replicated commits, and only the last leader still has them, a promotion would lose them.
    if world.record.forgetful && quorum_record.quorum.acks > 0 {
        let replicated = world.store.view.heartbeat.as_ref()?.replicated;
        let copies = candidates.clone().filter_map(|(_, machine)| machine.postgres.data.as_ref());
        if copies.filter_map(|data| elected_end(world, data)).all(|end| end < replicated) {
            return None;
        }
    }
    candidates
        .nth(if quorum_record.quorum.acks > 0 { quorum_record.quorum.seals_needed() - 1 } else { 0 })
        .map(|(host, _)| host)
}

/// Whether the last leader has lost the data directory that it led with, or lags its own published position
/// by more than the limit.
pub(crate) fn is_deposed(world: &World) -> bool {
    let (Some(last), Some(quorum_record)) = (last_leader(world), &world.store.view.quorum_record) else {
        return false;
    };
    let (machine, published) =
        (&world.hosts[usize::from(last)], world.store.view.heartbeat.as_ref().map(|heartbeat| heartbeat.end));
    let end = machine.postgres.data.as_ref().map_or(Lsn(0), |data| data.end);
    let bound = world.setup.configs[usize::from(last)].lag_bytes_max;
    machine.saved.copy != quorum_record.leader_copy
        || published.is_some_and(|published| published.0 > end.0.saturating_add(bound))
}

fn may_lead(world: &World, me: &Name, machine: &Host) -> bool {
    let view = &world.store.view;
    let Some(quorum_record) = &view.quorum_record else { return false };
    let Some(data) = machine.postgres.data.as_ref().filter(|data| !data.torn && !data.damaged) else {
        return false;
    };
    if quorum_record.quorum.members.get(me) != Some(&machine.saved.copy) {
        return false;
    }
    // A leader in failsafe mode publishes its WAL position in its failsafe requests, not in the store.
    let granted_end = machine.node().map_or(Lsn(0), |node| node.published_wal_end());
    let published = view.heartbeat.as_ref().map_or(granted_end, |heartbeat| heartbeat.end.max(granted_end));
    let bound = if quorum_record.quorum.acks > 0 {
        u64::MAX
    } else {
        machine.node().map_or(0, |node| node.config().lag_bytes_max)
    };
    elected_end(world, data).is_some_and(|end| published.0.saturating_sub(end.0) <= bound)
}

/// The end of this data directory's WAL within the history of the last activated leader. `None` if it has
/// diverged from that history or contains a timeline that no leader created.
fn elected_end(world: &World, data: &Data) -> Option<Lsn> {
    let view = &world.store.view;
    if world.is_standby_cluster() {
        return Some(data.end);
    }
    let activated = view.quorum_record.as_ref()?.epoch;
    let path = lineage::path(view, activated)?;
    let is_leaders_timeline = |timeline: &&crate::world::postgres::Timeline| {
        world.record.promotions.get(&timeline.epoch) == Some(timeline)
            && view.epochs.contains_key(&timeline.epoch)
    };
    if !data.timelines.iter().all(|timeline| is_leaders_timeline(&timeline)) {
        return None;
    }
    let own: Vec<_> = data.timelines.iter().take_while(|timeline| timeline.epoch <= activated).collect();
    let way = own.iter().zip(&path).all(|(timeline, (epoch, _))| timeline.epoch == *epoch);
    let end = data.timelines.get(own.len()).map_or(data.end, |next| next.start);
    let left = path.get(own.len()).and_then(|(next, _)| view.epochs.get(next)?.fork);
    (way && own.len() <= path.len() && left.is_none_or(|left| end <= left.lsn)).then_some(end)
}

#[cfg(test)]
mod tests {
    use super::{eligible_successor, is_deposed, last_leader};
    use crate::world::fixtures::with_primary;
    use primacy_core::quorum::Quorum;
    use primacy_core::store::{Heartbeat, QuorumRecord, Record};
    use primacy_core::{Epoch, Lsn, Nonce, Revision};
    use std::sync::Arc;

    #[test]
    fn leader_without_its_data_is_deposed() {
        let mut world = with_primary();
        assert!(!is_deposed(&world), "there is no quorum record");
        let (epoch, leader) = (Epoch(1), world.setup.name(0).clone());
        let quorum_record =
            QuorumRecord { epoch, leader, leader_copy: world.hosts[0].saved.copy, quorum: Quorum::default() };
        Arc::make_mut(&mut world.store.view).put(Record::Quorum(quorum_record), Revision(90));
        assert!(!is_deposed(&world));
        let mut other = world.clone();
        other.host(0).saved.copy.0 += 1;
        assert!(is_deposed(&other));
        let end = world.hosts[0].postgres.data.as_ref().unwrap().end.0 + world.setup.configs[0].lag_bytes_max;
        for (revision, end, deposed) in [(91, end, false), (92, end + 1, true)] {
            let heartbeat = Record::Heartbeat(Heartbeat::new(epoch, Lsn(end), Nonce(0)));
            Arc::make_mut(&mut world.store.view).put(heartbeat, Revision(revision));
            assert_eq!(is_deposed(&world), deposed);
        }
    }

    #[test]
    fn no_successor_without_quorum_record() {
        assert_eq!((last_leader(&with_primary()), eligible_successor(&with_primary())), (None, None));
    }
}
