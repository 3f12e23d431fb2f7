//! Examines a crashed primary, and begins the failover if that is better than crash recovery.

use super::outputs::Outputs;
use super::{demote, inquiry};
use crate::protocol::event::Event;
use crate::protocol::inquiry::{Answer, Question};
use crate::query::crash;
use crate::rules::crash::{Crash, STANDBY_TIMEOUT};
use crate::state::State;
use crate::state::inquiries::Purpose;
use crate::types::{Span, Time};

/// The time for reading the control file, or the WAL that the standbys lack.
const READ_TIMEOUT: Span = Span::secs(3);

/// Takes the next step towards the choice, and returns whether crash recovery may start.
pub(crate) fn choose(state: &mut State, out: &mut Outputs) -> bool {
    let Some(end) = crash::examinable_end(state, out.now) else { return true };
    let verdict = match state.crash.get() {
        None => {
            state.crash.begin(end);
            state.health.note_healthy(out.now, state.settings.config());
            inquiry::ask(state, out, Purpose::Crash, Question::ReplayBytes(end), READ_TIMEOUT);
            return false;
        }
        Some(found) if found.recovers() => return true,
        Some(_) if state.inquiries.awaits(Purpose::Crash) => return false,
        Some(found) => crash::judge(state, found),
    };
    match verdict {
        Ok(replay_bytes) => {
            out.emit(Event::CrashFailover { replay_bytes });
            demote::give_up(state, out);
            false
        }
        Err(reason) => {
            out.emit(Event::CrashRecovery { reason });
            state.crash.choose_recovery();
            true
        }
    }
}

/// Records an answer. The standbys are asked only if the recovery is long.
pub(crate) fn on_answer(state: &mut State, out: &mut Outputs, question: Question, answer: Answer) {
    let Some(quorum) = state.crash.get().and(state.store.quorum().cloned()) else { return };
    match (question, answer) {
        (Question::ReplayBytes(end), Answer::ReplayBytes(bytes)) => {
            if !Crash::new(bytes, false).may_fail_over(&quorum) {
                return state.crash.choose_recovery();
            }
            state.crash.note_replay_bytes(bytes);
            for name in quorum.members.keys() {
                inquiry::ask(state, out, Purpose::Crash, Question::Candidacy(name.clone()), STANDBY_TIMEOUT);
            }
            inquiry::ask(state, out, Purpose::Crash, Question::Inventory(quorum, end), READ_TIMEOUT);
        }
        (Question::Candidacy(name), Answer::Candidacy(Some(candidacy))) => {
            state.crash.note_candidacy(name, candidacy)
        }
        (Question::Inventory(..), Answer::Inventory(inventory)) => state.crash.note_inventory(inventory),
        _ => {}
    }
}

/// Ends an examination whose answers no longer describe the server.
pub(crate) fn forget_outdated(state: &mut State, now: Time) {
    if state.crash.get().is_some_and(|found| Some(found.end()) != crash::examinable_end(state, now)) {
        state.crash.forget();
        state.inquiries.cancel(Purpose::Crash);
    }
}
