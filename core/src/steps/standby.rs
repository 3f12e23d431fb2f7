//! A member with data and without the lease: follows the primary, repairs a diverged data directory, or starts an election.

use super::claiming;
use crate::action::outputs::Outputs;
use crate::action::{self, exit, operation, restart, space, store};
use crate::protocol::event::{Eligibility, Event};
use crate::protocol::instance::{Data, Instance, PersistentState};
use crate::protocol::operation::Op;
use crate::protocol::records::{Key, Record, WalSeal};
use crate::protocol::timer::{Timer, Timers};
use crate::protocol::transaction::Request;
use crate::query::{
    election, lease, lost_wal, maintenance, procedure, rejoin, rollback, standby_cluster, startup,
};
use crate::rules::adopt::derived_lineage;
use crate::rules::standby_cluster::REMOTE;
use crate::state::State;
use crate::state::role::{Candidate, ClaimKind, Role};
use crate::types::{DataDirId, Epoch, Name};
use alloc::vec;

pub(super) fn step(state: &mut State, out: &mut Outputs) -> Option<Role> {
    if let Some(conflict) = startup::ownership_conflict(state) {
        state.role.halt(conflict);
    }
    if let Some(role) = exit::halt_or_exit(state, out) {
        return Some(role);
    }
    if !state.local.is_writable() && action::maintenance::release_abandoned_lease(state, out) {
        return None;
    }
    show_leader_its_loss(state, out);
    match state.instance().clone() {
        Instance::Unknown => operation::start(state, out, Op::Probe),
        Instance::Standby { .. } | Instance::Stopped { .. } if procedure::is_replaced(state) => {
            replaced(state, out)
        }
        Instance::Standby { ready: true, .. }
            if standby_cluster::may_create(state) && state.config().priority > 0 =>
        {
            return claiming::begin(state, out, ClaimKind::First);
        }
        Instance::Standby { data, source, .. } => return in_recovery(state, out, &data, source.as_ref()),
        // In maintenance mode an operator may have started the primary.
        Instance::Primary { .. }
            if maintenance::may_run_unfenced(state)
                || (maintenance::is_paused_leader(state) && startup::may_resume(state)) =>
        {
            return startup::may_resume(state).then_some(Role::Starting);
        }
        Instance::Primary { data, .. } => kill_writable(state, out, &data),
        // A copy of another member's directory is recognized only until that member's ID changes, so this cannot wait for the resume.
        Instance::Stopped { .. }
            if maintenance::is_passive(state)
                && state.local.data_dir() != DataDirId(0)
                && state.operations.is_idle() =>
        {
            action::copied::assign_id(state, out);
        }
        _ if maintenance::is_passive(state) => {}
        Instance::Absent => return Some(Role::Vacant),
        Instance::Incomplete => operation::start(state, out, Op::Quarantine),
        Instance::Foreign(_) => {}
        Instance::Stopped { data, signal, .. } if standby_cluster::may_create(state) => {
            if state.local.data_dir() == DataDirId(0) {
                identify_first_member(state, out, &data, signal);
            } else {
                stopped(state, out, &data);
            }
        }
        Instance::Stopped { .. } if startup::may_resume_bootstrap(state) && !state.store.is_stale() => {
            let due = startup::bootstrap_resume_time(state).is_some_and(|from| out.now >= from);
            return if due { claiming::begin(state, out, ClaimKind::Resume) } else { None };
        }
        Instance::Stopped { .. } if startup::is_reusable_for_bootstrap(state) => return Some(Role::Vacant),
        Instance::Stopped { data, .. } => stopped(state, out, &data),
    }
    None
}

/// Stops and quarantines data that a restore has replaced. It is never rewound, because the operator may still need its commits.
fn replaced(state: &mut State, out: &mut Outputs) {
    if maintenance::is_passive(state) {
        return;
    }
    if state.instance().is_running() {
        operation::preempt(state, out, Op::Stop);
    } else if rejoin::is_replacement_due(state, out.now) {
        operation::start(state, out, Op::Quarantine);
    }
}

/// Kills a server that is writable without a lease, because it was promoted manually or outlived its epoch.
fn kill_writable(state: &mut State, out: &mut Outputs, data: &Data) {
    if state.operations.is_idle() {
        out.emit(Event::UnorderedPromotion { position: data.position });
    }
    operation::kill(state, out);
}

/// Gives an ID to the existing data directory on which a standby cluster is started.
fn identify_first_member(state: &mut State, out: &mut Outputs, data: &Data, is_standby: bool) {
    if state.store.is_stale() || !operation::can_start(state, out.now, &Op::Probe) {
        return;
    }
    let mut saved = PersistentState { copy: DataDirId(state.ids.random()), ..PersistentState::default() };
    saved.lineage = derived_lineage(data);
    saved.led = if is_standby { Epoch(0) } else { data.position.epoch };
    state.local.identify(saved);
    operation::start(state, out, Op::Probe);
}

fn stopped(state: &mut State, out: &mut Outputs, data: &Data) {
    if !state.operations.is_idle() || startup::may_resume_bootstrap(state) {
        return;
    }
    if state.store.is_stale() && data.position.epoch > state.store.epoch() {
        return;
    }
    if procedure::keeps_stopped(state) {
        return;
    }
    if action::copied::assign_id(state, out) || rejoin::kept_wal(state, out.now).is_some() {
        return;
    }
    if rejoin::is_reclone_due(state, out.now) {
        operation::start(state, out, Op::Quarantine);
    } else if rejoin::needs_repair(state, out.now, data) || startup::lost_bootstrap(state) {
        repair(state, out, data);
    } else if !state.local.is_manually_promoted() && !space::keep_standby_stopped(state, out) {
        // A manually promoted server stays down, because standbys could mistake its WAL for that of an elected epoch.
        operation::start(state, out, Op::StartStandby);
    }
}

fn in_recovery(
    state: &mut State,
    out: &mut Outputs,
    data: &Data,
    source: Option<&(Name, Epoch)>,
) -> Option<Role> {
    if state.local.needs_probe() && state.operations.is_idle() {
        operation::start(state, out, Op::Probe);
        state.local.set_needs_probe(state.operations.is_idle());
    }
    // A restart lifts maintenance mode's restrictions for this node, but must not trigger an election.
    let restarting = state.requests.is_restarting();
    if !(restarting && state.maintenance.is_requested())
        && let Some(role) = start_election_if_due(state, out)
    {
        return Some(role);
    }
    // This precedes a restart, which may wait for the leader to choose another synchronous standby.
    if space::keep_standby_stopped(state, out) {
        return None;
    }
    if restarting {
        restart::stop_standby(state, out);
        return None;
    }
    if rollback::is_reverted(state) && !maintenance::is_passive(state) {
        operation::start(state, out, Op::Stop);
        return None;
    }
    if source.is_some_and(|(name, _)| name.as_str() == REMOTE) && !state.store.is_standby_cluster() {
        // Another member has promoted the cluster. The upstream's timelines could be mistaken for elected ones.
        operation::start(state, out, Op::CloseSources);
        return None;
    }

    let can_follow = rejoin::can_follow(state, data) == Some(true);
    let may_repair = !maintenance::is_passive(state);
    if can_follow && may_repair {
        detect_missing_wal(state, out, data, source);
    }
    if may_repair && (startup::lost_bootstrap(state) || rejoin::is_reclone_due(state, out.now)) {
        operation::start(state, out, Op::Stop);
    } else if can_follow {
        follow(state, out, source);
    } else if may_repair && rejoin::needs_repair(state, out.now, data) {
        operation::start(state, out, Op::Stop);
    }
    None
}

/// Rewinds a diverged data directory once the primary is ready for that, or else quarantines it for a re-clone.
fn repair(state: &mut State, out: &mut Outputs, data: &Data) {
    let epoch = state.store.epoch();
    let divergence = rejoin::divergence(state);
    let position = data.position;
    match (rejoin::upstream(state), divergence) {
        (Some(to), Some(left)) if rejoin::may_rewind(state, data) => {
            let op = Op::Rewind(to.clone());
            let ready = state.store.view().epochs.get(&epoch).is_some_and(|record| record.checkpointed);
            if ready && operation::can_start(state, out.now, &op) {
                out.emit(Event::Rewinds { to, left, position });
                operation::start(state, out, op);
            }
        }
        (_, _) => {
            if operation::can_start(state, out.now, &Op::Quarantine) {
                out.emit(Event::CannotRewind { epoch, position, left: divergence });
                operation::start(state, out, Op::Quarantine);
            }
        }
    }
}

/// Requests a re-clone if the current leader and the archive both lack the WAL that this standby needs.
fn detect_missing_wal(state: &mut State, out: &mut Outputs, data: &Data, source: Option<&(Name, Epoch)>) {
    let (Instance::Standby { starved: true, .. }, Some(source)) = (state.instance(), source) else { return };
    let from_leader = rejoin::live_upstream(state, out.now).as_ref() == Some(source);
    let is_settled = rejoin::is_reclone_due(state, out.now) || rejoin::kept_wal(state, out.now).is_some();
    if from_leader && state.operations.is_idle() && !is_settled {
        state.local.request_reclone(source.1);
        out.emit(Event::WalMissing { source: source.0.clone(), position: data.position });
    }
}

/// Starts streaming from the leader. A WAL seal for the leader's epoch is withdrawn first.
fn follow(state: &mut State, out: &mut Outputs, source: Option<&(Name, Epoch)>) {
    let Some(leader) = rejoin::upstream(state) else { return };
    let epoch = state.store.epoch();
    let data_dir = state.local.data_dir();
    let stored = state.store.seal(state.me());
    let sealed = stored.is_some_and(|seal| seal.held && seal.epoch >= epoch);
    if sealed || state.local.persistent().sealed >= epoch {
        let Some(position) = state.local.data().map(|data| data.position) else { return };
        let epoch = stored.map_or(epoch, |seal| seal.epoch.max(epoch));
        let withdrawal = WalSeal { member: state.me().clone(), epoch, held: false, position, copy: data_dir };
        return store::write(state, out, &[Key::Lease], vec![Record::WalSeal(withdrawal)]);
    }
    if source == Some(&(leader.clone(), epoch)) {
        if let Some(record) = standby_cluster::due_listing(state) {
            store::write(state, out, &[Key::Lease], vec![Record::Quorum(record)]);
        }
        return;
    }
    if standby_cluster::is_ahead_of_leader(state) {
        if source.is_some() || matches!(state.instance(), Instance::Standby { streaming: true, .. }) {
            operation::start(state, out, Op::CloseSources);
        }
        return;
    }
    // Publish the data directory first, so that the leader does not mistake a clone for its predecessor.
    if state.store.member(state.me()).is_none_or(|member| member.copy != data_dir) {
        return;
    }
    let op = Op::Follow(leader.clone());
    if operation::can_start(state, out.now, &op) {
        out.emit(Event::Follows { source: leader, epoch });
        operation::start(state, out, op);
    }
}

fn start_election_if_due(state: &mut State, out: &mut Outputs) -> Option<Role> {
    if state.store.is_stale() || !state.operations.is_idle() {
        return None;
    }
    let (grounds, from) = election::eligibility(state)?;
    if out.now < from {
        return None;
    }
    let (_, expired) = election::base_eligibility(state)?;
    match grounds {
        Eligibility::HandedOver => claiming::begin(state, out, ClaimKind::Takeover(grounds)),
        _ if state.store.last_read().is_none_or(|read| read < expired) => {
            // The watch may have stalled, so confirm with a read before disconnecting from a healthy primary.
            store::send(state, out, Request::Read);
            None
        }
        Eligibility::Leader if may_resume_standby_lease(state) => {
            claiming::begin(state, out, ClaimKind::Resume)
        }
        Eligibility::Leader | Eligibility::Complete => {
            claiming::begin(state, out, ClaimKind::Takeover(grounds))
        }
        Eligibility::Listed | Eligibility::Sealed | Eligibility::Consented => {
            report_election_cause(state, out);
            report_lost_wal(state, out);
            if state.config().suspend_timeout.is_some() {
                // A leader that is back answers while the WAL sources are being closed, which cancels an early failover.
                action::inquiry::restart_probe(state, out.now);
            }
            Some(Role::Candidate(Candidate::new(state.store.view(), out.now)))
        }
    }
}

/// Whether a standby leader can continue its epoch. Each new epoch would raise the timeline of a later promotion.
fn may_resume_standby_lease(state: &State) -> bool {
    let same_data =
        state.store.quorum_record().is_some_and(|record| record.leader_copy == state.local.data_dir());
    state.store.is_standby_cluster() && lease::is_recorded_leader(state) && same_data
}

fn report_election_cause(state: &State, out: &mut Outputs) {
    let Some(record) = state.store.lease_record() else { return };
    let holder = record.holder.clone();
    let changed_at = state.store.changed_at();
    out.emit(match record.released {
        Some(_) => Event::SawRelease { holder },
        None if out.now < changed_at + record.ttl => Event::LeaderUnresponsive { holder },
        None => Event::LeaseExpired { holder, after: out.now.since(changed_at) },
    });
}

fn report_lost_wal(state: &State, out: &mut Outputs) {
    let Some(data) = state.local.data() else { return };
    let end = election::comparable_position(state, data);
    if let Some(flushed) = lost_wal::missing_written(state, end) {
        out.emit(Event::LacksWal { end, flushed });
    }
}

pub(super) fn timers(state: &State, timers: &mut Timers) {
    let from =
        election::eligibility(state).map(|(_, from)| from).or_else(|| startup::bootstrap_resume_time(state));
    if let Some(from) = from {
        timers.add(from, Timer::Election);
    }
}

/// Shows a leader that is not activated yet that it has lost WAL which this member has, by a withdrawn WAL seal.
fn show_leader_its_loss(state: &mut State, out: &mut Outputs) {
    let epoch = state.store.epoch();
    let data_dir = state.local.data_dir();
    let is_listed = state.store.quorum().is_some_and(|quorum| quorum.lists(state.me(), data_dir));
    if !is_listed || state.store.active_epoch() >= epoch {
        return;
    }
    let Some(data) = state.local.data() else { return };
    if !rejoin::needs_repair(state, out.now, data) || lost_wal::lost_by_leader(state, data).is_none() {
        return;
    }
    let position = election::comparable_position(state, data);
    let seal = WalSeal { member: state.me().clone(), epoch, held: false, position, copy: data_dir };
    if state.store.seal(state.me()).is_none_or(|stored| *stored.value != seal) {
        store::write(state, out, &[Key::Lease], vec![Record::WalSeal(seal)]);
    }
}
