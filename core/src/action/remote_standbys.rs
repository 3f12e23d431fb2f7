//! Probes the hosts of the [remote standbys](crate::query::remote_standbys) that a leader waits for.

use super::inquiry;
use super::outputs::Outputs;
use crate::protocol::inquiry::{Answer, Question};
use crate::protocol::instance::Instance;
use crate::protocol::timer::{Timer, Timers};
use crate::query::{remote_standbys, timing};
use crate::rules::retry::PROBE_TIMEOUT;
use crate::state::State;
use crate::state::inquiries::Purpose;
use crate::types::{Name, Span};
use alloc::vec::Vec;

const PROBE_INTERVAL: Span = Span::millis(300);

/// Begins, continues or ends the wait. This precedes the role's step, which chooses the synchronous standbys.
pub(crate) fn update(state: &mut State, out: &mut Outputs) {
    if state.cluster().sites.is_none() {
        return state.remote_standbys.end_wait();
    }
    let missing: Vec<Name> = remote_standbys::missing(state).into_iter().cloned().collect();
    if missing.is_empty() {
        state.inquiries.cancel(Purpose::RemoteStandby);
        return state.remote_standbys.end_wait();
    }
    state.remote_standbys.begin_wait(out.now, remote_standbys::limit(state));
    let is_due =
        state.remote_standbys.wait().is_some_and(|wait| (wait.next_probe..wait.until).contains(&out.now));
    if !is_due || state.inquiries.awaits(Purpose::RemoteStandby) {
        return;
    }
    state.remote_standbys.schedule_probe(out.now + timing::paced(state, PROBE_INTERVAL));
    for name in missing {
        let question = Question::Liveness(name, state.store.epoch());
        inquiry::ask(state, out, Purpose::RemoteStandby, question, timing::paced(state, PROBE_TIMEOUT));
    }
}

/// Forgets what was found about standbys that a new probe of PostgreSQL shows as having connected.
pub(crate) fn observe(state: &mut State, found: &Instance) {
    let Instance::Primary { followers, .. } = found else { return };
    let was_streaming = |name: &Name| matches!(state.local.instance(), Instance::Primary { followers, .. } if followers.contains_key(name));
    state.remote_standbys.note_connected(followers.keys().filter(|name| !was_streaming(name)));
}

pub(crate) fn on_answer(state: &mut State, question: Question, answer: &Answer) {
    if let Question::Liveness(name, _) = question {
        state.remote_standbys.note_probe(name, *answer == Answer::Liveness(true));
    }
}

pub(crate) fn timers(state: &State, timers: &mut Timers) {
    if let Some(wait) = state.remote_standbys.wait() {
        timers.add(wait.next_probe.min(wait.until), Timer::Retry);
        timers.add(wait.until, Timer::Retry);
    }
}
