//! Whether and from when this member may be elected. The rules are tabulated in [`crate::election`].

use super::{
    early_failover, lease, lost_wal, maintenance, operator, procedure, ranking, rollback, standby_cluster,
};
use crate::protocol::event::Eligibility;
use crate::protocol::instance::{Data, Instance};
use crate::protocol::records::{LeaseRecord, Released};
use crate::rules::lineage;
use crate::state::State;
use crate::types::{Epoch, Position, Span, Time};

/// The grounds on which this member may be elected and the earliest time, after all delays.
pub(crate) fn eligibility(state: &State) -> Option<(Eligibility, Time)> {
    let (grounds, from) = base_eligibility(state)?;
    let manual = operator::is_loss_accepted(state, state.store.epoch());
    // A standby leader's lease expires in maintenance mode too, and only that member takes it again.
    let returns = state.store.is_standby_cluster() && grounds == Eligibility::Leader;
    if maintenance::is_passive(state) && !state.store.is_lease_released() && !manual && !returns {
        return None;
    }
    if standby_cluster::awaits_confirmation(state) {
        return None;
    }
    if procedure::is_held(state) || procedure::is_replaced(state) {
        return None;
    }
    // The backoff delays neither a manual failover nor a WAL seal that other candidates may need.
    let backoff =
        if !manual && grounds != Eligibility::Sealed { state.election.backoff_until() } else { None };
    let waits = if manual { None } else { state.election.wait_for_leader().map(|wait| wait.until) };
    let from = from.max(backoff.unwrap_or_default()).max(waits.unwrap_or_default());
    Some((grounds, from.max(lease::granted_until(state))))
}

/// The time that a living leader gets to renew its lease after a shared disturbance.
pub(crate) fn leader_wait(state: &State) -> Span {
    state.config().handover_timeout.times(2)
}

/// Whether a read that has just succeeded ends a long time in which this member could not have seen heartbeats. The leader may have
/// been cut off or paused as well, and is then about to renew its lease. An election in the store is too short to count.
pub(crate) fn has_shared_disturbance(state: &State, now: Time, sent: Time, was_stale: bool) -> bool {
    let Some(record) = state.store.lease_record() else { return false };
    if state.config().suspend_timeout.is_none() || record.holder == *state.me() || record.released.is_some() {
        return false;
    }
    let config = state.config();
    let changed_at = state.store.changed_at();
    let expiry = changed_at + record.ttl;
    let was_paused = sent > lease::expiry(state, record) + config.store_timeout;
    let is_long =
        now.since(changed_at) >= config.handover_timeout.times(3) || now + leader_wait(state) > expiry;
    // A store that keeps failing must not postpone the election again and again.
    let is_first = state.election.wait_for_leader().is_none_or(|wait| wait.since < expiry);
    (was_stale || was_paused) && is_long && is_first
}

/// The eligibility that follows from the store and the data directory, ignoring maintenance mode, backoff and failsafe grants.
pub(crate) fn base_eligibility(state: &State) -> Option<(Eligibility, Time)> {
    let Instance::Standby { data, ready: true, .. } = state.instance() else { return None };
    if rollback::is_reverted(state) {
        return None;
    }
    let record = state.store.lease_record()?;
    let active = state.store.quorum_record()?;
    let rolled_back = record.epoch < state.local.highest_epoch() || state.store.reported_rollback().is_some();
    let known = lineage::is_known(state.local.persistent(), data) && !state.local.is_manually_promoted();
    if rolled_back || !known {
        return None;
    }
    let manual = operator::is_loss_accepted(state, record.epoch);
    let listed = active.quorum.lists(state.me(), state.local.data_dir());
    let synchronous = active.quorum.acks > 0;
    let disk_full = state.local.is_disk_full() && active.leader != *state.me() && !manual;
    if state.store.is_standby_cluster() {
        let excluded = state.config().priority == 0 || disk_full;
        return if excluded { None } else { standby_eligibility(state, record, data.position, manual) };
    }
    if state.config().priority == 0 || disk_full {
        // This member will not be promoted, but other candidates may need its WAL seal.
        let seals = synchronous && listed && is_in_active_history(state, data);
        return seals.then(|| (Eligibility::Sealed, seal_time(state, record)));
    }
    // A leader names an unlisted successor only if it has left that member out because of its site.
    let is_named = record.released.as_ref().is_some_and(|released| released.to.as_ref() == Some(state.me()));
    let is_left_out = is_named && active.leader != *state.me() && state.cluster().sites.is_some();
    if (listed || is_left_out)
        && let Some(from) = handover_time(state, record, data.position)
    {
        return Some((Eligibility::HandedOver, from));
    }
    let led = active.leader == *state.me() && active.leader_copy == state.local.data_dir();
    if led && !has_lost_wal(state, data) {
        return Some((Eligibility::Leader, last_leader_time(state, record)));
    }
    if manual {
        return Some((Eligibility::Consented, manual_failover_time(state, record)));
    }
    // A record without standbys admits only its leader. After a manual failover or a rebuild, later timelines may be abandoned ones.
    let newer = !active.quorum.members.is_empty()
        && data.position.epoch > active.epoch
        && !standby_cluster::is_promoted_since(state, data.position.epoch);
    let is_complete = newer && lost_wal::missing_before_promotion(state, data).is_none();
    if synchronous && is_complete && !led && is_in_active_history(state, data) {
        return Some((Eligibility::Complete, failover_time(state, record)));
    }
    if synchronous {
        return ((listed || led) && is_in_active_history(state, data))
            .then(|| (Eligibility::Sealed, seal_time(state, record)));
    }
    if (listed || led || newer) && is_in_active_history(state, data) {
        Some((Eligibility::Listed, failover_time(state, record)))
    } else {
        None
    }
}

/// Whether a local timeline is the one that the store records under its number.
fn was_elected(state: &State, timeline: Epoch) -> bool {
    let record = state.store.view().epochs.get(&timeline);
    record.is_some_and(|record| state.local.persistent().lineage.contains(&(timeline, record.nonce)))
}

/// The eligibility in a standby cluster, where the quorum record is the only evidence of a member's history.
fn standby_eligibility(
    state: &State,
    record: &LeaseRecord,
    position: Position,
    manual: bool,
) -> Option<(Eligibility, Time)> {
    let active = state.store.quorum_record()?;
    let data_dir = state.local.data_dir();
    let listed = active.quorum.lists(state.me(), data_dir);
    let led = active.leader == *state.me() && active.leader_copy == data_dir;
    let complete =
        record.released.as_ref().filter(|released| released.end.is_some_and(|end| position.lsn >= end));
    if let Some(released) = complete
        && listed
    {
        Some((Eligibility::HandedOver, handover_turn(state, released)))
    } else if led && lease::lag(state, position) <= state.config().lag_bytes_max
        || standby_cluster::is_sole_member(state)
    {
        Some((Eligibility::Leader, last_leader_time(state, record)))
    } else if manual {
        Some((Eligibility::Consented, manual_failover_time(state, record)))
    } else {
        if listed || led { Some((Eligibility::Listed, failover_time(state, record))) } else { None }
    }
}

/// The position by which candidates are compared. It excludes WAL of epochs that were never activated, because no client
/// has seen that WAL.
pub(crate) fn comparable_position(state: &State, data: &Data) -> Position {
    match inactive_timelines(state, data).next() {
        Some((_, fork)) if !state.store.is_standby_cluster() => *fork,
        Some(_) | None => data.position,
    }
}

/// The timelines of a data directory after the last activated epoch, with their switch points.
fn inactive_timelines<'a>(state: &State, data: &'a Data) -> impl Iterator<Item = (&'a Epoch, &'a Position)> {
    let newer = data.forks.range(state.store.active_epoch().next()..);
    newer.take_while(|(epoch, _)| **epoch <= data.position.epoch)
}

/// Whether a data directory belongs to the history of the last activated epoch. Later timelines from failed promotions are
/// allowed, because no other member may be able to lead.
pub(crate) fn is_in_active_history(state: &State, data: &Data) -> bool {
    let view = state.store.view();
    let persistent = state.local.persistent();
    let active_part = Data { position: comparable_position(state, data), ..data.clone() };
    inactive_timelines(state, data).all(|(epoch, _)| was_elected(state, *epoch))
        && lineage::contains(view, state.store.active_epoch(), persistent, &active_part) == Some(true)
}

/// Whether the last leader lacks a record that it has flushed, or more of its published WAL than the lag limit allows, as after a
/// storage fault or a restore. It is then elected only like a standby.
///
/// An asynchronous leader that was elected again despite that may repeat a failed promotion. A synchronous one may not, because its
/// standbys have the commits. Its loss can show that late, when a successor has published its own position.
fn has_lost_wal(state: &State, data: &Data) -> bool {
    let may_retry = data.position.epoch > state.store.active_epoch() && !state.store.has_synchronous_quorum();
    let own = comparable_position(state, data);
    !may_retry
        && (lease::lag(state, own) > state.config().lag_bytes_max
            || lost_wal::missing_written(state, own).is_some())
}

/// When this member may take over from a leader that shut down cleanly; `None` unless it has all of that leader's WAL.
fn handover_time(state: &State, record: &LeaseRecord, position: Position) -> Option<Time> {
    let released = record.released.as_ref()?;
    let end = Position { epoch: record.epoch, lsn: released.end? };
    // If the epoch is not in the lineage, its WAL came from an unknown source and no standby could verify the history.
    if !state.local.lineage_ends_with(record.epoch, record.nonce) {
        return None;
    }
    if position >= end { Some(handover_turn(state, released)) } else { None }
}

fn handover_turn(state: &State, released: &Released) -> Time {
    state.store.changed_at() + ranking::handover_delay(state, released.to.as_ref())
}

fn last_leader_time(state: &State, record: &LeaseRecord) -> Time {
    if lease::is_recorded_leader(state) {
        return Time(0);
    }
    match &record.released {
        Some(_) if was_never_activated(state, record) => after_turns(state, 0),
        // The switch of a restore or an upgrade names its source.
        Some(released) if released.to.as_ref() == Some(state.me()) => after_turns(state, 0),
        // No standby could take over after this clean shutdown, so waiting would only prolong the outage.
        Some(released)
            if released.end.is_some()
                && state.store.quorum().is_some_and(|quorum| quorum.members.is_empty()) =>
        {
            after_turns(state, 0)
        }
        // After a switchover, the old leader waits two turns so that the targets can claim the lease first.
        // If none does, it leads again.
        Some(_) => after_turns(state, 2),
        // This host has rebooted, so a server left unfenced in maintenance mode is gone.
        None if record.holder == *state.me() => {
            state.store.changed_at() + lease::leader_timeout(state, record)
        }
        None => state.store.changed_at() + record.ttl,
    }
}

fn failover_time(state: &State, record: &LeaseRecord) -> Time {
    match &record.released {
        Some(released) if released.end.is_some() => after_turns(state, 3),
        Some(_) if was_never_activated(state, record) => after_turns(state, 1),
        Some(_) => after_turns(state, 0),
        None => state.store.changed_at() + record.ttl,
    }
}

/// The operator asserts that the old primary is stopped, but the election still waits until its heartbeats time out.
fn manual_failover_time(state: &State, record: &LeaseRecord) -> Time {
    if record.released.is_some() {
        failover_time(state, record)
    } else {
        state.store.changed_at() + lease::leader_timeout(state, record)
    }
}

/// An election by WAL seals is safe at any time, so it may start before the lease expires.
fn seal_time(state: &State, record: &LeaseRecord) -> Time {
    let expired = failover_time(state, record);
    // The old primary must be fenced before the store describes a standby cluster.
    match early_failover::start_time(state, record) {
        Some(early) if !state.cluster().standby_cluster => early.min(expired),
        Some(_) | None => expired,
    }
}

/// The time at which `turns` preferred members have had their chance to claim a released lease.
fn after_turns(state: &State, turns: u64) -> Time {
    state.store.changed_at() + state.config().handover_timeout.times(turns)
}

/// Whether the lease was released by a member that failed before activation. The last active leader then goes first, because it
/// lacks no commits.
fn was_never_activated(state: &State, released: &LeaseRecord) -> bool {
    state.store.quorum_record().is_some_and(|active| active.leader != released.holder)
}
