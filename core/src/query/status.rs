//! Computes a member's [`Status`].

use super::{
    early_failover, failsafe, lease, lost_wal, maintenance, operator, procedure, rejoin, sites, strict,
};
use crate::protocol::instance::Instance;
use crate::protocol::records::{LeaseRecord, QuorumRecord};
use crate::protocol::status::{Blocked, MemberRole, PostgresState, ServiceRole, Status};
use crate::state::State;
use crate::types::{DataDirId, Lsn, Name, Span, Time};
use alloc::vec::Vec;

/// How long an election may take before the cluster is reported as having no leader.
const ELECTION_GRACE: Span = Span::secs(10);

pub(crate) fn status(state: &State, now: Time) -> Status {
    let me = state.me();
    let position = state.local.data().map(|data| data.position);
    let leader_wal_end = leader_wal_end(state, now);
    let is_leader_current = leader_wal_end.is_some() && early_failover::is_leader_current(state, now);
    let own_end = position.map_or(0, |position| position.lsn.0);
    let needs_operator = operator::needs_operator(state);
    let electable = |record: &QuorumRecord| record.leader == *me || record.quorum.members.contains_key(me);
    Status {
        role: state.role.get().label(),
        member_role: member_role(state, now),
        service_role: service_role(state, now),
        postgres: postgres_state(state.instance()),
        is_primary: is_primary(state, now),
        is_leader: is_leader(state, now),
        is_standby_leader: is_standby_leader(state, now),
        is_standby: matches!(state.instance(), Instance::Standby { .. }),
        is_streaming: matches!(state.instance(), Instance::Standby { streaming: true, .. }),
        is_restarting: state.requests.is_restarting(),
        is_paused: maintenance::is_paused(state),
        is_in_failsafe: failsafe::is_active(state) && !state.lease.is_suspended(),
        is_suspended: state.lease.is_suspended(),
        is_unlocked: state.store.lease_record().is_none_or(|record| record.released.is_some()),
        is_electable: state.store.quorum_record().is_some_and(|record| electable(record)),
        is_leader_current,
        commits_alone: strict::commits_alone(state),
        is_config_pending: state.settings.pending().is_some(),
        position,
        leader_wal_end,
        lag_bytes: leader_wal_end.map(|end| end.0.saturating_sub(own_end)),
        sync_role: if is_leader_current { state.store.view().sync_role(me) } else { None },
        failsafe_grantors: failsafe::grantors(state, now).cloned().collect(),
        needs_operator,
        blocked: if needs_operator.is_none() { blocked(state, now) } else { None },
        kept_wal: rejoin::kept_wal(state, now),
    }
}

pub(crate) fn is_primary(state: &State, now: Time) -> bool {
    let accepts_commits =
        matches!(state.instance(), Instance::Primary { acks, .. } if !acks.blocks_commits());
    accepts_commits
        && is_leader(state, now)
        && !state.lease.is_standby()
        && !state.host.findings().holds_clients
}

pub(crate) fn is_standby_leader(state: &State, now: Time) -> bool {
    is_leader(state, now) && state.lease.is_standby()
}

pub(crate) fn is_leader(state: &State, now: Time) -> bool {
    let is_current = early_failover::leader_until(state).is_some_and(|end| now < end);
    state.role.is_primary() && is_current && !state.lease.is_suspended()
}

fn leader_wal_end(state: &State, now: Time) -> Option<Lsn> {
    let record = state.store.lease_record().filter(|record| now < lease::expiry(state, record))?;
    state.store.heartbeat().filter(|heartbeat| heartbeat.epoch == record.epoch).map(|heartbeat| heartbeat.end)
}

fn member_role(state: &State, now: Time) -> MemberRole {
    match state.instance() {
        Instance::Primary { .. } if is_primary(state, now) => MemberRole::Primary,
        Instance::Primary { .. } if state.role.is_promoting() || is_leader(state, now) => {
            MemberRole::Promoted
        }
        Instance::Primary { .. } => MemberRole::Demoted,
        Instance::Standby { .. } | Instance::Stopped { .. } | Instance::Unknown
            if is_standby_leader(state, now) =>
        {
            MemberRole::StandbyLeader
        }
        Instance::Standby { .. } | Instance::Stopped { .. } | Instance::Unknown => MemberRole::Replica,
        Instance::Absent | Instance::Incomplete | Instance::Foreign(_) => MemberRole::Uninitialized,
    }
}

fn service_role(state: &State, now: Time) -> Option<ServiceRole> {
    if state.requests.is_restarting() {
        None
    } else if is_standby_leader(state, now) {
        if state.instance().is_running() { Some(ServiceRole::Replica) } else { None }
    } else if is_leader(state, now) {
        Some(ServiceRole::Primary)
    } else if state.role.is_primary() && state.lease.in_flight().is_some() && !state.lease.is_suspended() {
        None
    } else if matches!(state.instance(), Instance::Standby { .. }) {
        Some(ServiceRole::Replica)
    } else {
        Some(ServiceRole::Down)
    }
}

fn postgres_state(instance: &Instance) -> PostgresState {
    match instance {
        Instance::Unknown => PostgresState::Unknown,
        Instance::Standby { ready: false, .. } => PostgresState::Starting,
        Instance::Standby { .. } | Instance::Primary { .. } => PostgresState::Running,
        Instance::Stopped { .. } | Instance::Absent | Instance::Incomplete | Instance::Foreign(_) => {
            PostgresState::Stopped
        }
    }
}

fn blocked(state: &State, now: Time) -> Option<Blocked> {
    let record = state.store.lease_record()?;
    match state.instance() {
        Instance::Absent | Instance::Standby { .. }
            if procedure::is_held(state) || procedure::has_copy(state) || procedure::is_replaced(state) =>
        {
            None
        }
        Instance::Primary { followers, acks, .. }
            if followers.keys().filter(|name| acks.members.contains(*name)).count() < acks.needed =>
        {
            let is_allowed = |name: &&Name| sites::own_home(state).is_none_or(|home| home.allows(name));
            let members = followers.keys().filter(is_allowed).filter_map(|name| state.store.member(name));
            let required = state.config().acks;
            let streaming = members.filter(|member| member.may_acknowledge()).count();
            if state.is_strict() && streaming < required {
                Some(Blocked::SyncStandbysMissing { required, streaming })
            } else {
                None
            }
        }
        Instance::Absent => no_clone_source(state, record, now),
        Instance::Standby { .. } => no_leader(state, record, now),
        _ => None,
    }
}

fn no_leader(state: &State, record: &LeaseRecord, now: Time) -> Option<Blocked> {
    let ended =
        if record.released.is_some() { state.store.changed_at() } else { lease::expiry(state, record) };
    if now < ended + ELECTION_GRACE {
        return None;
    }
    let Some(active) = state.store.quorum_record() else { return Some(Blocked::QuorumRecordMissing) };
    let has_sealed = |(name, data_dir): &(&Name, &DataDirId)| {
        state
            .store
            .seal(name)
            .is_some_and(|seal| seal.held && seal.epoch == record.epoch && seal.copy == **data_dir)
    };
    let (sealed, absent): (Vec<_>, Vec<_>) = active.quorum.members.iter().partition(has_sealed);
    let more_needed = active.quorum.seals_needed().saturating_sub(sealed.len());
    let best = sealed.iter().max_by_key(|(name, _)| state.store.seal(name).map(|seal| seal.position));
    let furthest = best.and_then(|(name, _)| state.store.seal(name));
    if more_needed == 0
        && let Some(replicated) = furthest.and_then(|seal| lost_wal::missing_replicated(state, seal.position))
    {
        let leader = Some((&active.leader, &active.leader_copy)).filter(|leader| !has_sealed(leader));
        let absent = leader.into_iter().chain(absent).map(|(name, _)| name.clone()).collect();
        return Some(Blocked::WalMissing { replicated, absent });
    }
    Some(Blocked::NoLeader {
        last_leader: active.leader.clone(),
        best: if more_needed == 0 { best.map(|(name, _)| (*name).clone()) } else { None },
        more_needed,
        absent: absent.into_iter().map(|(name, _)| name.clone()).collect(),
    })
}

fn no_clone_source(state: &State, record: &LeaseRecord, now: Time) -> Option<Blocked> {
    let me = state.me();
    let active = state.store.quorum_record()?;
    if record.holder != *me && record.released.is_none() && now < lease::expiry(state, record) {
        return None;
    }
    let electable = active.quorum.members.keys().chain([&active.leader]);
    let with_data = state.store.view().members.values().filter(|member| member.copy != DataDirId(0));
    Some(Blocked::NoCloneSource {
        electable: electable.filter(|name| *name != me).cloned().collect(),
        with_data: with_data.map(|member| &member.name).filter(|name| *name != me).cloned().collect(),
    })
}
