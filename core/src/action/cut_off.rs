//! The switchover of a primary that is [cut off from the store](crate::query::cut_off): a checkpoint, a clean shutdown, and a release
//! that a standby writes. If no standby does, the lease expires.

use super::inquiry::ask;
use super::outputs::Outputs;
use super::{demote, operation, store};
use crate::protocol::event::Event;
use crate::protocol::inquiry::{Answer, Inquiry, Question};
use crate::protocol::operation::Op;
use crate::protocol::peer::Release;
use crate::protocol::records::{Key, LeaseRecord, Member, Record, Refusal, Switchover};
use crate::protocol::timer::{Timer, Timers};
use crate::query::{cut_off, heartbeat};
use crate::rules::retry::SUCCESSOR_TIMEOUT;
use crate::state::State;
use crate::state::cut_off::Stage;
use crate::state::inquiries::Purpose;
use crate::state::role::DemotionReason;
use crate::types::Time;
use alloc::vec;
use alloc::vec::Vec;

/// Takes the next step of a serving primary. The target is chosen again after the checkpoint, which a full disk does not permit.
pub(crate) fn hand_over_if_due(state: &mut State, out: &mut Outputs) {
    if !state.operations.is_idle() {
        return;
    }
    let Some(to) = cut_off::target(state, out.now) else { return state.cut_off.set_stage(Stage::Waiting) };
    if state.cut_off.stage() != Stage::Checkpoint && !state.local.is_disk_full() {
        state.cut_off.set_stage(Stage::Checkpoint);
        return operation::start(state, out, Op::Checkpoint);
    }
    state.cut_off.set_stage(Stage::Shutdown);
    state.cut_off.schedule(out.now);
    state.inquiries.cancel(Purpose::CutOff);
    out.emit(Event::CutOff { to: to.clone() });
    demote::begin(state, out, DemotionReason::HandOver(Some(to)));
}

/// Sends the leader's requests and a standby's writes.
pub(crate) fn send_due(state: &mut State, out: &mut Outputs) {
    write_release(state, out);
    let is_leaving = state.cut_off.stage() == Stage::Shutdown;
    let continues = if is_leaving {
        state.role.is_demoting() && state.lease.is_held()
    } else {
        cut_off::seeks_target(state)
    };
    if !continues {
        state.cut_off.cancel();
    }
    if cut_off::next_round(state).is_none_or(|due| out.now < due) {
        return;
    }
    let questions: Vec<_> = if !continues {
        return test_write(state, out);
    } else if is_leaving {
        let Some(release) = due_release(state) else { return };
        state.cut_off.note_handed_over(release.revision);
        let members = state.cut_off.answers(Time(0));
        members.map(|(name, _)| Question::Release(name.clone(), release.clone())).collect()
    } else {
        state.cut_off.note_end(state.local.data().map(|data| data.position.lsn));
        let others = state.store.view().members.keys().filter(|name| *name != state.me());
        others.cloned().map(Question::StoreAccess).collect()
    };
    state.cut_off.schedule(out.now + cut_off::INTERVAL);
    for question in questions {
        if state.inquiries.iter().all(|open| open.question != question) {
            ask(state, out, Purpose::CutOff, question, SUCCESSOR_TIMEOUT);
        }
    }
}

fn due_release(state: &State) -> Option<Release> {
    let LeaseRecord { epoch, nonce, released, .. } =
        heartbeat::release(state, state.role.demotion_reason()?)?;
    Some(Release { epoch, nonce, revision: state.store.revision(&Key::Lease), released: released? })
}

pub(crate) fn on_answer(state: &mut State, out: &mut Outputs, inquiry: Inquiry, answer: &Answer) {
    match (inquiry.question, answer) {
        (Question::StoreAccess(member), Answer::StoreAccess(access)) => {
            state.cut_off.note_answer(member, inquiry.asked, Some(*access));
        }
        (Question::StoreAccess(member), _) => state.cut_off.note_answer(member, inquiry.asked, None),
        (Question::Release(_, release), Answer::Granted) if due_release(state).as_ref() == Some(&release) => {
            out.emit(Event::Released { clean: release.released.end.is_some() });
            state.lease.end();
        }
        _ => {}
    }
}

/// This also withdraws an abandoned switchover, which the leader cannot refuse and would perform whenever it reaches the store again.
fn test_write(state: &mut State, out: &mut Outputs) {
    let is_ready =
        cut_off::is_granting(state, out.now) && !state.store.is_stale() && state.store.can_send(out.now);
    if is_ready && let Some(member) = state.store.member(state.me()).map(|it| Member::clone(it)) {
        state.cut_off.schedule(out.now + cut_off::INTERVAL);
        let abandoned =
            if state.requests.leader_change().is_none() { state.cut_off.abandoned() } else { None };
        let request = state.store.view().switchover.as_ref().filter(|it| Some(it.revision) == abandoned);
        let refusal =
            request.map(|it| Switchover { refused: Some(Refusal::NoCandidate), ..Switchover::clone(it) });
        store::write(state, out, &[], vec![refusal.map_or(Record::Member(member), Record::Switchover)]);
    }
}

/// The write has the conditions of the leader's own release, so it acts like a heartbeat that the network has delayed.
fn write_release(state: &mut State, out: &mut Outputs) {
    let Some(release) = state.cut_off.release() else { return };
    let is_sound = state.role.halted().is_none() && state.store.reported_rollback().is_none();
    let record = state.store.lease_record().filter(|record| {
        is_sound
            && (record.epoch, record.nonce, record.revision)
                == (release.epoch, release.nonce, release.revision)
    });
    let Some(record) = record.filter(|record| record.released.is_none() && record.holder != *state.me())
    else {
        return state.cut_off.set_release(None);
    };
    let record = LeaseRecord { released: Some(release.released.clone()), ..LeaseRecord::clone(record) };
    if !state.store.is_stale() {
        store::write(state, out, &[Key::Heartbeat, Key::Quorum], vec![Record::Lease(record)]);
    }
}

pub(crate) fn timers(state: &State, timers: &mut Timers) {
    let is_leaders = cut_off::seeks_target(state) || state.cut_off.stage() == Stage::Shutdown;
    if let Some(due) =
        cut_off::next_round(state).filter(|due| is_leaders || cut_off::is_granting(state, *due))
    {
        timers.add(due, Timer::Retry);
    }
}
