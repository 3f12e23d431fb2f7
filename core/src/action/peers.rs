//! Sends leader probes, failsafe requests and successor queries when they are due, and applies their answers.

use super::failsafe;
use super::inquiry::ask;
use super::outputs::Outputs;
use crate::protocol::event::Event;
use crate::protocol::inquiry::{Answer, Inquiry, Question};
use crate::protocol::peer::{FailsafeGrant, FailsafeRequest, ProbeResult};
use crate::protocol::timer::{Timer, Timers};
use crate::query::{self, early_failover, health, successor, timing};
use crate::rules::retry::{FAILSAFE_DELAY, FAILSAFE_TIMEOUT, PROBE_DELAY, PROBE_TIMEOUT, SUCCESSOR_TIMEOUT};
use crate::state::State;
use crate::state::inquiries::Purpose;
use crate::types::{Name, Span, Time};

pub(crate) fn send_due(state: &mut State, out: &mut Outputs) {
    probe_leader(state, out);
    request_grants(state, out);
    query_successors(state, out);
    state.peers.limit_pauses(out.now + timing::longest_pause(state));
}

fn probe_leader(state: &mut State, out: &mut Outputs) {
    if state.peers.may_probe(out.now)
        && !state.inquiries.awaits(Purpose::EarlyFailover)
        && let Some(leader) = early_failover::probe_target(state, out.now - timing::paced(state, PROBE_DELAY))
    {
        let timeout = timing::paced(state, PROBE_TIMEOUT);
        ask(state, out, Purpose::EarlyFailover, Question::Liveness(leader.holder, leader.epoch), timeout);
    }
}

fn grant_delay(state: &State) -> Span {
    if query::failsafe::is_active(state) { Span::ZERO } else { timing::paced(state, FAILSAFE_DELAY) }
}

fn request_grants(state: &mut State, out: &mut Outputs) {
    let Some(request) = early_failover::failsafe_request(state, out.now - grant_delay(state)) else { return };
    let FailsafeRequest { epoch, nonce, end, members } = request;
    let ttl = early_failover::grant_duration(state, out.now);
    let timeout = timing::answer_timeout(state, timing::paced(state, FAILSAFE_TIMEOUT));
    for member in members {
        if state.peers.try_request_grant(&member, out.now) {
            state.peers.allow_overlapping_grant_request(&member, out.now);
            ask(state, out, Purpose::Failsafe, Question::Grant { member, epoch, nonce, ttl, end }, timeout);
        }
    }
}

fn on_grant_answer(
    state: &mut State,
    out: &mut Outputs,
    grant: FailsafeGrant,
    duration: Span,
    granted: bool,
) {
    // A member that restarts assumes a grant of the TTL in the lease record, which may have been lowered since the request.
    let is_current = state.lease.epoch() == Some(grant.epoch) && state.settings.had_current_ttl(grant.asked);
    if granted && is_current {
        let end = grant.asked + early_failover::without_drift(state, duration);
        state.lease.note_grant_end(grant.member.clone(), end);
        if duration < state.config().ttl {
            return;
        }
    }
    let is_repeated =
        |open: &Inquiry| matches!(&open.question, Question::Grant { member, .. } if *member == grant.member);
    if !state.inquiries.iter().any(is_repeated) {
        state.peers.finish_grant_request(&grant.member, out.now, granted);
    }
    if granted {
        failsafe::on_grant(state, out, grant);
    }
}

fn query_successors(state: &mut State, out: &mut Outputs) {
    let members = successor::peers_to_query(state, out.now, state.peers.backlog());
    if members.is_empty() {
        state.peers.end_queries();
        state.inquiries.cancel(Purpose::Successor);
    } else if state.peers.may_query(out.now) && !state.inquiries.awaits(Purpose::Successor) {
        state.peers.begin_query(out.now);
        for member in members {
            ask(state, out, Purpose::Successor, Question::Candidacy(member), SUCCESSOR_TIMEOUT);
        }
    }
}

pub(crate) fn on_answer(state: &mut State, out: &mut Outputs, inquiry: Inquiry, answer: Answer) {
    let asked = inquiry.asked;
    match inquiry.question {
        Question::Liveness(_, epoch) => {
            let is_slow = answer == Answer::Liveness(true);
            state.peers.note_probed(out.now, is_slow);
            if let Answer::Liveness(answered) = answer {
                failsafe::on_probe_result(state, ProbeResult { epoch, asked, answered });
            }
        }
        Question::Grant { member, epoch, ttl, .. } => on_grant_answer(
            state,
            out,
            FailsafeGrant { member, epoch, asked },
            ttl,
            answer == Answer::Granted,
        ),
        Question::Candidacy(member) => on_candidacy(state, out, member, asked, answer),
        Question::Drain { .. }
        | Question::ReplayBytes(_)
        | Question::Inventory(..)
        | Question::WalEnd(_)
        | Question::StoreAccess(_)
        | Question::Release(..) => {}
    }
}

/// Ends the query as soon as the answers suffice, so that a dead member causes no delay.
fn on_candidacy(state: &mut State, out: &mut Outputs, member: Name, asked: Time, answer: Answer) {
    let ttl = state.config().ttl;
    let candidacy = match answer {
        // In failsafe mode the store is unreachable, so a cached registration proves nothing.
        Answer::Registered(candidacy) if !query::failsafe::is_active(state) => {
            let alive = state.peers.presume_alive(&member, out.now, ttl);
            if alive { candidacy } else { None }
        }
        other => {
            state.peers.end_presumption(&member);
            if let Answer::Candidacy(candidacy) = other { candidacy } else { None }
        }
    };
    state.peers.note_candidacy(member, candidacy);
    if successor::exists(state, state.peers.backlog(), state.peers.candidacies()) {
        state.election.note_successor(Some(asked));
        state.inquiries.cancel(Purpose::Successor);
    } else if state.lease.is_held() && !state.inquiries.awaits(Purpose::Successor) {
        out.emit(Event::NoSuccessor { live_standbys: state.peers.candidacies().keys().cloned().collect() });
    }
}

/// Adds the times at which a request can become due.
pub(crate) fn timers(state: &State, timers: &mut Timers) {
    state.peers.timers(timers);
    if let Some(missing) = early_failover::probe_time(state) {
        timers.add(missing + timing::paced(state, PROBE_DELAY), Timer::Retry);
    }
    let Some(lease) = state.lease.get() else { return };
    if let Some(hung) = health::hang_deadline(state) {
        timers.add(hung, Timer::Health);
    }
    if let Some((overdue, interval)) = early_failover::grant_timing(state) {
        for due in lease.grants().values().map(|asked| *asked + interval).chain([overdue]) {
            timers.add(due + grant_delay(state), Timer::Retry);
        }
    }
}
