//! Runs one input through the state machine: apply it, step the role until it is stable, send what is due, check invariants.

mod check;
mod visit;

pub(crate) use visit::visit;

use crate::action::outputs::Outputs;
use crate::action::{
    self, command, comparison, crash, cut_off, failsafe, fencing, observe, operation, overdue, peers,
    reconfigure, remote_standbys, restart, store, suspension, switchover,
};
use crate::protocol::input::Input;
use crate::protocol::inquiry::Answer;
use crate::protocol::output::Output;
use crate::protocol::timer::{Timer, Timers};
use crate::protocol::transaction::{Response, WatchEvent};
use crate::query::{lease, maintenance, rollback, timing};
use crate::state::State;
use crate::state::inquiries::Purpose;
use crate::steps;
use crate::types::{Epoch, OpId, Span, Time};
use alloc::vec::Vec;

/// More role changes than this for one input indicate a loop.
const STEPS_MAX: usize = 16;

/// A wake-up that is later than this shows that the agent or its host was suspended.
const SUSPEND_THRESHOLD: Span = Span::millis(500);

pub(crate) fn step(state: &mut State, now: Time, input: Input) -> Vec<Output> {
    let mut out = Outputs::new(now);
    let frozen_ttl = timing::frozen_ttl(state);
    allow_for_suspension(state, now);
    failsafe::extend_standby_grace(state, now);
    suspension::await_standbys(state, now);
    // This comes first, so that an agent that was suspended does not act on an old answer.
    while let Some(id) = state.inquiries.first_expired(now) {
        on_answer(state, &mut out, id, Answer::Unknown);
    }
    apply(state, &mut out, input);
    observe::keep_successors(state, now);
    advance(state, &mut out);
    reconfigure::report_frozen_ttl(state, &mut out, frozen_ttl);
    check::invariants(state, now);
    out.into_vec()
}

/// Allows one more probe after the agent was suspended, because PostgreSQL may have been working all the time. This happens once
/// per sign of health, so that a host that keeps stalling still fails over.
fn allow_for_suspension(state: &mut State, now: Time) {
    if state.config().health_age == Span::ZERO {
        return;
    }
    let previous = state.health.note_input(now);
    let leads = state.role.is_promoting() || state.role.is_primary();
    let overslept = || deadline(state, previous).is_some_and(|(due, _)| now > due + SUSPEND_THRESHOLD);
    if leads && now > previous + SUSPEND_THRESHOLD && state.health.can_extend() && overslept() {
        state.health.extend(now, state.settings.config());
    }
}

fn apply(state: &mut State, out: &mut Outputs, input: Input) {
    match input {
        Input::Wake => {}
        Input::Watch(WatchEvent::Changed(revision, records)) => {
            store::apply_records(state, out.now, records, revision)
        }
        Input::Watch(WatchEvent::Interrupted) => state.store.mark_stale(Epoch(u32::MAX)),
        Input::Response(id, response) => on_store_response(state, out, id, response),
        Input::Performed(id, result) => observe::on_result(state, out, id, result),
        Input::Instance(observation) => observe::on_probe(state, out.now, observation),
        Input::Guard(report) => fencing::on_guard_report(state, out, report),
        Input::Command(request, command) => command::on_command(state, out, request, command),
        Input::Answer(id, answer) => on_answer(state, out, id, answer),
        Input::ReplayBacklog(bytes) => state.peers.set_backlog(bytes),
        Input::Absence(duration) => reconfigure::on_absence(state, out.now, duration),
        Input::SlotCopyAwaitsRestart => restart::on_slot_copy(state, out),
        Input::LimitsTooLow => restart::on_limits_too_low(state, out),
        Input::Conditions(conditions) => state.host.set_conditions(conditions),
        Input::Address(address, standbys) => state.host.observe_address(out.now, address, standbys),
        Input::Reverted(data_dir) => state.rollback.set_reverted(Some(data_dir)),
        Input::StorageFails(fails) => state.host.set_storage_fails(fails),
        Input::HostUnreachable(name) => state.remote_standbys.note_probe(name, false),
        Input::Hold(held) => state.requests.set_held(held),
        Input::Found(finding) => state.host.note_finding(finding),
        Input::Release(release) => state.cut_off.set_release(Some(release)),
        Input::RunningMembers(names) => state.requests.set_running_members(names),
        Input::Configure(config) => reconfigure::apply(state, out.now, &config),
        Input::Cluster(facts) => state.settings.set_cluster(facts),
    }
}

fn on_answer(state: &mut State, out: &mut Outputs, id: OpId, answer: Answer) {
    let Some((purpose, inquiry)) = state.inquiries.close(id) else { return };
    match purpose {
        Purpose::Comparison => comparison::on_answer(state, &inquiry.question, &answer),
        Purpose::Crash => crash::on_answer(state, out, inquiry.question, answer),
        Purpose::RemoteStandby => remote_standbys::on_answer(state, inquiry.question, &answer),
        Purpose::CutOff => cut_off::on_answer(state, out, inquiry, &answer),
        Purpose::Drain => switchover::on_drain_answer(state, out, &inquiry, answer),
        Purpose::EarlyFailover | Purpose::Failsafe | Purpose::Successor => {
            peers::on_answer(state, out, inquiry, answer)
        }
    }
}

fn on_store_response(state: &mut State, out: &mut Outputs, id: OpId, response: Response) {
    let Some(response) = overdue::on_response(state, out, id, response) else { return };
    match response {
        Response::Transact(result) => match state.lease.take_in_flight(id) {
            Some(heartbeat) => action::lease::on_heartbeat_result(state, out, heartbeat, result),
            None => store::on_response(state, out.now, id, Response::Transact(result)),
        },
        Response::Read(_) => store::on_response(state, out.now, id, response),
    }
}

fn advance(state: &mut State, out: &mut Outputs) {
    overdue::expire(state, out);
    action::reverted::check(state, out);
    action::lease::check(state, out);
    reconfigure::apply_pending_without_lease(state, out.now);
    fencing::update_mode(state, out);
    if state.fencing.is_guard_lost() {
        operation::kill_unguarded(state, out);
    }
    state.local.detect_manual_promotion();
    state.local.forget_removed_timeline();
    if !state.store.is_stale() {
        state.local.learn_lineage(state.store.view());
    }
    crash::forget_outdated(state, out.now);
    remote_standbys::update(state, out);
    switchover::end_obsolete_drain(state, out);
    suspension::update_early(state, out);
    let stable = (0..STEPS_MAX).any(|_| !steps::step(state, out));
    assert!(stable, "the roles do not converge; the last one is {:?}", state.role.get());
    action::lease::check(state, out);
    reconfigure::apply_pending_without_lease(state, out.now);
    crash::forget_outdated(state, out.now);
    suspension::update_early(state, out);
    action::maintenance::detect_missing_leader(state, out);
    action::lease::send_heartbeat(state, out);
    command::advance_leader_change(state, out);
    restart::expire(state, out);
    store::refresh(state, out);
    store::publish_member(state, out);
    cut_off::send_due(state, out);
    peers::send_due(state, out);
    if let Some(seen) = rollback::seen(state) {
        state.rollback.see(seen);
    }
}

pub(crate) fn deadline(state: &State, now: Time) -> Option<(Time, Timer)> {
    let mut timers = Timers::after(now);
    if state.store.last_read().is_none() && state.store.can_send(now) && state.operations.is_idle() {
        timers.add(now + Span(1), Timer::Start);
    }
    state.store.timers(&mut timers);
    state.operations.timers(&mut timers);
    state.fencing.timers(&mut timers);
    state.lease.timers(&mut timers, state.config());
    state.inquiries.timers(&mut timers);
    state.requests.timers(&mut timers);
    if let Some(record) =
        state.store.lease_record().filter(|record| maintenance::awaits_unfenced_leader(state, record))
    {
        timers.add(lease::expiry(state, record), Timer::Election);
    }
    overdue::timers(state, &mut timers);
    comparison::timers(state, &mut timers);
    remote_standbys::timers(state, &mut timers);
    cut_off::timers(state, &mut timers);
    peers::timers(state, &mut timers);
    steps::timers(state, &mut timers);
    timers.earliest()
}
