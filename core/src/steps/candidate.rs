//! Takes part in an election: stops receiving WAL, publishes its position as a WAL seal, and claims the lease in order of rank.

use super::claiming;
use crate::action::outputs::Outputs;
use crate::action::{exit, operation, store};
use crate::protocol::event::{Eligibility, Event};
use crate::protocol::instance::Instance;
use crate::protocol::operation::Op;
use crate::protocol::records::{Key, Record, WalSeal};
use crate::protocol::timer::{Timer, Timers};
use crate::query::{election, lost_wal, operator, ranking};
use crate::state::State;
use crate::state::role::{Candidate, ClaimKind, Role};
use alloc::vec;

pub(super) fn step(state: &mut State, out: &mut Outputs, candidate: &Candidate) -> Option<Role> {
    if let Some(role) = exit::halt_or_exit(state, out) {
        return Some(role);
    }
    if state.store.lease_version() != *candidate.base() {
        return Some(withdraw(state, out, candidate));
    }
    if !matches!(state.instance(), Instance::Standby { .. }) {
        return Some(Role::Standby);
    }
    if !candidate.is_wal_closed() {
        operation::start(state, out, Op::CloseSources);
        return None;
    }
    if state.store.is_stale() {
        // Wait for a fresh read of the store: the leader may have returned, or the store may have been
        // restored from a backup.
        return None;
    }
    // Check the eligibility again. It can change during an early failover, and every kind other than election
    // by WAL seals must wait until the lease has expired.
    let Some((grounds, from)) = election::eligibility(state) else { return Some(Role::Standby) };
    if out.now < from {
        return Some(withdraw(state, out, candidate));
    }
    if grounds == Eligibility::Complete {
        // WAL of a later epoch arrived before streaming stopped. This member therefore has all acknowledged
        // commits and needs no WAL seals.
        return claiming::begin(state, out, ClaimKind::Takeover(grounds));
    }
    let position = election::comparable_position(state, state.local.data()?);
    let epoch = state.store.lease_record()?.epoch;
    let member = state.me().clone();
    let seal = WalSeal { member, epoch, held: true, position, copy: state.local.data_dir() };
    if state
        .store
        .seal(state.me())
        .is_none_or(|stored| *stored.value != seal || !ranking::is_current(state, stored))
    {
        store::write(state, out, &[Key::Lease], vec![Record::WalSeal(seal)]);
        return None;
    }
    claim_in_turn(state, out, candidate, &seal)
}

/// Claims the lease once all better candidates have had their turn and the possible data loss is acceptable.
fn claim_in_turn(
    state: &mut State,
    out: &mut Outputs,
    candidate: &Candidate,
    seal: &WalSeal,
) -> Option<Role> {
    // A member that has been excluded since the request is a candidate only for its WAL seal, and has not awaited the lease's expiry.
    if operator::is_loss_accepted(state, seal.epoch) && state.config().priority > 0 {
        // The operator chose this member, so it does not wait for better candidates.
        return claiming::begin(state, out, ClaimKind::Takeover(Eligibility::Consented));
    }
    if out.now < ranking::turn(state, candidate) || state.store.is_busy() {
        if let Some(better) = ranking::better_rival(state, seal) {
            let event =
                Event::NotBest { best: better.member.clone(), theirs: better.position, ours: seal.position };
            report_wait(state, out, event);
        }
        return None;
    }
    if let Some(quorum) = state.store.quorum().filter(|quorum| quorum.acks > 0) {
        let have = ranking::valid_seals(state).count();
        let needed = quorum.seals_needed();
        if have < needed {
            report_wait(state, out, Event::LacksWalSeals { have, needed });
        }
        if state.config().priority == 0 || out.now < ranking::defers_until(state, candidate) {
            return None;
        }
        if let Some(flushed) = lost_wal::missing_replicated(state, seal.position)
            && !ranking::is_furthest_of_all(state, seal.position)
        {
            if ranking::electors(state).is_some() && state.role.report_wait_once() {
                out.emit(Event::LacksWal { end: seal.position, flushed });
            }
            return None;
        }
        return claiming::begin(state, out, ClaimKind::Takeover(Eligibility::Sealed));
    }
    let behind = ranking::bytes_lost(state, seal.position);
    let bound = state.config().lag_bytes_max;
    if behind > bound {
        report_wait(state, out, Event::TooFarBehind { behind, bound });
        return None;
    }
    claiming::begin(state, out, ClaimKind::Takeover(Eligibility::Listed))
}

fn report_wait(state: &mut State, out: &mut Outputs, event: Event) {
    if state.role.report_wait_once() {
        out.emit(event);
    }
}

/// Leaves the election because the leader is alive or another member has won.
fn withdraw(state: &State, out: &mut Outputs, candidate: &Candidate) -> Role {
    if let Some(record) = state.store.lease_record() {
        let holder = record.holder.clone();
        let replaced = Some(record) != candidate.base().record();
        out.emit(if replaced { Event::LostElection { to: holder } } else { Event::LeaderAlive { holder } });
    }
    Role::Standby
}

pub(super) fn timers(state: &State, candidate: &Candidate, timers: &mut Timers) {
    if state.store.has_synchronous_quorum() {
        timers.add(ranking::defers_until(state, candidate), Timer::Retry);
    }
    if candidate.is_wal_closed() {
        timers.add(ranking::turn(state, candidate), Timer::Election);
    }
}
