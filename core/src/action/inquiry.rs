//! Opens inquiries.

use super::outputs::Outputs;
use crate::protocol::inquiry::{Inquiry, Question};
use crate::protocol::output::Output;
use crate::state::State;
use crate::state::inquiries::Purpose;
use crate::types::{Span, Time};

/// Asks a server or a member, for at most `instance_timeout`.
pub(crate) fn ask(state: &mut State, out: &mut Outputs, purpose: Purpose, question: Question, timeout: Span) {
    let timeout = timeout.min(state.config().instance_timeout);
    open(state, out, purpose, question, timeout);
}

pub(crate) fn open(
    state: &mut State,
    out: &mut Outputs,
    purpose: Purpose,
    question: Question,
    timeout: Span,
) {
    let inquiry = Inquiry { id: state.ids.next_op(), question, asked: out.now, timeout };
    state.inquiries.open(purpose, inquiry.clone());
    out.push(Output::Ask(inquiry));
}

/// Makes a new probe of the leader due at once. An open one may have been sent while this member was itself cut off.
pub(crate) fn restart_probe(state: &mut State, now: Time) {
    state.inquiries.cancel(Purpose::EarlyFailover);
    state.peers.allow_probe(now);
}
